//! Checks of queries: all machines give the same answer, and a query leaves the state as it is.

use raft_core::Span;

use super::invariant::{Invariant, QUERY_CHANGES_STATE};
use super::machines::{Kind, MachineCheck};
use super::requests::Checked;
use crate::excerpts::contrasted;
use crate::workload::coverage::Fact;
use crate::workload::machine::{Machine, Witnessed, query_name};

/// The time by which the checker's queries are late for a deadline, and the latest deadline that a clock can reach.
const LATENESS: Span = Span::from_millis(1_000);
const LATEST: Span = Span(u64::MAX >> 4);

impl<S: Machine> MachineCheck<S> {
    /// Compares the answers to a query, and returns the original's.
    pub(super) fn query(
        &mut self,
        query: &S::Query,
        clock: Span,
    ) -> Checked<Option<Witnessed<S::Reply>>> {
        if self.is_stopped {
            return Ok(None);
        }
        self.coverage.note(Fact::Queried, true);
        // On a node, a query only rarely comes between a deadline and its `elapsed`.
        let deadline = self
            .original()
            .next_deadline()
            .filter(|deadline| self.is_thorough && (clock..LATEST).contains(deadline));
        if let Some(late) = deadline.map(|deadline| Span(deadline.0 + LATENESS.0)) {
            let name = || format!("{} (before a late `elapsed`)", query_name(query, late));
            self.ask(query, late, name)?;
        }
        let name = || query_name(query, clock);
        let reply = self.ask(query, clock, name)?;
        if self.is_thorough {
            let again = self.ask(query, clock, name)?;
            if again != reply {
                let [first, second] = contrasted([reply, again].map(|reply| format!("{reply:?}")));
                let text = format!(
                    "{QUERY_CHANGES_STATE}: the machine replies {first} to {}, and then {second}",
                    name()
                );
                return Err((Invariant::EqualLogsEqualStates, text));
            }
        }
        Ok(Some(Witnessed {
            at: self.last.index,
            clock,
            reply,
        }))
    }

    /// Asks all machines that get queries, and returns their common answer.
    fn ask(
        &mut self,
        query: &S::Query,
        clock: Span,
        name: impl Fn() -> String,
    ) -> Checked<S::Reply> {
        let mut original = None;
        let mut replies = self.each(&name, |kind, machine| match &original {
            Some(reply) if kind == Kind::Unqueried => S::Reply::clone(reply),
            Some(_) => machine.query_at(query, clock),
            None => original.insert(machine.query_at(query, clock)).clone(),
        })?;
        if self.compare(&replies, &name).is_err() {
            // The run ends here. A restored machine also differs if the image lacks what earlier queries have changed.
            let place = Kind::Unqueried as usize;
            replies[place] = self.machines[place].1.query_at(query, clock);
            self.compare(&replies, name)?;
        }
        Ok(replies.swap_remove(0))
    }
}
