//! Direct checks of the user's state machine: it is deterministic, keeps its own invariant, and survives snapshots.
//!
//! Six machines get every committed change. Four never restore anything: the original, a second instance, one that prefers
//! `apply_encoded`, as nodes do, and one that gets no queries. The other two keep replacing themselves by a machine that has
//! restored their image: a new one, or one with an earlier state. Whatever they lose stays lost, until a reply shows it.
//! `machine_images.rs` replaces these two. `machine_restarts.rs` adds machines for the user's store
//! and old program.
//!
//! Invariant: machines are compared by their replies and events, and by the bytes of their images only if those are canonical.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::collections::VecMap;
use raft_core::replica::{Applied, Command, Outbox, StateMachine};
use raft_core::{Bytes, Configuration, EntryId, Index, NodeId, Span};

use super::invariant::{Invariant, OUTSIDE_THE_LOG, PART, QUERY_CHANGES_STATE};
use super::own_store::{OwnStore, settle};
use super::requests::{Broken, Checked, Effects};
use super::state::{Change, ConfigurationLog};
use crate::events::class::{EMITS, agreement_text, clock_text};
use crate::events::trace::Happening;
use crate::excerpts::{contrasted, one_line, shortened};
use crate::panics::{caught, naming, quietly};
use crate::workload::Hooks;
use crate::workload::coverage::{Coverage, Fact};
use crate::workload::events::events_text;
use crate::workload::machine::{Machine, OpId, Tagged, command_text};

/// The request and its reply, if a change is a command.
type Replied<S> = Checked<Option<(OpId, <S as StateMachine>::Reply)>>;

/// The way in which one of the machines gets its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Original,
    Second,
    Encoded,
    Unqueried,
    RestoredNew,
    RestoredUsed,
    /// The old program, until the members agree on a version that it does not know.
    Old,
    /// Each program in turn, from the image of the other.
    Switched,
    /// Starts again and again from its own store.
    Stored,
}

impl Kind {
    /// The kinds that every run has.
    const USUAL: [Self; 6] = [
        Self::Original,
        Self::Second,
        Self::Encoded,
        Self::Unqueried,
        Self::RestoredNew,
        Self::RestoredUsed,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Original => "the original",
            Self::Second | Self::Encoded => "a second machine",
            Self::Unqueried => "a machine that has answered no queries",
            Self::RestoredNew => "a new machine that restored an image",
            Self::RestoredUsed => "a used machine that restored an image",
            Self::Old => "the old program",
            Self::Switched => "a machine that restored an image of the other program",
            Self::Stored => "a machine that was opened from its store",
        }
    }
}

/// The checker's own instances of the user's state machine.
pub(crate) struct MachineCheck<S: Machine> {
    pub(super) hooks: Hooks<S>,
    /// At most one of each kind, in their order.
    pub(super) machines: Vec<(Kind, S)>,
    pub(super) store: Option<OwnStore<S::Reply>>,
    /// The version of the old program, while it may run.
    pub(super) old_version: Option<u32>,
    pub(super) is_switched_to_new: bool,
    /// Whether an error of a machine is a violation.
    pub(crate) is_thorough: bool,
    /// The effects of the last change on the original.
    pub(super) effects: Option<Effects>,
    pub(crate) coverage: Coverage,
    /// The used machine that restores the next image.
    pub(super) spare: S,
    /// The last image of the original, and its bytes in any order.
    pub(super) held: Option<(S::Image, u64)>,
    pub(super) last: EntryId,
    pub(super) restored_at: Index,
    pub(crate) clock: Span,
    /// A deadline that has passed, and the calls of `elapsed` since.
    pub(super) overdue: (Option<Span>, u64),
    /// The longest time until a deadline that the machine has had, for each order of magnitude.
    pub(super) deadline_distances: VecMap<u32, Span>,
    /// The next deadline after the last change, and the entries that have set one. Only the latest are kept.
    pub(super) deadline: Option<Span>,
    pub(super) deadline_setters: VecDeque<Index>,
    pub(super) agreements: Vec<(EntryId, u32)>,
    pub(super) members: ConfigurationLog,
    /// The number of changes, apart from those of the members.
    pub(crate) changes: u64,
    pub(crate) commands: u64,
    /// Whether the machine implements `apply_encoded`.
    has_encoded: bool,
    pub(super) is_stopped: bool,
    /// The original's events, with the entry and the number of their positions.
    pub(super) events: Vec<((Index, u32), (Bytes, Bytes))>,
    pub(crate) checks_images: bool,
    pub(crate) image_bytes_max: u64,
    /// The sum of the sizes of all images.
    pub(super) imaged_bytes: u64,
    /// Changes for the trace, if there is one.
    pub(crate) applied: Option<Vec<Happening>>,
}

