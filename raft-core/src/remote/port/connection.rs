//! The connection of one client: its buffers, its memory and its timers.
//!
//! A port limits a client by not reading on. Clients know the limits of a group, and stay within them. They do not know the
//! budget, so a request that would wait for the memory of stuck ones fails: withdrawals and other groups wait behind it.

use alloc::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes, BytesMut};

use super::Shared;
use super::budget::{FAREWELL, Use};
use super::interface::{Backend, PortOutput};
use super::replies::{Estimate, GroupLoad, Pending, QueryWindow, Turn};
use super::throughput::Throughput;
use crate::remote::format::frame::{FRAME_HEADER_BYTES, put_frame};
use crate::remote::format::intake::{Intake, Received};
use crate::remote::format::messages::{Answer, PING, Refusal, Request};
use crate::remote::format::send_buffer::SendBuffer;
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::{ClusterId, GroupId, Span, Time};

/// The input that a connection may keep without counting it.
pub(super) const INPUT_BYTES: usize = 64 << 10;
/// The polls, and the short answers, for which a connection always has memory.
pub(super) const SMALL_BYTES: usize = 8 << 10;
/// The input buffer that is kept for later.
const KEPT_BYTES: usize = 16 << 10;
/// The longest silence towards a client whose pings may wait behind other input.
const KEEPALIVE: Span = Span::from_millis(250);

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) link: LinkId,
    pub(super) stage: Stage,
    pub(super) intake: Intake,
    /// The request that was read, and waits for a limit.
    pub(super) next: Option<(u64, Request)>,
    pub(super) output: SendBuffer,
    throughput: Throughput,
    /// The minor version that both ends know.
    pub(super) minor: u16,
    pub(super) password: Bytes,
    pub(super) check_password_at: Time,
    /// Whether the client was sent the present list of hosts.
    pub(super) knows_hosts: bool,
    /// The group of the requests that name none.
    pub(super) group: Option<GroupId>,
    /// The cluster that the client was told, in the welcome or in its first position. No other cluster gets these requests.
    pub(super) cluster: ClusterId,
    /// The requests without an answer by their ids, and their memory.
    pub(super) pending: BTreeMap<u64, Pending>,
    pub(super) pending_bytes: usize,
    pub(super) loads: BTreeMap<Option<GroupId>, GroupLoad>,
    /// Queries and polls that wait for room in the output, in the order of their arrival.
    pub(super) turns: VecDeque<Turn>,
    pub(super) window: QueryWindow,
    /// The pending requests that are no queries. Their replies cannot be dropped.
    pub(super) commands: usize,
    pub(super) command_reply: Estimate,
    pub(super) poll_bytes: usize,
    /// The length of the large request that may be read as a whole.
    pub(super) admitted: usize,
    /// The bytes still to discard of a large request that has failed.
    skipped: usize,
    /// The memory that the budget knows of.
    pub(super) counted: usize,
    /// When anything was last received or sent.
    active: Time,
    /// When anything was last sent.
    sent: Time,
    /// Since when the client has read nothing, although there are answers for it.
    unread: Option<Time>,
    /// Whether the driver knows that there is output.
    is_writing: bool,
    /// Whether the driver waits for [`PortOutput::Read`].
    is_paused: bool,
}

/// The progress of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The client has not sent a valid hello.
    Stranger {
        since: Time,
    },
    Client,
    /// The client was refused, and can read why.
    Refused {
        since: Time,
    },
}

impl Connection {
    pub(super) fn new(link: LinkId, shared: &Shared) -> Self {
        Self {
            link,
            stage: Stage::Stranger { since: shared.now },
            intake: Intake::new(BytesMut::new(), shared.options.request_bytes_max),
            next: None,
            output: SendBuffer::default(),
            throughput: Throughput::default(),
            minor: shared.options.minor,
            password: Bytes::new(),
            check_password_at: Time::NEVER,
            knows_hosts: false,
            group: None,
            cluster: ClusterId::NONE,
            pending: BTreeMap::new(),
            pending_bytes: 0,
            loads: BTreeMap::new(),
            turns: VecDeque::new(),
            window: QueryWindow::default(),
            commands: 0,
            command_reply: Estimate::default(),
            poll_bytes: 0,
            admitted: 0,
            skipped: 0,
            counted: 0,
            active: shared.now,
            sent: shared.now,
            unread: None,
            is_writing: false,
            is_paused: false,
        }
    }

    pub(super) fn readable(&self) -> usize {
        let large = if self.next.is_some() {
            0
        } else {
            self.admitted
        };
        (large + INPUT_BYTES).saturating_sub(self.intake.buffer.len())
    }

