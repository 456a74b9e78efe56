//! Direct checks of the user's state machine: it is deterministic, keeps its own invariant, and survives snapshots.
//!
//! Five machines get every committed change and every query. Three never restore anything: the original, its twin, and one
//! that prefers `apply_encoded`, as nodes do. The other two keep replacing themselves by a machine that has restored their
//! image: a new one, or one with an earlier state. Whatever they lose stays lost, until a reply shows it.
//!
//! Invariant: machines are compared by their replies and events, and by the bytes of their images only if those are canonical.

use raft_core::replica::{Applied, Command, Image, Outbox, StateMachine};
use raft_core::{Bytes, EntryId, Index, NodeId, Span};

use super::chain::mix;
use super::invariant::{Invariant, OUTSIDE_THE_LOG, PART};
use super::requests::{Broken, Checked};
use super::state::Change;
use crate::machine::{Machine, OpId, Tagged, Witnessed, command_text, image_bytes};
use crate::panics::naming;
use crate::text::{contrasted, one_line, shortened};
use crate::trace::{CLOCK_READS, Happening};
use crate::workload::Hooks;

/// Images are restored after each of this many changes, then after every second of as many, and so on. So the work does not
/// grow with the square of a large state.
const DENSE_CHANGES: u64 = 100;

/// The most calls of `elapsed` that a machine may need for one deadline: one for each earlier entry, within these bounds. After
/// that a leader slows the calls down, and a run would end before there are many more.
const OVERDUE_CALLS_MIN: u64 = 128;
const OVERDUE_CALLS_MAX: u64 = 1_000;

const KINDS: usize = 5;

/// The request and its reply, if a change is a command.
type Replied<S> = Checked<Option<(OpId, <S as StateMachine>::Reply)>>;

/// The history of one of the machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Original,
    Twin,
    Encoded,
    RestoredNew,
    RestoredUsed,
}

impl Kind {
    const ALL: [Self; KINDS] = [
        Self::Original,
        Self::Twin,
        Self::Encoded,
        Self::RestoredNew,
        Self::RestoredUsed,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Original => "the original",
            Self::Twin | Self::Encoded => "a second machine",
            Self::RestoredNew => "a new machine that restored an image",
            Self::RestoredUsed => "a used machine that restored an image",
        }
    }
}

/// The checker's own instances of the user's state machine.
pub(crate) struct MachineCheck<S: Machine> {
    hooks: Hooks<S>,
    /// One of each kind, in their order.
    machines: [S; KINDS],
    /// The used machine that restores the next image.
    spare: S,
    /// The last image of the original, and its bytes in any order.
    held: Option<(S::Image, u64)>,
    last: EntryId,
    restored_at: Index,
    clock: Span,
    /// A deadline that has passed, and the calls of `elapsed` since.
    overdue: (Option<Span>, u64),
    agreed: Option<(EntryId, u32)>,
    pub(crate) changes: u64,
    /// Whether the machine implements `apply_encoded`.
    has_encoded: bool,
    pub(super) is_stopped: bool,
    /// The original's events, with the entry and the number of their positions.
    pub(super) events: Vec<((Index, u32), (Bytes, Bytes))>,
    pub(crate) checks_images: bool,
    pub(crate) image_bytes_max: u64,
    /// Changes for the trace, if there is one.
    pub(crate) applied: Option<Vec<Happening>>,
}

impl<S: Machine> MachineCheck<S> {
    pub(super) fn new(hooks: Hooks<S>) -> Self {
        Self {
            machines: Kind::ALL.map(|_| hooks.fresh()),
            spare: hooks.fresh(),
            hooks,
            held: None,
            last: EntryId::default(),
            restored_at: Index(0),
            clock: Span(0),
            overdue: (None, 0),
            agreed: None,
            changes: 0,
            has_encoded: false,
            is_stopped: false,
            events: Vec::new(),
            checks_images: false,
            image_bytes_max: 0,
            applied: None,
        }
    }

    /// Returns the state after all committed entries.
    pub(crate) const fn original(&self) -> &S {
        &self.machines[Kind::Original as usize]
    }

