//! A separate `Server` for each group, with its own threads, log and connections.

use raft_core::Span;
use raft_threaded::{LeadershipEvents, Server, ServerOptions, ServerStatus};

use crate::Result;
use crate::node::load::Entrance;
use crate::node::machine::{Machine, State};
use crate::node::{Standing, System};
use crate::orders::{Counters, Plan, position};

/// The size of segments if there are several groups. With the default, 192 servers would fill 12 GiB at their start.
const SMALL_SEGMENT_BYTES: u64 = 2 << 20;
/// The election timeout if there are several groups. With the default, so many threads and syncs cause elections.
const LONG_ELECTION_TIMEOUT: Span = Span::from_millis(2_000);

pub(super) struct Servers(Vec<Server<Machine>>);

impl Servers {
    pub(super) fn start(plan: &Plan, node: usize, states: &'static [State]) -> Result<Self> {
        let start = |(group, state)| {
            let (folder, address) = plan.server(node, group);
            let mut options = ServerOptions::new(folder, address);
            if plan.groups > 1 {
                options.log.segment_bytes = SMALL_SEGMENT_BYTES;
                options.node.election_timeout = LONG_ELECTION_TIMEOUT;
            }
            Ok(Server::start(options, Machine(state))?)
        };
        let servers: Result<_> = states.iter().enumerate().map(start).collect();
        servers.map(Self)
    }

    fn statuses(&self) -> Result<Vec<ServerStatus>> {
        let statuses: Option<_> = self.0.iter().map(Server::status).collect();
        Ok(statuses.ok_or("a server has stopped")?)
    }
}

impl System for Servers {
    fn create(&self, _: &[usize]) -> Result<()> {
        Ok(())
    }

    fn standings(&self) -> Result<Vec<Standing>> {
        let standing = |status: ServerStatus| Standing {
            term: status.term,
            leader: status.leader.map(position),
        };
        Ok(self.statuses()?.into_iter().map(standing).collect())
    }

    fn campaign(&self, groups: &[usize]) -> Result<()> {
        let campaign = |group: &usize| self.0[*group].client().to_async().campaign();
        for campaign in Vec::from_iter(groups.iter().map(campaign)) {
            // The caller repeats those that failed.
            let _ = campaign.wait();
        }
        Ok(())
    }

    fn entrance(&self, group: usize) -> Result<Entrance> {
        Ok(Entrance::Ours(self.0[group].client()))
    }

    fn leadership(&self, group: usize) -> Result<LeadershipEvents> {
        Ok(self.0[group].leadership())
    }

    fn counters(&self) -> Result<Counters> {
        let statuses = self.statuses()?;
        Ok(Counters {
            syncs: statuses.iter().map(|status| status.log_syncs).sum(),
            writes: statuses.iter().map(|status| status.log_writes).sum(),
            group_messages: 0,
        })
    }
}