    pub(super) fn received(&mut self, bytes: &[u8], now: Time) {
        // Such input is still read: closing a socket with unread input can destroy what the client has not received yet.
        if !matches!(self.stage, Stage::Refused { .. }) {
            self.intake.buffer.extend_from_slice(bytes);
            self.active = now;
            self.is_paused |= self.readable() == 0;
        }
    }

    pub(super) fn written(&mut self, count: usize, shared: &mut Shared) {
        if count == 0 {
            return;
        }
        self.output.advance(count);
        self.throughput.note(count, shared.now);
        self.active = shared.now;
        self.sent = shared.now;
        self.unread = None;
        self.is_writing &= !self.output.is_empty();
        if self.output.is_empty() && matches!(self.stage, Stage::Refused { .. }) {
            shared.outputs.push(PortOutput::Finish(self.link));
        }
    }

    /// Takes the client's messages, starts what has room, and tells the driver what to read and write.
    pub(super) fn serve(&mut self, shared: &mut Shared, backend: &mut impl Backend) {
        self.tell_hosts(shared);
        // Input comes first, or queries that keep the output full would keep all commands out.
        match self.take_messages(shared, backend) {
            Ok(lack) => shared.set_lack(self.link, lack),
            Err(refusal) => self.refuse(&refusal, shared),
        }
        self.take_turns(shared, backend);
        if self.keepalive_at() <= shared.now {
            self.answer(PING, &Answer::Reply(Bytes::new()));
        }
        if !self.output.is_empty() {
            self.unread.get_or_insert(shared.now);
            if !core::mem::replace(&mut self.is_writing, true) {
                shared.outputs.push(PortOutput::Write(self.link));
            }
        }
        let is_full = self.readable() == 0;
        if core::mem::replace(&mut self.is_paused, is_full) && !is_full {
            shared.outputs.push(PortOutput::Read(self.link));
        }
        self.count(shared);
    }

    /// Returns the output up to which further queries and polls are served.
    pub(super) fn room(&self, shared: &Shared) -> usize {
        shared.room().min(self.throughput.bytes_max())
    }

    pub(super) fn answer(&mut self, id: u64, answer: &Answer) {
        put_frame(&mut self.output.bytes, |out| answer.put(id, out));
    }

    /// Tells the budget the memory of this connection.
    pub(super) fn count(&mut self, shared: &mut Shared) {
        let bytes = self.bytes();
        shared.has_freed |= bytes < self.counted;
        shared
            .budget
            .count(&mut self.counted, bytes, self.unread.is_some(), shared.now);
    }

    /// Returns the state that decides whether the connection of a client must end.
    pub(super) fn usage(&self, now: Time) -> Use {
        // A client that waits for the server is not idle. One that leaves its answers unread waits for nobody.
        let waits = !self.pending.is_empty() && self.turns.is_empty();
        Use {
            bytes: self.bytes(),
            unread: self.unread,
            is_blocked: self
                .next
                .as_ref()
                .is_some_and(|(_, request)| !matches!(request, Request::Withdraw(_))),
            active: if waits { now } else { self.active },
            ended: None,
        }
    }

    /// Returns when the connection ends, unless something happens before.
    pub(super) fn ends_at(&self, shared: &Shared) -> Time {
        match self.stage {
            Stage::Stranger { since } => since + shared.options.handshake_timeout,
            Stage::Refused { since } => since + FAREWELL,
            Stage::Client
                if !self.pending.is_empty() || self.poll_bytes > 0 || !self.output.is_empty() =>
            {
                Time::NEVER
            }
            Stage::Client => self.active + shared.options.idle_timeout,
        }
    }

    pub(super) fn next_deadline(&self, shared: &Shared) -> Time {
        let turn = if self.turns.is_empty() {
            Time::NEVER
        } else {
            self.window.reserved_until()
        };
        self.ends_at(shared)
            .min(self.check_password_at)
            .min(self.keepalive_at())
            .min(turn)
    }

    /// Returns when to show the client that this port is alive. It would otherwise send a hanging request to the next node, or give
    /// up an upload that buffers on the way have taken.
    fn keepalive_at(&self) -> Time {
        let is_behind = self.next.is_some() || self.skipped > 0 || !self.intake.buffer.is_empty();
        let is_uploading = self.stage == Stage::Client && self.active > self.sent;
        if is_behind && (is_uploading || !self.pending.is_empty()) && self.output.is_empty() {
            self.sent + KEEPALIVE
        } else {
            Time::NEVER
        }
    }

    fn bytes(&self) -> usize {
        self.admitted + self.pending_bytes + self.poll_bytes + self.output.len()
    }