    /// Ends the checks, because the content of a committed entry is unknown.
    pub(super) const fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Applies the next committed change. Returns the request and its reply, if the change is a command.
    pub(super) fn change(&mut self, node: NodeId, id: EntryId, change: &Change) -> Replied<S> {
        if self.is_stopped {
            return Ok(None);
        }
        // The machines are of no use after a violation.
        (self.is_stopped, self.last) = (true, id);
        let (mut answered, agreed) = (None, self.agreed.map_or(0, |(_, version)| version));
        // Events of a constructor or a restore belong to no entry.
        self.take_events();
        match *change {
            Change::Command(ref command) => answered = self.apply(node, id, command)?,
            Change::Time(clock) => {
                self.clock = clock;
                let text = || format!("{CLOCK_READS} {} ms", clock.0 / 1_000_000);
                self.note(node, None, text);
                self.each(|| "`elapsed`".into(), |_, it| it.elapsed(id, clock));
                self.check_overdue()?;
            }
            Change::Agreed(version) => {
                self.agreed = Some((id, version));
                let text = || format!("the members agree on version {version}");
                self.note(node, None, text);
                let name = || "`version_agreed`".into();
                self.each(name, |_, it| it.version_agreed(id, version));
            }
        }
        // Replicas report only an agreement that changes the version.
        if !matches!(*change, Change::Agreed(version) if version == agreed) {
            self.keep_events()?;
        }
        self.check_invariant()?;
        self.changes += 1;
        if self.checks_images && (self.changes).is_multiple_of(self.changes.div_ceil(DENSE_CHANGES))
        {
            self.restore()?;
            self.check_invariant()?;
        }
        self.is_stopped = false;
        Ok(answered)
    }

    /// Whether a leader would accept a command now.
    pub(super) fn accepts(&self, command: &S::Command) -> bool {
        self.original().version_of(command) <= self.agreed.map_or(0, |(_, version)| version)
    }

    /// Compares the answers to a query, and returns the original's.
    pub(super) fn query(&mut self, query: &S::Query) -> Checked<Option<Witnessed<S::Reply>>> {
        if self.is_stopped {
            return Ok(None);
        }
        let (name, clock) = (|| format!("the query {query:?}"), self.clock);
        let replies = self.each(name, |_, machine| machine.query_at(query, clock));
        self.compare(&replies, name)?;
        let ([reply, ..], at) = (replies, self.last.index);
        Ok(Some(Witnessed { at, clock, reply }))
    }

    fn apply(&mut self, node: NodeId, id: EntryId, tagged: &Bytes) -> Replied<S> {
        // Commands that cannot be decoded are not executed.
        let Ok(tagged) = Tagged::<S::Command>::decode(tagged) else {
            return Ok(None);
        };
        let (op, encoded) = (tagged.op, &tagged.encoded);
        let name = || shortened(&command_text::<S>(encoded));
        let mut is_encoded = false;
        let replies = self.each(name, |kind, machine| {
            let reply = (kind == Kind::Encoded).then(|| machine.apply_encoded(id, encoded));
            let reply = reply.flatten().inspect(|_| is_encoded = true);
            reply.unwrap_or_else(|| {
                let command = S::Command::decode(encoded).expect("the command was decoded before");
                machine.apply(Applied { id, command })
            })
        });
        let [reply, twin, ..] = &replies;
        self.note(node, Some(op), || format!("{} -> {reply:?}", name()));
        self.has_encoded |= is_encoded;
        self.compare(&replies, name)?;
        check_encoding::<S>(reply, twin).map_err(|text| (Invariant::EqualLogsEqualStates, text))?;
        let [reply, ..] = replies;
        Ok(Some((op, reply)))
    }

    /// Calls every machine. `name` describes the call if it panics.
    fn each<T>(
        &mut self,
        name: impl Fn() -> String,
        mut call: impl FnMut(Kind, &mut S) -> T,
    ) -> [T; KINDS] {
        Kind::ALL.map(|kind| {
            let (index, which) = (self.last.index, kind.name());
            let name = || format!("{} at entry {index}, on {which}", name());
            naming(name, || call(kind, &mut self.machines[kind as usize]))
        })
    }

    fn note(&mut self, node: NodeId, op: Option<OpId>, text: impl FnOnce() -> String) {
        if let Some(applied) = &mut self.applied {
            let (index, text) = (self.last.index, text());
            applied.push(Happening::Applied {
                node,
                index,
                op,
                text,
            });
        }
    }

    fn compare(&self, replies: &[S::Reply; KINDS], name: impl Fn() -> String) -> Checked {
        let Some(kind) = first_different(replies) else {
            return Ok(());
        };
        let texts = [&replies[0], &replies[kind as usize]].map(|reply| format!("{reply:?}"));
        let (name, [expected, found]) = (name(), contrasted(texts));
        if replies[0] != replies[0].clone() {
            let text = format!(
                "the reply {expected} to {name} is not equal to itself, so replies cannot be compared"
            );
            return Err((Invariant::Own, text));
        }
        let finding = format!("replies {found} to {name}, and the original {expected}");
        Err(self.blame(kind, &finding))
    }