impl<S: Machine> MachineCheck<S> {
    pub(super) fn new(hooks: Hooks<S>) -> Self {
        let mut check = Self {
            machines: Kind::USUAL.map(|kind| (kind, hooks.fresh())).into(),
            store: None,
            old_version: None,
            is_switched_to_new: false,
            is_thorough: false,
            effects: None,
            coverage: Coverage::default(),
            spare: hooks.fresh(),
            hooks,
            held: None,
            last: EntryId::default(),
            restored_at: Index(0),
            clock: Span(0),
            overdue: (None, 0),
            deadline_distances: VecMap::new(),
            deadline: None,
            deadline_setters: VecDeque::new(),
            agreements: Vec::new(),
            members: ConfigurationLog::default(),
            commands: 0,
            changes: 0,
            has_encoded: false,
            is_stopped: false,
            events: Vec::new(),
            checks_images: false,
            image_bytes_max: 0,
            imaged_bytes: 0,
            applied: None,
        };
        check.coverage.note(Fact::Started, true);
        check.coverage.note(
            Fact::Canonical,
            check.original().canonical_image().is_some(),
        );
        check
            .coverage
            .note(Fact::HasVersions, check.original().commands_version() > 0);
        check.note_situations(None);
        check
    }

    /// Returns the state after all committed entries.
    pub(crate) fn original(&self) -> &S {
        &self.machines[Kind::Original as usize].1
    }

    /// Tells the machines the first voters, as a replica does at its first start.
    pub(super) fn founded(&mut self, configuration: &Arc<Configuration>) {
        self.members.push(EntryId::ZERO, configuration);
        for (_, machine) in &mut self.machines {
            self.members.repeat(Index(0), machine);
        }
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
        self.is_stopped = true;
        if let Change::Agreed(version) = *change {
            self.complete_upgrade(version)?;
        }
        self.last = id;
        let restart = self
            .store
            .as_mut()
            .map(|store| store.begin(id, change, self.changes));
        // Events of a constructor or a restore belong to no entry.
        self.take_events();
        let answered = self.execute(node, id, change)?;
        self.keep_effects()?;
        if let (Some(store), Some(effects)) = (&mut self.store, &self.effects) {
            store.keep_result(
                answered.as_ref().map(|(_, reply)| reply.clone()),
                effects.events.clone(),
            );
        }
        self.check_invariant()?;
        self.changes += u64::from(!matches!(change, Change::Members(_)));
        let takes_images = self.checks_images && self.changes.is_multiple_of(self.image_interval());
        // Most entries end a batch of the machine with the store. The others have to settle only for their images.
        let is_planned = restart.is_some_and(|restart| restart.is_planned);
        let ends_batch = is_planned || !self.changes.is_multiple_of(3);
        self.settle(|kind| takes_images || (kind == Kind::Stored && ends_batch))?;
        if takes_images {
            self.restore_images()?;
            if self.old_version.is_some() {
                self.switch_program()?;
            }
        }
        let cause = self.store.as_mut().zip(restart);
        let cause = cause.and_then(|(store, restart)| store.end(restart));
        if let (Some(restart), Some(cause)) = (restart, &cause) {
            self.settle(|kind| kind == Kind::Original && !takes_images)?;
            self.restart(restart, cause)?;
        }
        if takes_images || cause.is_some() {
            self.check_invariant()?;
        }
        self.is_stopped = false;
        Ok(answered)
    }

    /// Whether a leader would accept a command now.
    pub(crate) fn accepts(&self, command: &S::Command) -> bool {
        self.original().version_of(command) <= self.agreed_version()
            && self.original().knows(command)
    }

    /// Lets some of the machines settle the last entry.
    pub(super) fn settle(&mut self, is_due: impl Fn(Kind) -> bool) -> Checked {
        let last = self.last;
        let call = |kind, machine: &mut S| is_due(kind).then(|| settle(machine, last));
        self.each(|| "`settle`".into(), call).map(drop)
    }

    pub(crate) fn agreed_version(&self) -> u32 {
        self.agreements.last().map_or(0, |(_, version)| *version)
    }

