//! The facts from which a leader and its extensions decide: its log, its peers and their
//! majorities.
//!
//! Invariant: a view changes nothing.

use serde::{Deserialize, Serialize};

use super::by_member::ByMember;
use super::lease_promise::Rounds;
use super::progress::Progress;
use super::vote_wait::Stretch;
use crate::event::LinkState;
use crate::log::raft_log::RaftLog;
use crate::membership::configuration::Configuration;
use crate::options::Options;
use crate::primitives::{Index, Member, Span, Term, Time};
use crate::quorum::Tally;

/// The commit indexes at the last two regular heartbeats.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct HeartbeatCommits {
    pub(crate) previous: Index,
    pub(crate) latest: Index,
}

/// A leader's log and peers at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderView<'a> {
    pub(crate) me: Member,
    pub(crate) term: Term,
    pub(crate) now: Time,
    pub(crate) options: &'a Options,
    pub(crate) log: &'a RaftLog,
    pub(crate) peers: &'a ByMember<Progress>,
    /// The first entry of this leadership.
    pub(crate) noop: Index,
    pub(crate) elected: Time,
    pub(crate) contact_stretch: Stretch,
    pub(crate) rounds: &'a Rounds,
    pub(crate) heartbeat_commits: HeartbeatCommits,
}

impl<'a> LeaderView<'a> {
    /// Returns the progress of another member.
    pub(crate) fn peer(&self, member: Member) -> Option<&'a Progress> {
        self.peers.get(member)
    }

    /// Returns whether the leader's first entry is committed. Only then does it know which earlier
    /// entries are (S26, S37).
    pub(crate) fn knows_commit_index(&self) -> bool {
        self.log.commit_index >= self.noop
    }

    /// Returns whether a message of the peer arrived within the last election timeout.
    pub(crate) fn has_answered(&self, peer: &Progress) -> bool {
        peer.boot.is_some() && self.now < peer.last_contact + self.options.election_timeout
    }

    /// Returns whether the peer has answered recently, or its claim is in force.
    pub(crate) fn is_live(&self, peer: &Progress) -> bool {
        self.has_answered(peer) || peer.link == LinkState::Claimed
    }

    /// Returns the highest value that a majority of every set of voters has reached. `own` is the
    /// value of the leader.
    #[inline(always)]
    pub(crate) fn of_majority<T: Copy + Ord + Default>(
        &self,
        own: T,
        of: impl Fn(&Progress) -> T,
    ) -> Option<T> {
        self.log.configuration().reached(|member| {
            if member == self.me {
                own
            } else {
                self.peers.get(member).map_or(T::default(), &of)
            }
        })
    }

    /// Returns whether the leader and the peers that meet a condition are a majority of every set
    /// of voters.
    pub(crate) fn is_majority_with_leader(&self, condition: impl Fn(&Progress) -> bool) -> bool {
        let counts = |member| self.peer(member).map_or(member == self.me, &condition);
        is_majority(self.log.configuration(), counts)
    }

    /// Returns whether the peers that meet a condition are such a majority without the leader.
    pub(crate) fn is_majority_of_peers(&self, condition: impl Fn(&Progress) -> bool) -> bool {
        let counts = |member| self.peer(member).is_some_and(&condition);
        is_majority(self.log.configuration(), counts)
    }

    /// Returns how long the leader waits for an answer: an election timeout, or longer while a
    /// majority answers late.
    pub(crate) fn contact_timeout(&self) -> Span {
        self.contact_stretch.of(self.options.election_timeout)
    }

    /// Returns whether a majority has answered a round that began within the last election timeout.
    pub(crate) fn has_prompt_majority(&self) -> bool {
        let is_recent = |begun| self.now <= begun + self.options.election_timeout;
        self.is_majority_with_leader(|peer| peer.confirmed.is_some_and(is_recent))
    }

    /// Returns whether the leader received messages from less than a majority within the last
    /// contact timeout. Another node may lead by then (dissertation §6.2).
    ///
    /// Other implementations call this rule CheckQuorum.
    pub(crate) fn has_lost_majority(&self) -> bool {
        let heard = self.of_majority(self.now, |peer| peer.contact(self.now));
        heard.is_none_or(|heard| heard + self.contact_timeout() < self.now)
    }
}

/// Returns whether the members that meet a condition are a majority of every set of voters.
pub(crate) fn is_majority(configuration: &Configuration, counts: impl Fn(Member) -> bool) -> bool {
    configuration.tally(|member| Some(counts(member))) == Tally::Won
}
