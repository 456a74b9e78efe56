//! The connection of one client: its buffers, its memory and its timers.
//!
//! A port limits a client by not reading on. Clients know the limits of a group, and stay within them. They do not know the
//! budget, so a request that would wait for the memory of stuck ones fails: withdrawals and other groups wait behind it.
//!
//! The budget is the memory of all connections, and its `share` is the part that is still free. A connection is *stuck* if its oldest
//! request has waited a second for its replica. A withdrawal asks the port to give up an earlier request, and a ping is a withdrawal of
//! the id 0. A poll is a request for events or members, which waits at the port for news.

use alloc::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes, BytesMut};

use super::budget::{FAREWELL, Use};
use super::interface::{Backend, PortOutput};
use super::replies::{Estimate, GroupLoad, Pending, QueryWindow, Turn};
use super::throughput::Throughput;
use super::{Lack, Shared};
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

/// The state of one connection. Other files of this folder add the methods for admission, requests, replies and polls.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) link: LinkId,
    pub(super) stage: Stage,
    pub(super) intake: Intake,
    /// The request that was read, and waits for a limit.
    pub(super) next: Option<Incoming>,
    pub(super) output: SendBuffer,
    throughput: Throughput,
    pub(super) password: Bytes,
    pub(super) check_password_at: Time,
    /// Whether the client was sent the present list of hosts.
    pub(super) knows_hosts: bool,
    /// Whether its descriptor is one of those that the process keeps for its files and peers.
    pub(super) is_on_reserve: bool,
    /// The group of the requests that name none.
    pub(super) group: Option<GroupId>,
    /// The cluster that the client was told, in the welcome or in its first position or roster. No other cluster gets these requests.
    pub(super) cluster: ClusterId,
    /// The requests without an answer, by their ids. Polls are not among them, unless their position is being checked.
    pub(super) pending: BTreeMap<u64, Pending>,
    /// The memory of these requests.
    pub(super) pending_bytes: usize,
    /// The part of each group in them.
    pub(super) loads: BTreeMap<Option<GroupId>, GroupLoad>,
    /// Queries and polls that wait for room in the output, in the order of their arrival.
    pub(super) turns: VecDeque<Turn>,
    pub(super) window: QueryWindow,
    /// The pending requests that are no queries. Their replies cannot be dropped.
    pub(super) commands: usize,
    /// The expected size of the reply to each of these.
    pub(super) command_reply: Estimate,
    /// The memory of the polls without an answer.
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

/// A request that was read, and has not begun.
#[derive(Debug)]
pub(super) struct Incoming {
    id: u64,
    request: Request,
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
            password: Bytes::new(),
            check_password_at: Time::NEVER,
            knows_hosts: false,
            is_on_reserve: false,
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

    /// Returns how many more bytes the input may take.
    pub(super) fn readable(&self) -> usize {
        // Once a large request has left the input and waits in `next`, its reservation must not make room for further input.
        let large = if self.next.is_some() {
            0
        } else {
            self.admitted
        };
        (large + INPUT_BYTES).saturating_sub(self.intake.buffer.len())
    }

    /// Appends bytes to the input. [`Connection::serve`] takes the messages from there.
    pub(super) fn received(&mut self, bytes: &[u8], now: Time) {
        // The input of a refused client is read and dropped: closing a socket with unread input can destroy output that the client
        // has not received yet.
        if matches!(self.stage, Stage::Refused { .. }) {
            return;
        }
        self.intake.buffer.extend_from_slice(bytes);
        self.active = now;
        if self.readable() == 0 {
            self.is_paused = true;
        }
    }

    /// Removes the bytes that the driver has written from the output. After the last bytes of a refusal, asks it to close the sending side.
    pub(super) fn written(&mut self, count: usize, shared: &mut Shared) {
        if count == 0 {
            return;
        }
        self.output.advance(count);
        self.throughput.note(count, shared.now);
        self.active = shared.now;
        self.sent = shared.now;
        self.unread = None;
        if self.output.is_empty() {
            self.is_writing = false;
            if matches!(self.stage, Stage::Refused { .. }) {
                shared.outputs.push(PortOutput::Finish(self.link));
            }
        }
    }