    fn take_events(&mut self) -> [Vec<(Bytes, Bytes)>; KINDS] {
        (self.machines.each_mut()).map(|it| it.outbox().map_or(Vec::new(), Outbox::take))
    }

    /// Compares the events of the last change, and keeps the original's.
    fn keep_events(&mut self) -> Checked {
        let events = self.take_events();
        if let Some(kind) = first_different(&events) {
            let [expected, found] =
                contrasted([0, kind as usize].map(|it| format!("{:?}", events[it])));
            let finding = format!("emits the events {found}, and the original {expected}");
            return Err(self.blame(kind, &finding));
        }
        let [events, ..] = events;
        let numbers = (1..).take(events.len().saturating_sub(1)).chain([u32::MAX]);
        let places = numbers.map(|number| (self.last.index, number));
        self.events.extend(places.zip(events));
        Ok(())
    }

    fn check_invariant(&mut self) -> Checked {
        let hooks = self.hooks.clone();
        let results = self.each(|| "`check`".into(), |_, machine| hooks.invariant(machine));
        let mut results = Kind::ALL.into_iter().zip(results);
        match results.find_map(|(kind, result)| Some((kind, result.err()?))) {
            None => Ok(()),
            Some((kind @ Kind::Original, text)) => Err((Invariant::Own, text + &self.states(kind))),
            Some((kind, text)) => Err(self.blame(kind, &format!("fails `check`: {text}"))),
        }
    }

    /// Replaces the restored machines by others that have restored their images, by way of the bytes.
    fn restore(&mut self) -> Checked {
        let broken = |text| (Invariant::SnapshotsMatchLog, text);
        if let Some((image, before)) = &self.held
            && unordered_hash(&image_bytes(image)) != *before
        {
            return Err(broken(format!(
                "the image of entry {} has changed by entry {}. It is written later, so it must not share data that the \
                 machine changes",
                self.restored_at, self.last.index
            )));
        }
        let images = self.each(|| "`image`".into(), |_, machine| machine.image());
        let name = || "`Image::write`".into();
        let bytes = naming(name, || images.each_ref().map(image_bytes));
        self.image_bytes_max = self.image_bytes_max.max(bytes[0].len() as u64);
        let [image, ..] = images;
        self.held = Some((image, unordered_hash(&bytes[0])));
        if self.original().canonical_image().is_some()
            && let Some(kind) = first_different(&bytes)
        {
            let finding = "writes other bytes than the original, although `canonical_image` promises equal ones";
            return Err(self.blame(kind, finding));
        }
        self.machines[Kind::RestoredNew as usize] = self.hooks.fresh();
        let used = &mut self.machines[Kind::RestoredUsed as usize];
        core::mem::swap(used, &mut self.spare);
        self.restored_at = self.last.index;
        for kind in [Kind::RestoredNew, Kind::RestoredUsed] {
            let (machine, bytes) = (&mut self.machines[kind as usize], &bytes[kind as usize]);
            if let Err(error) = restore(machine, bytes, self.agreed) {
                let (index, state) = (self.last.index, self.states(Kind::Original));
                let text = format!("the image of entry {index} cannot be read back: {error}");
                return Err(broken(text + &state));
            }
        }
        self.check_deadline(&bytes[0])
    }

    /// Checks that `elapsed` moves a deadline that has passed. Otherwise the leader appends entries without end.
    fn check_overdue(&mut self) -> Checked {
        let deadline = self.original().next_deadline();
        let due = deadline.filter(|it| *it <= self.clock);
        let (before, calls) = self.overdue;
        self.overdue = (due, if due == before { calls + 1 } else { 0 });
        let calls = self.overdue.1;
        let entries = self.last.index.0.saturating_sub(calls);
        if due.is_none() || calls < entries.clamp(OVERDUE_CALLS_MIN, OVERDUE_CALLS_MAX) {
            return Ok(());
        }
        let text = format!(
            "`next_deadline` still returns {due:?} after {calls} calls of `elapsed` with that time or a later one"
        );
        Err((Invariant::Own, text + &self.states(Kind::Original)))
    }