    pub(super) fn place(&self, kind: Kind) -> Option<usize> {
        self.machines.iter().position(|(known, _)| *known == kind)
    }

    pub(super) fn old(&self) -> Option<&S> {
        self.place(Kind::Old).map(|place| &self.machines[place].1)
    }

    fn execute(&mut self, node: NodeId, id: EntryId, change: &Change) -> Replied<S> {
        match *change {
            Change::Command(ref command) => return self.apply(node, id, command),
            Change::Time(clock) => {
                self.clock = clock;
                self.coverage.note(Fact::Elapsed, true);
                self.note(node, None, || clock_text(clock));
                self.each(
                    || "`elapsed`".into(),
                    |_, machine| machine.elapsed(id, clock),
                )?;
                self.check_overdue()?;
            }
            Change::Agreed(version) => {
                self.agreements.push((id, version));
                self.coverage.note(Fact::Agreed, true);
                self.note(node, None, || agreement_text(version));
                self.each(
                    || "`version_agreed`".into(),
                    |_, machine| machine.version_agreed(id, version),
                )?;
            }
            Change::Members(ref configuration) => {
                self.members.push(id, configuration);
                self.each(
                    || "`members_changed`".into(),
                    |_, machine| machine.members_changed(id, configuration),
                )?;
            }
        }
        self.note_situations(None);
        Ok(None)
    }

    pub(super) fn apply(&mut self, node: NodeId, id: EntryId, tagged: &Bytes) -> Replied<S> {
        // Commands that cannot be decoded are not executed.
        let Ok(Tagged {
            op,
            command,
            encoded,
        }) = Tagged::<S::Command>::decode(tagged)
        else {
            return Ok(None);
        };
        let name = || shortened(&command_text::<S>(&encoded));
        self.check_known(&command)?;
        let mut is_encoded = false;
        let mut replies = self.each(name, |kind, machine| {
            let reply = (kind == Kind::Encoded).then(|| machine.apply_encoded(id, &encoded));
            let reply = reply.flatten().inspect(|_| is_encoded = true);
            reply.unwrap_or_else(|| {
                let command = S::Command::decode(&encoded).expect("the command was decoded before");
                machine.apply(Applied { id, command })
            })
        })?;
        self.note(node, Some(op), || format!("{} -> {:?}", name(), replies[0]));
        self.has_encoded |= is_encoded;
        self.compare(&replies, name)?;
        let is_decoded = check_encoding::<S>(&replies[0], &replies[1])
            .map_err(|text| (Invariant::EqualLogsEqualStates, text))?;
        self.commands += 1;
        self.coverage.note(Fact::Applied, true);
        self.coverage.note(Fact::ReplyDecoded, is_decoded);
        self.coverage.note(
            Fact::NewCommandApplied,
            self.original().version_of(&command) == self.original().commands_version(),
        );
        self.note_situations(Some((&command, &replies[0])));
        Ok(Some((op, replies.swap_remove(0))))
    }

    /// Checks that the new program accepts a command if the old one does.
    pub(super) fn check_still_accepted(&self, command: &S::Command) -> Checked {
        let is_accepted =
            |old: &S| old.knows(command) && old.version_of(command) <= self.agreed_version();
        if !self.old().is_some_and(is_accepted) || self.accepts(command) {
            return Ok(());
        }
        let text = format!(
            "the new program refuses {command:?}, which the old one accepts: compare their `knows` and `version_of`"
        );
        Err((Invariant::ProgramsAgree, text))
    }

    /// Checks that both programs can apply a command that either has accepted.
    fn check_known(&self, command: &S::Command) -> Checked {
        let Some(old) = self.old() else {
            return Ok(());
        };
        let text = if !old.knows(command) {
            format!(
                "the old program cannot apply {command:?}, and would halt: the new one needs a later `version_of` for it"
            )
        } else if !self.original().knows(command) {
            format!("the new program cannot apply {command:?}, which the old one accepts")
        } else {
            return Ok(());
        };
        Err((Invariant::ProgramsAgree, text))
    }

    fn note_situations(&mut self, last: Option<(&S::Command, &S::Reply)>) {
        // The original need not have a store.
        let places = [Kind::Original, Kind::Stored].map(|kind| self.place(kind));
        for place in places.into_iter().flatten() {
            for (name, holds) in self.hooks.situations(&self.machines[place].1, last) {
                self.coverage.sometimes(name, holds);
            }
        }
    }