    /// Takes the client's messages, starts the queries and polls that have room, and tells the driver when to read and write.
    /// A drain calls it for each connection that has changed, has a due timer, or may now get memory.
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
            if !self.is_writing {
                self.is_writing = true;
                shared.outputs.push(PortOutput::Write(self.link));
            }
        }
        let is_full = self.readable() == 0;
        if self.is_paused && !is_full {
            shared.outputs.push(PortOutput::Read(self.link));
        }
        self.is_paused = is_full;
        self.count(shared);
    }

    /// Returns the output up to which further queries and polls are served: the memory allows it, and the link carries it soon.
    pub(super) fn room(&self, shared: &Shared) -> usize {
        shared.room().min(self.throughput.bytes_max())
    }

    /// Appends the answer to a request to the output.
    pub(super) fn answer(&mut self, id: u64, answer: &Answer) {
        put_frame(&mut self.output.bytes, |out| answer.put(id, out));
    }

    /// Tells the budget the memory of this connection, and whether its client leaves answers unread.
    pub(super) fn count(&mut self, shared: &mut Shared) {
        let bytes = self.bytes();
        if bytes < self.counted {
            shared.has_freed = true;
        }
        let has_unread = self.unread.is_some();
        shared
            .budget
            .count(&mut self.counted, bytes, has_unread, shared.now);
    }

    /// Returns the state from which the budget's check decides whether the connection of a client must end.
    pub(super) fn usage(&self, now: Time) -> Use {
        // A client that waits for the server is not idle. One that leaves its answers unread waits for nobody.
        let waits_for_server = !self.pending.is_empty() && self.turns.is_empty();
        // The client itself adds withdrawals and pings when answers are late, so those do not show that it sends too much.
        let is_blocked = match &self.next {
            Some(next) => !matches!(next.request, Request::Withdraw(_)),
            None => false,
        };
        Use {
            bytes: self.bytes(),
            unread: self.unread,
            is_blocked,
            active: if waits_for_server { now } else { self.active },
            // The budget sees no refused connections: `ends_at` has their deadline.
            ended: None,
        }
    }

    /// Returns when the connection ends, unless something happens before.
    pub(super) fn ends_at(&self, shared: &Shared) -> Time {
        match self.stage {
            Stage::Stranger { since } => since + shared.options.handshake_timeout,
            Stage::Refused { since } => since + FAREWELL,
            Stage::Client if self.owes_answers() => Time::NEVER,
            Stage::Client => self.active + shared.options.idle_timeout,
        }
    }

    /// Returns whether a request or poll has no answer yet, or an answer has not been written.
    fn owes_answers(&self) -> bool {
        !self.pending.is_empty() || self.poll_bytes > 0 || !self.output.is_empty()
    }

    /// Returns the earliest timer of this connection: its end, the check of its password, a sign of life, or the expiry of a reservation
    /// for which queries or polls wait.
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
        // The client's pings get no answer while they wait behind input that the port has not handled.
        let is_behind = self.next.is_some() || self.skipped > 0 || !self.intake.buffer.is_empty();
        let is_uploading = self.stage == Stage::Client && self.active > self.sent;
        let client_waits = is_uploading || !self.pending.is_empty();
        // Any other output is a sign of life, too.
        if is_behind && client_waits && self.output.is_empty() {
            self.sent + KEEPALIVE
        } else {
            Time::NEVER
        }
    }

    /// Returns the memory that counts for the budget. The first [`INPUT_BYTES`] of the input do not.
    fn bytes(&self) -> usize {
        self.admitted + self.pending_bytes + self.poll_bytes + self.output.len()
    }

    /// Handles messages until the input has no complete one, or a request has to wait for a limit. Returns a [`Lack`] if that limit
    /// is the budget, and an error if the connection has to end.
    fn take_messages(
        &mut self,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) -> Result<Option<Lack>, Refusal> {
        loop {
            let Some(Incoming { id, request }) = self.next_request(shared, backend)? else {
                // The next message is incomplete. If it is large, it needs memory before more of it is read.
                let lack = self.admit_rest(shared);
                let must_fail =
                    lack.is_some() && self.takes_answers(shared) && self.is_stuck(shared.now);
                if must_fail && self.skip_request()? {
                    continue;
                }
                return Ok(lack);
            };

            if !self.is_within_limits(&request, shared) {
                self.next = Some(Incoming { id, request });
                return Ok(None);
            }
            if !self.has_memory_for(&request, shared) {
                // Stuck requests may never free their memory, and withdrawals and other groups would wait behind this one.
                if self.is_stuck(shared.now) {
                    self.fail_without_memory(id)?;
                    continue;
                }
                // This client's own requests will free memory, so other clients need not leave any.
                self.next = Some(Incoming { id, request });
                return Ok(Some(Lack { keep_free: 0 }));
            }

            // From here on, the request counts as pending instead of as reserved input.
            self.admitted = 0;
            self.take_request(id, request, shared, backend)?;
            self.count(shared);
        }
    }

    /// Removes the request that has waited for a limit, or else the next one in the input. Admits the client if its hello comes first.
    /// Returns `None` if no request is complete.
    fn next_request(
        &mut self,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) -> Result<Option<Incoming>, Refusal> {
        // The rest of a large request that has failed is discarded as it arrives.
        let discarded = self.skipped.min(self.intake.buffer.len());
        self.intake.buffer.advance(discarded);
        self.skipped -= discarded;

        if let Some(waiting) = self.next.take() {
            return Ok(Some(waiting));
        }
        loop {
            match self.intake.take()? {
                Some(Received::Hello(hello)) if hello.asks_cluster => {
                    self.admitted = 0;
                    self.name_cluster(shared, backend);
                }
                Some(Received::Hello(hello)) => {
                    self.admitted = 0;
                    self.admit(hello, shared, backend)?;
                }
                Some(Received::Request(id, request)) => return Ok(Some(Incoming { id, request })),
                None => return Ok(None),
            }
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

    /// Answers a request that has not begun as not done. Refuses the client if a pending request has the same id: the answer would be
    /// taken for that request's.
    fn fail_without_memory(&mut self, id: u64) -> Result<(), Refusal> {
        if self.pending.contains_key(&id) {
            return Err(Refusal::Malformed);
        }
        let why =
            "requests without an answer occupy the memory for this client (`memory_bytes_max`)";
        self.answer(id, &Answer::Failed(Failure::NotDone, why.into()));
        Ok(())
    }

    /// Returns the pending requests to the group of a request, if there are any.
    fn load_of(&self, request: &Request) -> Option<&GroupLoad> {
        let group = if let Request::InGroup(group, ..) = request {
            Some(*group)
        } else {
            self.group
        };
        self.loads.get(&group)
    }

    /// Returns whether the client has few enough answers to read, and to wait for, so that this request may begin.
    fn is_within_limits(&self, request: &Request, shared: &Shared) -> bool {
        let options = &shared.options;
        let is_full = |load: &GroupLoad| {
            load.requests >= options.requests_max || load.bytes > options.waiting_bytes_max
        };
        // A withdrawal takes no place, and is needed most when all are taken.
        let has_place =
            matches!(request, Request::Withdraw(_)) || !self.load_of(request).is_some_and(is_full);
        has_place && self.takes_answers(shared)
    }

    /// Returns whether the client's unread answers are few enough to add another one. A few short ones are always allowed.
    fn takes_answers(&self, shared: &Shared) -> bool {
        self.output.len() <= shared.room().max(SMALL_BYTES)
    }

    /// Returns whether the budget allows another request, besides the pending ones and the expected replies to commands.
    fn has_memory_for(&self, request: &Request, shared: &Shared) -> bool {
        // Each client may have one request, whatever others occupy. A large one has its reservation, and a withdrawal needs none.
        if self.pending.is_empty() || self.admitted > 0 || matches!(request, Request::Withdraw(_)) {
            return true;
        }

        let mut commands = self.commands;
        if self.is_stuck(shared.now) {
            // The replies of other groups may never come, so only those of this request's group count.
            let in_group = self
                .load_of(request)
                .map_or(0, |load| load.requests as usize);
            commands = commands.min(in_group);
        }
        let reply_bytes = commands.saturating_mul(self.command_reply.bytes());
        self.pending_bytes.saturating_add(reply_bytes) <= shared.budget.share().max(SMALL_BYTES)
    }

    /// Reserves the memory for the rest of a large message. It is admitted as a whole: otherwise, parts of several could use up
    /// the memory. Returns a [`Lack`] if there is too little. Also frees a large input buffer that is empty.
    fn admit_rest(&mut self, shared: &mut Shared) -> Option<Lack> {
        let input = &mut self.intake.buffer;
        if input.is_empty() && input.capacity() > KEPT_BYTES {
            *input = BytesMut::new();
        }

        let wanted = self.intake.begun();
        let fits_already = wanted <= INPUT_BYTES.max(self.admitted);
        // A frame that is too long is refused once its header is complete.
        let is_too_long = wanted as u64 > self.intake.frame_bytes_max();
        if fits_already || is_too_long {
            return None;
        }

        // Before the welcome, the message is a hello, which is hardly larger than the input that does not count.
        let needed = wanted + self.pending_bytes + self.output.len();
        if needed <= shared.budget.share() || self.stage != Stage::Client {
            self.admitted = wanted;
            return None;
        }

        shared.budget.lack(needed, shared.now);
        // Other clients have to make room only if this one has no requests whose end will free memory.
        let keep_free = if self.pending.is_empty() { wanted } else { 0 };
        Some(Lack { keep_free })
    }
}
