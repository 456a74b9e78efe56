//! All groups on one `Host` with default options.

use raft_core::{GroupId, NodeId};
use raft_threaded::{Host, HostOptions, LeadershipEvents};

use crate::Result;
use crate::node::load::Entrance;
use crate::node::machine::{Machine, State};
use crate::node::{Standing, System};
use crate::orders::{Counters, Plan, node_id, position};

/// The number of groups that a node orders to campaign at once. A host does not pace such orders.
const PORTION: usize = 128;

pub(super) struct OneHost {
    host: Host<Machine>,
    nodes: Vec<NodeId>,
    groups: usize,
}

impl OneHost {
    pub(super) fn start(plan: &Plan, node: usize, states: &'static [State]) -> Result<Self> {
        let nodes: Vec<NodeId> = (0..plan.nodes).map(node_id).collect();
        let addresses = plan.addresses.iter().map(ToString::to_string);
        let hosts = nodes.iter().copied().zip(addresses);
        let options = HostOptions::new(plan.folder(node), plan.addresses[node], hosts);
        let machine = |group: GroupId| states.get(position(group.0)).map(Machine);
        Ok(Self {
            host: Host::start(options, machine)?,
            nodes,
            groups: plan.groups,
        })
    }
}

impl System for OneHost {
    fn create(&self, groups: &[usize]) -> Result<()> {
        let with_nodes = |group: &usize| (group_id(*group), self.nodes.clone());
        for groups in groups.chunks(PORTION) {
            self.host.create_all(groups.iter().map(with_nodes))?;
            // Campaign before the others time out, so that few groups need a transfer.
            self.campaign(groups)?;
        }
        Ok(())
    }

    fn standings(&self) -> Result<Vec<Standing>> {
        let mut standings = vec![Standing::default(); self.groups];
        for status in self.host.groups() {
            standings[position(status.group.0)] = Standing {
                term: status.term.0,
                leader: status.leader.map(|node| position(node.0)),
            };
        }
        Ok(standings)
    }

    fn campaign(&self, groups: &[usize]) -> Result<()> {
        for groups in groups.chunks(PORTION) {
            let campaign = |group: &usize| {
                let client = self.host.client(group_id(*group))?;
                Ok(client.to_async().campaign())
            };
            let campaigns: Vec<_> = groups.iter().map(campaign).collect::<Result<_>>()?;
            for campaign in campaigns {
                // The caller repeats those that failed.
                let _ = campaign.wait();
            }
        }
        Ok(())
    }

    fn entrance(&self, group: usize) -> Result<Entrance> {
        Ok(Entrance::Ours(self.host.client(group_id(group))?))
    }

    fn leadership(&self, group: usize) -> Result<LeadershipEvents> {
        Ok(self.host.leadership(group_id(group))?)
    }

    fn counters(&self) -> Result<Counters> {
        let status = self.host.status().ok_or("the host has stopped")?;
        Ok(Counters {
            syncs: status.log_syncs,
            writes: status.log_writes,
            group_messages: status.group_messages,
        })
    }
}

fn group_id(group: usize) -> GroupId {
    GroupId(group as u64 + 1)
}