    /// Calls every machine. `name` describes the call if it panics or leaves an error.
    pub(super) fn each<T>(
        &mut self,
        name: impl Fn() -> String,
        mut call: impl FnMut(Kind, &mut S) -> T,
    ) -> Checked<Vec<T>> {
        let has_errors = self.store.as_ref().is_some_and(|store| store.has_errors);
        let mut results = Vec::with_capacity(self.machines.len());
        for place in 0..self.machines.len() {
            let (kind, machine) = &mut self.machines[place];
            let kind = *kind;
            let name = || {
                format!(
                    "{} at entry {}, on {}",
                    name(),
                    self.last.index,
                    kind.name()
                )
            };
            let is_stored = kind == Kind::Stored;
            let result = may_panic(has_errors && is_stored, || {
                let result = naming(name, || call(kind, machine));
                (
                    result,
                    self.is_thorough.then(|| machine.fatal_error()).flatten(),
                )
            });
            let broken = match result {
                Ok((result, None)) => {
                    results.push(result);
                    continue;
                }
                Ok((_, Some(error))) => (
                    Invariant::Own,
                    format!("`fatal_error` returns \"{error}\" after {}", name()),
                ),
                Err(panic) => panic,
            };
            // That machine is the last one, so the results of the others keep their places.
            if !(is_stored && self.stop_after_error()) {
                return Err(broken);
            }
        }
        Ok(results)
    }

    pub(super) fn note(&mut self, node: NodeId, op: Option<OpId>, text: impl FnOnce() -> String) {
        if let Some(applied) = &mut self.applied {
            let text = text();
            applied.push(Happening::Applied {
                node,
                index: self.last.index,
                op,
                text,
            });
        }
    }

    pub(super) fn compare(&self, replies: &[S::Reply], name: impl Fn() -> String) -> Checked {
        let Some(place) = first_different(replies) else {
            return Ok(());
        };
        let texts = [&replies[0], &replies[place]].map(|reply| format!("{reply:?}"));
        let name = name();
        let [expected, found] = contrasted(texts);
        if replies[0] != replies[0].clone() {
            let text = format!(
                "the reply {expected} to {name} is not equal to itself, so replies cannot be compared"
            );
            return Err((Invariant::Own, text));
        }
        let finding = format!("replies {found} to {name}, and the original {expected}");
        Err(self.blame(self.machines[place].0, &finding))
    }

    fn take_events(&mut self) -> Vec<Vec<(Bytes, Bytes)>> {
        self.machines
            .iter_mut()
            .map(|(_, machine)| machine.outbox().map_or(Vec::new(), Outbox::take))
            .collect()
    }

    /// Compares the events of the last change, and keeps its effects on the original.
    fn keep_effects(&mut self) -> Checked {
        let mut events = self.take_events();
        // A node whose program has no outbox refuses subscribers.
        let differs = |place: &usize| {
            events[*place] != events[0] && self.machines[*place].1.outbox().is_some()
        };
        if let Some(place) = (1..events.len()).find(differs) {
            let [expected, found] =
                contrasted([0, place].map(|place| events_text(&self.hooks, &events[place])));
            let finding = format!("emits the events {found}, and the original {expected}");
            return Err(self.blame(self.machines[place].0, &finding));
        }
        let events = events.swap_remove(0);
        if let Some(Happening::Applied { index, text, .. }) =
            self.applied.iter_mut().flatten().last()
            && *index == self.last.index
            && !events.is_empty()
        {
            *text += &format!("{EMITS}{}", events_text(&self.hooks, &events));
        }
        let has_outbox = self.machines[Kind::Original as usize].1.outbox().is_some();
        let deadline = self.original().next_deadline();
        self.note_deadline(deadline);
        self.effects = Some(Effects {
            events: has_outbox.then(|| events.clone()),
            deadline,
            clock: self.clock,
        });
        self.coverage.note(Fact::HasOutbox, has_outbox);
        self.coverage.note(Fact::Emitted, !events.is_empty());
        self.coverage.note(Fact::HasDeadline, deadline.is_some());
        self.coverage.note(
            Fact::DeadlinesEnded,
            deadline.is_none() && self.coverage.has(Fact::Elapsed),
        );
        let numbers = (1..).take(events.len().saturating_sub(1)).chain([u32::MAX]);
        let places = numbers.map(|number| (self.last.index, number));
        self.events.extend(places.zip(events));
        Ok(())
    }

