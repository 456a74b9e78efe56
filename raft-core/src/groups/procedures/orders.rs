//! Carries out the orders of a procedure, which may run on another host.
//!
//! A *procedure* is an operation on the groups of all hosts, such as moving, draining or balancing them. Its host first takes
//! an *inventory*: it asks each host for the pages that describe its stores. A `call` is the random number that an answer
//! repeats. The `claim` of an `Inspect` takes work from the older procedures of this host.
//!
//! Invariant: an order has an effect only in the state that it names, and this host keeps nothing for it but a pending change.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::action::{Rejection, RoleKind};
use crate::groups::protocol::messages::{
    Answer, Leading, Membership, Order, Page, StoreState, View,
};
use crate::groups::protocol::packet::Content;
use crate::groups::replicas::membership::{Asker, Next};
use crate::groups::replicas::slot::SlotIndex;
use crate::groups::replicas::stores::Caller;
use crate::groups::{Groups, GroupsOutput};
use crate::membership::change::MembershipChange;
use crate::membership::versions::Versions;
use crate::message::DiskHealth;
use crate::node::{Node, Ranking};
use crate::primitives::{EntryId, GroupId, Member, NodeId, StorageId, Term};
use crate::replica::{RequestError, StateMachine};

/// The most stores in one page.
const PAGE_STORES_MAX: usize = 256;
/// The number of members of its groups that ends a page early. With both limits, a page has less than 100 kB. It is built at
/// once and sent as one message, so a page of thousands of groups would delay the pulses, which keep the links up.
const PAGE_MEMBERS_MAX: usize = 1_024;

impl<S: StateMachine> Groups<S> {
    /// Carries out an order of the procedure that runs on the host `from`.
    pub(in crate::groups) fn on_order(&mut self, from: NodeId, order: Order) {
        match order {
            Order::Inspect {
                call,
                first,
                last,
                claim,
            } => {
                if let Some((claim, age)) = claim {
                    self.procedures.supersede(self.now, call, claim, age);
                }
                let page = self.page(call, first, last);
                let answer = if self.is_closed() {
                    Answer::PageOfClosedHost(page)
                } else {
                    Answer::Page(page)
                };
                self.send(from, Content::Answer(Box::new(answer)));
            }
            Order::Reconfigure {
                call,
                group,
                leader,
                change,
                newcomers,
            } => self.on_reconfigure_order((from, call), group, leader, change, newcomers),
            Order::Transfer {
                call,
                group,
                leader,
                term,
                to,
            } => self.on_transfer_order((from, call), group, leader, term, to),
            Order::Discard { group, store } => self.on_discard_order(group, store),
            Order::ProbeDisk { call } => self.on_probe_order((from, call)),
        }
    }

    /// Tells the host of a procedure that a change, a transfer or a probe has ended.
    pub(in crate::groups) fn answer_order(
        &mut self,
        (host, call): Caller,
        result: Result<(), RequestError>,
    ) {
        let result = match result {
            Ok(()) => Ok(()),
            Err(RequestError::Rejected(Rejection::Change(refusal))) => Err(Some(refusal)),
            // Any other error may pass by itself, and the next inventory shows the state.
            Err(_) => Err(None),
        };
        let answer = Answer::Ended { call, result };
        self.send(host, Content::Answer(Box::new(answer)));
    }

    /// Begins a change of members, if the store `leader` still leads the group. The caller gets an answer in any case.
    fn on_reconfigure_order(
        &mut self,
        caller: Caller,
        group: GroupId,
        leader: StorageId,
        change: MembershipChange,
        newcomers: Vec<(Member, Versions)>,
    ) {
        let Some(slot_index) = self.slot_of_leader(group, leader) else {
            self.answer_order(caller, Err(RequestError::Unknown));
            return;
        };

        self.admit(slot_index);
        // Once the members have agreed on a version, the leader refuses a member whose versions it does not know.
        for (member, versions) in newcomers {
            self.slots[slot_index].replica.introduce(member, versions);
        }
        self.begin_control(slot_index, Asker::Host(caller), Next::Change(change));
    }

    /// Begins a transfer, if the store `leader` still leads the group in `term`. The caller gets an answer in any case.
    fn on_transfer_order(
        &mut self,
        caller: Caller,
        group: GroupId,
        leader: StorageId,
        term: Term,
        to: Option<NodeId>,
    ) {
        if let Some(slot_index) = self.slot_of_leader(group, leader)
            && self.slots[slot_index].replica.status().term == term
        {
            self.begin_control(slot_index, Asker::Host(caller), Next::Transfer(to));
        } else {
            self.answer_order(caller, Err(RequestError::Unknown));
        }
    }

    /// Has the driver delete the store of a group, if it is still in the state `seen`. Otherwise it may have become a member since.
    /// There is no answer: the next inventory shows the result.
    fn on_discard_order(&mut self, group: GroupId, seen: StoreState) {
        if self.view(group).store == Some(seen) {
            let store = seen.id;
            self.outbox.push(GroupsOutput::Discard { group, store });
        }
    }