    /// Handles messages up to a limit. If that is the budget, returns the memory that others have to leave free.
    fn take_messages(
        &mut self,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) -> Result<Option<usize>, Refusal> {
        loop {
            let count = self.skipped.min(self.intake.buffer.len());
            self.intake.buffer.advance(count);
            self.skipped -= count;
            let (id, request) = match self.next.take() {
                Some(next) => next,
                None => match self.intake.take()? {
                    Some(Received::Hello(hello)) => {
                        self.admitted = 0;
                        self.admit(hello, shared, backend)?;
                        continue;
                    }
                    Some(Received::Request(id, request)) => (id, request),
                    None => {
                        let lack = self.admit_rest(shared);
                        let may_fail = self.takes_answers(shared) && self.is_stuck(shared.now);
                        if lack.is_some() && may_fail && self.skip_request()? {
                            continue;
                        }
                        return Ok(lack);
                    }
                },
            };
            let is_within_limits = self.is_within_limits(&request, shared);
            if !is_within_limits || !self.has_memory_for(&request, shared) {
                if is_within_limits && self.is_stuck(shared.now) {
                    self.fail_without_memory(id)?;
                    continue;
                }
                self.next = Some((id, request));
                return Ok(is_within_limits.then_some(0));
            }
            self.admitted = 0;
            self.take_request(id, request, shared, backend)?;
            self.count(shared);
        }
    }

    /// Fails the large request that has begun, and discards its bytes. Returns false if its id has not arrived yet.
    fn skip_request(&mut self) -> Result<bool, Refusal> {
        let mut body = self
            .intake
            .buffer
            .get(FRAME_HEADER_BYTES..)
            .unwrap_or_default();
        let Ok(id) = body.try_get_u64_le() else {
            return Ok(false);
        };
        self.skipped = self.intake.begun();
        self.fail_without_memory(id)?;
        Ok(true)
    }

    fn fail_without_memory(&mut self, id: u64) -> Result<(), Refusal> {
        if self.pending.contains_key(&id) {
            return Err(Refusal::Malformed);
        }
        let why =
            "requests without an answer occupy the memory for this client (`memory_bytes_max`)";
        self.answer(id, &Answer::Failed(Failure::NotDone, why.into()));
        Ok(())
    }

    fn load_of(&self, request: &Request) -> Option<&GroupLoad> {
        let group = if let Request::InGroup(group, ..) = request {
            Some(*group)
        } else {
            self.group
        };
        self.loads.get(&group)
    }

    /// Returns whether the client has few enough answers to read, and to wait for.
    fn is_within_limits(&self, request: &Request, shared: &Shared) -> bool {
        let options = &shared.options;
        let is_full = |load: &GroupLoad| {
            load.requests >= options.requests_max || load.bytes > options.waiting_bytes_max
        };
        let has_place =
            matches!(request, Request::Withdraw(_)) || !self.load_of(request).is_some_and(is_full);
        has_place && self.takes_answers(shared)
    }

    fn takes_answers(&self, shared: &Shared) -> bool {
        self.output.len() <= shared.room().max(SMALL_BYTES)
    }

    /// Returns whether the budget allows another request. Each client may have one, whatever others occupy.
    fn has_memory_for(&self, request: &Request, shared: &Shared) -> bool {
        let mut commands = self.commands;
        if self.is_stuck(shared.now) {
            // The replies of other groups may never come.
            commands = commands.min(
                self.load_of(request)
                    .map_or(0, |load| load.requests as usize),
            );
        }
        let replies = commands.saturating_mul(self.command_reply.bytes());
        let is_free =
            self.pending.is_empty() || self.admitted > 0 || matches!(request, Request::Withdraw(_));
        is_free
            || self.pending_bytes.saturating_add(replies) <= shared.budget.share().max(SMALL_BYTES)
    }

    /// Reserves the memory for the rest of a large message. It is admitted as a whole: otherwise, parts of several could use up
    /// the memory. If there is too little, returns the memory that others have to leave free.
    fn admit_rest(&mut self, shared: &mut Shared) -> Option<usize> {
        let input = &mut self.intake.buffer;
        if input.is_empty() && input.capacity() > KEPT_BYTES {
            *input = BytesMut::new();
        }
        // The length of a frame is checked with its complete header.
        let wanted = self.intake.begun();
        if wanted <= INPUT_BYTES.max(self.admitted) || wanted as u64 > self.intake.frame_bytes_max()
        {
            return None;
        }
        let needed = wanted + self.pending_bytes + self.output.len();
        if needed <= shared.budget.share() || self.stage != Stage::Client {
            self.admitted = wanted;
            return None;
        }
        shared.budget.lack(needed, shared.now);
        Some(if self.pending.is_empty() { wanted } else { 0 })
    }
}
