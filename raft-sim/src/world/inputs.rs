//! Inputs of a node: events, requests of clients, and reports of its transport. The checker sees each before the node does.

use raft_core::engine::Engine;
use raft_core::replica::{Replica, Serial, StateMachine};
use raft_core::{Consistency, Event, Input, NodeId, RequestId, Span, Time};

use super::state::World;
use crate::events::step::Trouble;
use crate::events::trace::Happening;
use crate::workload::machine::{Machine, OpId, Tagged, Watched};

/// A command, with its serial if it belongs to a session.
type Proposal<S> = (<S as StateMachine>::Command, Option<Serial>);

impl<S: Machine> World<S> {
    /// Returns a running node's replica for a new input.
    pub(super) fn given(&mut self, node: NodeId) -> Option<&mut Replica<Watched<S>>> {
        self.process_mut(node)?.inputs += 1;
        self.replica_mut(node)
    }

    /// Passes an input to a node. Its actions follow with the next drain.
    pub(crate) fn handle(&mut self, at: Time, node: NodeId, input: Input) {
        self.group.judge.given(node, at, &input);
        self.note_ballot(node, &input);
        if self.is_hosted() {
            self.count_input(at, node);
            self.handle_at_host(at, node, input);
            self.check_token(at, node);
        } else {
            self.give_engine(at, node, |engine| engine.handle(Event { at, input }));
        }
    }

    /// Passes any input to the engine of a server, if it runs.
    pub(super) fn give_engine(
        &mut self,
        at: Time,
        node: NodeId,
        give: impl FnOnce(&mut Engine<Watched<S>>),
    ) {
        self.count_input(at, node);
        if let Some(engine) = self.engine_mut(node) {
            give(engine);
        }
        self.check_token(at, node);
    }

    fn count_input(&mut self, at: Time, node: NodeId) {
        self.group.judge.reads_clock(node, at);
        if let Some(process) = self.process_mut(node) {
            process.inputs += 1;
            process.now = at;
        }
    }

    /// Checks a node that may act as the leader, if there are leases.
    fn check_token(&mut self, at: Time, node: NodeId) {
        if self.setup.options.lease_promise > Span(0)
            && let Some(replica) = self.replica(node)
            && let Some(token) = replica.leadership(at).token
        {
            self.group.judge.acts(node, token);
        }
    }

    pub(crate) fn propose(&mut self, at: Time, node: NodeId, op: OpId, proposal: Proposal<S>) {
        let now = self.now;
        let (command, serial) = proposal;
        let text = || match serial {
            Some(serial) => format!("{command:?} as {}:{}", serial.session, serial.sequence),
            None => format!("{command:?}"),
        };
        self.note(|| Happening::ask(node, op, text()));
        let tagged = Tagged::new(op, command);
        self.group.requester.proposed(op, &tagged.encoded);
        if let Some(replica) = self.given(node) {
            match serial {
                Some(serial) => replica.propose_in(at, RequestId(op), serial, &tagged),
                None => replica.propose(at, RequestId(op), &tagged),
            }
            self.group.judge.proposed(op, node, now, tagged.command);
        }
    }

    pub(crate) fn query(&mut self, at: Time, node: NodeId, op: OpId, query: S::Query) {
        let now = self.now;
        self.note(|| Happening::query(node, op, &query));
        self.group.requester.queried(op, &query);
        // With leases, every other query may be answered from one.
        let consistency = if self.setup.options.lease_promise > Span(0) && op.is_multiple_of(2) {
            Consistency::Lease
        } else {
            Consistency::Linearizable
        };
        if self.server(node).process.is_some() {
            let asked = (query.clone(), consistency);
            self.group.judge.queried(op, node, now, asked);
        }
        if let Some(replica) = self.given(node) {
            replica.query_with(at, RequestId(op), consistency, query);
        }
    }

    /// Requests a snapshot as an operator.
    pub(crate) fn snapshot(&mut self, at: Time, node: NodeId) -> RequestId {
        let request = self.next_order();
        if let Some(replica) = self.given(node) {
            replica.snapshot(at, request);
        }
        request
    }

    pub(super) fn next_order(&mut self) -> RequestId {
        self.group.last_order += 1;
        RequestId(self.group.last_order)
    }

    /// Reports a connection problem from a node's transport.
    pub(crate) fn trouble(&mut self, at: Time, node: NodeId, peer: NodeId, trouble: Trouble) {
        let peer = self.server(peer).member;
        let text = || format!("its transport reports that node {} is {trouble}", peer.node);
        self.note(|| Happening::remark(node, text()));
        let input = match trouble {
            Trouble::Unreachable => Input::PeerUnreachable { peer },
            Trouble::Down => Input::PeerDown { peer },
        };
        self.handle(at, node, input);
    }
}