    fn check_invariant(&mut self) -> Checked {
        let hooks = self.hooks.clone();
        let results = self.each(|| "`check`".into(), |_, machine| hooks.invariant(machine))?;
        let mut results = self.machines.iter().map(|(kind, _)| *kind).zip(results);
        match results.find_map(|(kind, result)| Some((kind, result.err()?))) {
            None => Ok(()),
            Some((kind @ Kind::Original, text)) => Err((Invariant::Own, text + &self.states(kind))),
            Some((kind, text)) => Err(self.blame(kind, &format!("fails `check`: {text}"))),
        }
    }

    /// Explains why a machine differs from the original.
    pub(super) fn blame(&self, kind: Kind, finding: &str) -> Broken {
        let last = self.last.index;
        let at = self.restored_at;
        let states = self.states(kind);
        let (cause, which) = match kind {
            Kind::RestoredNew if at > Index(0) => {
                ("`image` or `restore` loses a part of the state", "new")
            }
            Kind::RestoredUsed if at > Index(0) => {
                ("`restore` keeps a part of the earlier state", "used")
            }
            Kind::Old => {
                let text = format!(
                    "no version guards a change: at entry {last}, the old program {}{states}",
                    finding.replace("the original", "the new one")
                );
                return (Invariant::ProgramsAgree, text);
            }
            Kind::Switched => {
                return (
                    Invariant::ProgramsAgree,
                    format!(
                        "one program misreads an image of the other, or no version guards a change: at entry {last}, a machine that has run both {finding}{states}"
                    ),
                );
            }
            Kind::Stored => {
                let story = self.store.as_ref().map(OwnStore::story).unwrap_or_default();
                return (
                    Invariant::StoreMatchesLog,
                    format!(
                        "the store does not have the state of the entry that `durable` names: its machine {finding}{story}{states}"
                    ),
                );
            }
            Kind::Unqueried if self.coverage.has(Fact::Queried) => {
                let text = format!("{QUERY_CHANGES_STATE}: {} {finding}{states}", kind.name());
                return (Invariant::EqualLogsEqualStates, text);
            }
            Kind::Encoded if self.has_encoded => {
                let text = format!(
                    "`apply_encoded` has another effect than `apply`: a machine that uses it {finding}{states}"
                );
                return (Invariant::EqualLogsEqualStates, text);
            }
            Kind::Original
            | Kind::Second
            | Kind::Encoded
            | Kind::Unqueried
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
        let agreed = if self.agreements.is_empty() {
            ""
        } else {
            repeated
        };
        let members = if self.changes_at_repeated_members() {
            ", or `members_changed` changes it when it is repeated"
        } else {
            ""
        };
        let text = format!(
            "{cause}{agreed}{members}: a {which} machine that restored the image of entry {at} {finding}{states}"
        );
        (Invariant::SnapshotsMatchLog, text)
    }

    /// Returns the states of the original and of another machine, if the workload describes them.
    pub(super) fn states(&self, other: Kind) -> String {
        let describe = |kind: Kind| self.hooks.description(&self.machines[self.place(kind)?].1);
        let (Some(original), Some(state)) = (describe(Kind::Original), describe(other)) else {
            return String::new();
        };
        if other == Kind::Original {
            return format!("{PART}the state: {}", shortened(&one_line(&state)));
        }
        let name = other.name();
        let [original, state] = contrasted([original, state].map(|text| one_line(&text)));
        let first = if other == Kind::Old {
            "the new program"
        } else {
            Kind::Original.name()
        };
        format!("{PART}{first}: {original}{PART}{name}: {state}")
    }
}

/// Makes a call of a machine. If the machine may panic after an error of its disk, catches that without printing it.
pub(super) fn may_panic<T>(is_expected: bool, call: impl FnOnce() -> T) -> Checked<T> {
    if !is_expected {
        return Ok(call());
    }
    quietly(|| caught(call)).map_err(|text| (Invariant::NothingPanics, text))
}

fn first_different<T: PartialEq>(results: &[T]) -> Option<usize> {
    (1..results.len()).find(|place| results[*place] != results[0])
}

/// Checks the encoding in which sessions keep two equal replies. Returns whether there is one.
fn check_encoding<S: Machine>(reply: &S::Reply, equal: &S::Reply) -> Result<bool, String> {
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
        Some(_) | None => Ok(bytes.is_some()),
    }
}
