//! Carries out the orders of a procedure, which may run on another host.
//!
//! Invariant: an order has an effect only in the state that it names, and this host keeps nothing for it but a pending change.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::action::{Rejection, RoleKind};
use crate::groups::membership::{Asker, Next};
use crate::groups::packet::Content;
use crate::groups::slot::Place;
use crate::groups::stores::Caller;
use crate::groups::{Groups, GroupsOutput};
use crate::message::DiskHealth;
use crate::node::Node;
use crate::replica::{RequestError, StateMachine};
use crate::types::{EntryId, GroupId, NodeId, StorageId};

use super::messages::{Answer, Leading, Membership, Order, Page, StoreState, View};

/// The most stores in one page, and the number of their members that ends it early. A page then has less than 100 kB.
const PAGE_STORES_MAX: usize = 256;
const PAGE_MEMBERS_MAX: usize = 1_024;

impl<S: StateMachine> Groups<S> {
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
                self.send(from, Content::Answer(Box::new(Answer::Page(page))));
            }
            Order::Reconfigure {
                call,
                group,
                leader,
                change,
                newcomers,
            } => {
                let Some(place) = self.place_of_leader(group, leader) else {
                    return self.answer_order((from, call), Err(RequestError::Unknown));
                };
                self.admit(place);
                for (member, versions) in newcomers {
                    self.slots[place].replica.introduce(member, versions);
                }
                self.begin_control(place, Asker::Host((from, call)), Next::Change(change));
            }
            Order::Transfer {
                call,
                group,
                leader,
                term,
                to,
            } => {
                let place = self.place_of_leader(group, leader);
                let Some(place) =
                    place.filter(|place| self.slots[*place].replica.status().term == term)
                else {
                    return self.answer_order((from, call), Err(RequestError::Unknown));
                };
                self.begin_control(place, Asker::Host((from, call)), Next::Transfer(to));
            }
            Order::Discard { group, store } => {
                if self.view(group).store == Some(store) {
                    let store = store.id;
                    self.outbox.push(GroupsOutput::Discard { group, store });
                }
            }
        }
    }

    /// Tells the host of a procedure that a change or a transfer has ended.
    pub(in crate::groups) fn answer_order(
        &mut self,
        (host, call): Caller,
        result: Result<(), RequestError>,
    ) {
        let result = result.map_err(|error| {
            if let RequestError::Rejected(Rejection::Change(refusal)) = error {
                Some(refusal)
            } else {
                None
            }
        });
        self.send(
            host,
            Content::Answer(Box::new(Answer::Ended { call, result })),
        );
    }

    fn place_of_leader(&self, group: GroupId, store: StorageId) -> Option<Place> {
        self.slots.of_group(group).filter(|place| {
            let status = self.slots[*place].replica.status();
            status.role == RoleKind::Leader && status.identity.member.store == store
        })
    }

    fn page(&self, call: u64, first: GroupId, last: GroupId) -> Page {
        let mut groups = BTreeSet::new();
        let mut add = |ascending: &mut dyn Iterator<Item = GroupId>| {
            groups.extend(
                ascending
                    .take_while(|group| *group <= last)
                    .take(PAGE_STORES_MAX + 1),
            );
        };
        add(&mut self.slots.groups_from(first));
        add(&mut self.twins.unopened.range(first..).map(|(group, _)| *group));
        add(&mut self.stores.range(first..).map(|(group, _)| *group));
        add(&mut self.tickets.range(first..).map(|(group, _)| *group));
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
        let linked = self.links().filter(|(_, is_up)| *is_up);
        Page {
            call,
            first,
            views,
            next: groups.first().copied(),
            is_disk_full: self.procedures.is_disk_full,
            linked: linked.map(|(host, _)| host).collect(),
        }
    }

    fn view(&self, group: GroupId) -> View {
        let Some(slot) = self.slots.get(group) else {
            let store = self.twins.unopened.get(&group).map(|identity| StoreState {
                id: identity.member.store,
                cluster: identity.cluster,
                configured: EntryId::ZERO,
                is_running: false,
            });
            return View {
                store,
                ..View::default()
            };
        };
        let node = slot.replica.node();
        let status = node.status();
        let is_running = status.halted.is_none();
        let has_its_state = status.recovering.is_none() && status.restoring.is_none();
        let is_disk_full = status.disk == DiskHealth::Full || self.procedures.is_disk_full;
        let is_healthy =
            status.disk == DiskHealth::Healthy && !is_disk_full && node.is_machine_sound();
        View {
            store: Some(StoreState {
                id: status.identity.member.store,
                cluster: status.identity.cluster,
                configured: status.configured,
                is_running,
            }),
            configuration: status.configuration.clone(),
            versions: slot.replica.known_versions(),
            leader: status
                .leader
                .filter(|_| is_running)
                .map(|leader| leader.node),
            leading: (is_running && status.role == RoleKind::Leader).then(|| leading(node)),
            priority: node.options().priority,
            is_fit: is_running && has_its_state && is_healthy && !self.is_leaving(),
            is_machine_sound: node.is_machine_sound(),
            is_disk_full,
        }
    }
}

fn leading(node: &Node) -> Leading {
    let status = node.status();
    let configuration = status.configuration;
    let is_final = status.configured.index <= status.commit_index && !configuration.is_joint();
    // A leader that has removed itself hands over first. Its deletion would cost the group an election timeout.
    let stays = configuration.voters.contains(&status.identity.member);
    let members = match node.committed_in_own_term() {
        Some(_) if !is_final || !stays => Membership::Changing,
        Some(_) if status.change_to.is_some() => Membership::CatchingUp,
        Some(committed) => Membership::Settled(committed),
        None => Membership::Changing,
    };
    Leading {
        term: status.term,
        members,
        successors: node.successors().collect(),
    }
}