    /// Checks that a restored machine does not miss a deadline. A later one than the original's is no proof, because that
    /// may be out of date. It is a proof if a call of `elapsed` without any passing of time brings the earlier one back.
    fn check_deadline(&self, image: &[u8]) -> Checked {
        let deadline = |machine: &S| machine.next_deadline().unwrap_or(Span(u64::MAX));
        let restored = &self.machines[Kind::RestoredNew as usize];
        if deadline(restored) <= deadline(self.original()) {
            return Ok(());
        }
        let mut probe = self.hooks.fresh();
        let _ = restore(&mut probe, image, self.agreed);
        probe.elapsed(self.last, self.clock);
        if deadline(&probe) >= deadline(restored) {
            return Ok(());
        }
        let (found, expected) = (restored.next_deadline(), self.original().next_deadline());
        let finding =
            format!("returns {found:?} from `next_deadline`, and the original {expected:?}");
        Err(self.blame(Kind::RestoredNew, &finding))
    }

    /// Explains why a machine differs from the original.
    fn blame(&self, kind: Kind, finding: &str) -> Broken {
        let (last, at, states) = (self.last.index, self.restored_at, self.states(kind));
        let (cause, which) = match kind {
            Kind::RestoredNew if at > Index(0) => {
                ("`image` or `restore` loses a part of the state", "new")
            }
            Kind::RestoredUsed if at > Index(0) => {
                ("`restore` keeps a part of the earlier state", "used")
            }
            Kind::Encoded if self.has_encoded => {
                let text = format!(
                    "`apply_encoded` has another effect than `apply`: a machine that uses it {finding}{states}"
                );
                return (Invariant::EqualLogsEqualStates, text);
            }
            Kind::Original
            | Kind::Twin
            | Kind::Encoded
            | Kind::RestoredNew
            | Kind::RestoredUsed => {
                let text = format!(
                    "the state machines diverge at entry {last}: a second machine with the same commands {finding}. \
                     The machine {OUTSIDE_THE_LOG}{states}"
                );
                return (Invariant::EqualLogsEqualStates, text);
            }
        };
        let repeated = ", or `version_agreed` changes it when it is repeated";
        let agreed = self.agreed.map_or("", |_| repeated);
        let text = format!(
            "{cause}{agreed}: a {which} machine that restored the image of entry {at} {finding}{states}"
        );
        (Invariant::SnapshotsMatchLog, text)
    }

    /// Returns the states of the original and of another machine, if the workload describes them.
    fn states(&self, other: Kind) -> String {
        let describe = |kind: Kind| self.hooks.description(&self.machines[kind as usize]);
        let (Some(original), Some(state)) = (describe(Kind::Original), describe(other)) else {
            return String::new();
        };
        if other == Kind::Original {
            return format!("{PART}the state: {}", shortened(&one_line(&state)));
        }
        let name = other.name();
        let [original, state] = contrasted([original, state].map(|it| one_line(&it)));
        format!("{PART}the original: {original}{PART}{name}: {state}")
    }
}

fn first_different<T: PartialEq>(results: &[T; KINDS]) -> Option<Kind> {
    let mut kinds = Kind::ALL.into_iter().skip(1);
    kinds.find(|kind| results[*kind as usize] != results[0])
}

/// Restores an image as a replica does.
fn restore<S: Machine>(
    machine: &mut S,
    mut bytes: &[u8],
    agreed: Option<(EntryId, u32)>,
) -> Result<(), String> {
    let image = S::Image::read(&mut bytes).map_err(|error| error.to_string())?;
    if !bytes.is_empty() {
        let left = bytes.len();
        let text = format!("`read` leaves {left} of the bytes that `write` wrote");
        return Err(text);
    }
    naming(|| "`restore`".into(), || machine.restore(image));
    if let Some((id, version)) = agreed {
        machine.version_agreed(id, version);
    }
    Ok(())
}

/// Checks the encoding in which sessions keep two equal replies.
fn check_encoding<S: Machine>(reply: &S::Reply, equal: &S::Reply) -> Result<(), String> {
    let bytes = S::encode_reply(reply);
    if bytes != S::encode_reply(equal) {
        return Err(format!(
            "`encode_reply` writes different bytes for the equal replies {reply:?} and {equal:?}"
        ));
    }
    match bytes.as_ref().and_then(S::decode_reply) {
        Some(decoded) if decoded != *reply => Err(format!(
            "`encode_reply` and `decode_reply` turn the reply {reply:?} into {decoded:?}"
        )),
        Some(_) | None => Ok(()),
    }
}

/// Returns a hash that does not depend on the order of the bytes, and so not on that of a hash map.
fn unordered_hash(bytes: &[u8]) -> u64 {
    let hashes = bytes.iter().map(|byte| mix(mix(1, u64::from(*byte)), 0));
    hashes.fold(0, u64::wrapping_add)
}