    /// Returns the slot of this host's replica of a group, if it has this store and leads.
    fn slot_of_leader(&self, group: GroupId, store: StorageId) -> Option<SlotIndex> {
        let slot_index = self.slots.of_group(group)?;
        let status = self.slots[slot_index].replica.status();
        let leads = status.role == RoleKind::Leader && status.identity.member.store == store;
        leads.then_some(slot_index)
    }

    /// Describes the groups from `first` to `last` that this host has, as far as they fit into one page. The procedure asks
    /// again from `next`. It recognizes a late or repeated page by `call` and `first`.
    fn page(&self, call: u64, first: GroupId, last: GroupId) -> Page {
        let mut groups = self.groups_for_page(first, last);
        let mut views = Vec::new();
        let mut members = 0;
        while views.len() < PAGE_STORES_MAX
            && members < PAGE_MEMBERS_MAX
            && let Some(group) = groups.pop_first()
        {
            let view = self.view(group);
            members += view.configuration.voters.len() + view.configuration.learners.len();
            views.push((group, view));
        }

        // `can_elect_without` needs the links to tell whether the other voters reach each other when a host stops.
        let linked = self.links().filter(|(_, is_up)| *is_up);
        Page {
            call,
            first,
            views,
            next: groups.first().copied(),
            is_disk_full: self.procedures.is_disk_full,
            is_closed: false,
            linked: linked.map(|(host, _)| host).collect(),
        }
    }

    /// Returns the groups from `first` to `last` for which this host has a store, or may soon have one. If they are many, it returns
    /// at least the lowest ones that fill a page, and the one with which the next page begins.
    fn groups_for_page(&self, first: GroupId, last: GroupId) -> BTreeSet<GroupId> {
        let mut groups = BTreeSet::new();
        let mut add = |ascending: &mut dyn Iterator<Item = GroupId>| {
            let in_range = ascending.take_while(|group| *group <= last);
            groups.extend(in_range.take(PAGE_STORES_MAX + 1));
        };

        // Stores with a replica, and stores whose replica could not be started.
        add(&mut self.slots.groups_from(first));
        add(&mut self.twins.unopened.keys_from(first));
        // Stores that are being created or deleted, and those that may still be created with a ticket.
        add(&mut self.stores.keys_from(first));
        add(&mut self.tickets.keys_from(first));
        groups
    }

    /// Returns the state of a group on this host. Procedures decide from it, and `Discard` is checked against it.
    fn view(&self, group: GroupId) -> View {
        let Some(slot) = self.slots.get(group) else {
            return self.view_without_replica(group);
        };
        let node = slot.replica.node();
        let status = node.status();

        let is_running = status.halted.is_none();
        // A replica is `recovering` while it lacks entries that its disk has lost.
        let has_its_state = status.recovering.is_none() && status.can_serve();
        // The call that restores a large state may last as long as one that hangs.
        let health = node.health();
        let is_restoring = status.restoring.is_some() && !health.is_wrong();
        // An idle replica notices a full disk only when a write fails, so the report of the driver counts, too.
        let is_disk_full = status.disk == DiskHealth::Full || self.procedures.is_disk_full;
        let is_healthy = status.disk == DiskHealth::Healthy && !is_disk_full;
        // A replica that has halted neither leads nor follows, whatever its last role was.
        let leader = status.leader.filter(|_| is_running);
        let leads = is_running && status.role == RoleKind::Leader;

        View {
            store: Some(StoreState {
                id: status.identity.member.store,
                cluster: status.identity.cluster,
                configured: status.configured,
                is_running,
            }),
            configuration: status.configuration.clone(),
            versions: slot.replica.known_versions(),
            leader: leader.map(|leader| leader.node),
            leading: leads.then(|| leading(node)),
            priority: node.options().priority,
            // A host that is about to stop takes no leadership.
            is_fit: is_running && has_its_state && is_healthy && !self.is_leaving(),
            is_machine_sound: health.is_machine_sound() || is_restoring,
            is_disk_full,
        }
    }

    /// Returns the state of a group that has no replica on this host. It names a store only if its replica could not be started.
    fn view_without_replica(&self, group: GroupId) -> View {
        let store = self.twins.unopened.get(&group).map(|identity| StoreState {
            id: identity.member.store,
            cluster: identity.cluster,
            configured: EntryId::ZERO,
            is_running: false,
        });
        View {
            store,
            ..View::default()
        }
    }
}

/// Describes the leadership of a node that leads.
fn leading(node: &Node) -> Leading {
    let status = node.status();
    let configuration = status.configuration;
    let is_final = status.configured.index <= status.commit_index && !configuration.is_joint();
    // A leader that has removed itself hands over first. Its deletion would cost the group an election timeout.
    let stays = configuration.voters.contains(&status.identity.member);

    let committed = node.log().committed();
    // A leader knows what is committed only after the first commit of its term.
    let members = if committed.term != status.term || !is_final || !stays {
        Membership::Changing
    } else if status.change_to.is_some() {
        Membership::CatchingUp
    } else {
        Membership::Settled(committed)
    };
    Leading {
        term: status.term,
        members,
        successors: node
            .ranking()
            .into_iter()
            .flat_map(Ranking::healthy)
            .collect(),
    }
}
