//! The invariants that the simulator checks, with their codes, and violations of them.

use std::fmt;

use raft_core::NodeId;

/// Defines the invariants. Each has a code, which reports show, and a name, which programs use.
macro_rules! rules {
    ($($(#[$doc:meta])* $code:ident $name:ident)*; $($(#[$more:meta])* $group:ident $alias:ident)*) => {
        /// An invariant that the simulator checks.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Invariant {
            $($(#[$doc])* $code,)*
            /// An invariant of the user's own state machine.
            Own,
            $($(#[$more])* $group,)*
        }

        impl Invariant {
            /// All invariants of a single group.
            pub const ALL: [Self; 32] = [$(Self::$code,)* Self::Own];

            $(
                $(#[$doc])*
                #[expect(non_upper_case_globals, reason = "it names a variant")]
                pub const $name: Self = Self::$code;
            )*

            $(
                $(#[$more])*
                #[expect(non_upper_case_globals, reason = "it names a variant")]
                pub const $alias: Self = Self::$group;
            )*

            /// Returns the code that reports show.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$code => stringify!($code),)*
                    Self::Own => "own",
                    $(Self::$group => stringify!($group),)*
                }
            }
        }
    };
}

rules! {
    /// One leader per term (§5.2).
    I1 OneLeaderPerTerm
    /// One vote per member and term, across restarts.
    I2 OneVotePerTerm
    /// Terms never decrease, across restarts.
    I3 TermsNeverFall
    /// Log matching (§5.3): if two logs have an entry with the same index and term, they are identical up to it.
    I4 LogMatching
    /// A leader only appends to its log (§5.3).
    I5 LeaderAppendOnly
    /// Leader completeness (§5.4): a leader's log contains all committed entries.
    I6 LeaderCompleteness
    /// State machine safety (§5.4.3): each node applies the entry that was committed at an index.
    I7 StateMachineSafety
    /// The commit index never decreases, and committed entries are never truncated.
    I8 CommittedStays
    /// Entries that a leader reports as committed are durable on a quorum, and the last of them is of the leader's
    /// own term (§5.4.2).
    I9 QuorumCommits
    /// The latest configuration in the log is in effect, at most one is uncommitted, and every majority of a
    /// configuration overlaps every majority of the next one.
    I10 MajoritiesMeet
    /// Nodes send no vote and no acknowledgement before the state behind it is durable.
    I11 DurablePromises
    /// Acknowledged commands are committed, and stay committed.
    I12 AcknowledgedStays
    /// Entries that a leader counts for a follower are durable on that follower.
    I13 CountedIsDurable
    /// A snapshot matches the log: its last entry is committed, its configuration is the latest one at that entry,
    /// its content is the state at that entry, and restoring it gives the same state.
    I14 SnapshotsMatchLog
    /// Linearizability: every operation takes effect at one instant between its call and its reply. The position of a
    /// query is that instant.
    I15 Linearizability
    /// A request takes effect at most once.
    I16 AtMostOnce
    /// A request that was refused never takes effect.
    I17 RefusedHasNoEffect
    /// A lease read returns all entries that were committed when it was requested. While clocks stay within their
    /// error bound, no newer leader has committed entries that the read misses, and none exists while an earlier one
    /// has a token (`Leadership::token`).
    I18 LeaseReads
    /// Equal logs lead to equal states, as far as replies show: all state machines give the same reply to a command,
    /// and each query gets the model's answer as of the same entry. Subscribers get the events of the committed log, in
    /// order and without gaps or repetitions.
    I19 EqualLogsEqualStates
    /// No node panics.
    I20 NothingPanics
    /// Queues and memory are bounded.
    I21 BoundedMemory
    /// A new cluster enables its versions before it commits anything else than its first members.
    I22 BeginsWithVersions
    /// A healed cluster elects a leader.
    V1 ElectsLeader
    /// A healed cluster commits proposals, and its logs converge.
    V2 CommitsProposals
    /// Every request gets an outcome in time.
    V3 OutcomesInTime
    /// Terms increase only with a cause, and changes of leader die down if the cause stays the same.
    V4 NoNeedlessTerms
    /// A leader commits and keeps its role if a majority of nodes is fully linked in both directions, regardless of
    /// the other links. The same holds if one node is linked with a majority whose logs are not longer than its own.
    V5 LinkedMajorityGoesOn
    /// Membership changes complete, and joint phases end. Voters change only if the promoted ones, and a majority of the new
    /// ones, have answered recently.
    V6 MembershipChanges
    /// A slow follower catches up. So does a subscriber, unless every node has a cause to refuse it.
    V7 FollowersCatchUp
    /// Recovery returns a prefix of the written records that includes everything up to the last sync.
    D1 RecoversWhatWasSynced
    /// Damage is reported: damaged records are neither dropped silently nor accepted.
    D2 DamageIsReported;
    /// On a host with many groups, nothing that is meant for one replica reaches another.
    G1 ReplicasStayApart
    /// A deleted store never returns, and only a request creates one.
    G2 DeletedStaysDeleted
    /// A host keeps its budgets, and an idle replica has no entries in memory.
    G3 BudgetsHold
    /// Without requests, linked majorities get a leader, other leaders step down, and followers catch up.
    G4 IdleGroupsWake
    /// Settled groups become silent, even while a host is down.
    G5 SettledGroupsAreSilent
    /// One stuck replica stops no other.
    G6 StuckReplicaIsAlone
    /// A procedure deletes no voter, never weakens a group on the way, and reports only what is true.
    G7 ProceduresKeepTheirWord
    /// On full disks, nodes start, elect a leader and answer queries, and hosts delete replicas. Commands go on once there is space.
    D3 FullDisksHaveAWayOut
    /// A remote client's results are true: an acknowledged command was applied once, and a failed one never.
    C1 ResultsAreTrue
    /// The log has the bytes that a remote client has sent.
    C2 LogHasClientBytes
    /// No query executes on two nodes at once while its client can reach both.
    C3 QueryRunsOnOneNode
    /// A backup has all writes that were acknowledged before it began.
    C4 BackupsAreComplete
    /// A port exceeds its memory by at most one reply for each connection, besides the replies to commands.
    C5 PortKeepsBudget
    /// Each call of a remote client makes progress, or ends with a true error.
    C6 CallsProgress
    /// A remote client uses one cluster for each group, unless it follows a recovery.
    C7 ClientKeepsCluster
    /// A state machine's own store has the state of the entry that it names, after any power failure.
    M1 StoreMatchesLog
    /// The old and the new program behave alike, until the members agree on the new version.
    M2 ProgramsAgree
    /// No two starts of a node forward proposals in the same session, even if its disk was rolled back. Otherwise the
    /// leader's reply to one proposal would acknowledge another.
    R1 StartsStayApart
    /// Nodes with a list of peers never form a second cluster.
    F1 OneCluster
    /// Each first voter of a cluster was given the list of these voters.
    F2 AgreedList
    /// No voter is replaced automatically while its disk exists, or unless the list allows it.
    F3 OnlyLostDisks
    /// A node that was detached never becomes a member again by itself.
    F4 DetachedStays
    /// When all nodes are ready, all voters have their disks, so that one node may go.
    F5 ReadyIsSafe
    /// An imported cluster acknowledges no write before a majority of its list are voters.
    F6 WritesWait
    /// After the faults, all listed nodes are voters at their listed addresses, unless one was detached.
    F7 FormationCompletes
}

impl Invariant {
    /// Whether a mistake in a state machine can break it.
    pub(crate) const fn concerns_machine(self) -> bool {
        matches!(
            self,
            Self::Own
                | Self::SnapshotsMatchLog
                | Self::Linearizability
                | Self::EqualLogsEqualStates
                | Self::NothingPanics
                | Self::StoreMatchesLog
                | Self::ProgramsAgree
        )
    }

    /// Whether it is a liveness property (something must happen) rather than a safety property.
    #[must_use]
    pub const fn is_liveness(self) -> bool {
        matches!(
            self,
            Self::ElectsLeader
                | Self::CommitsProposals
                | Self::OutcomesInTime
                | Self::NoNeedlessTerms
                | Self::LinkedMajorityGoesOn
                | Self::MembershipChanges
                | Self::FollowersCatchUp
                | Self::IdleGroupsWake
                | Self::SettledGroupsAreSilent
                | Self::StuckReplicaIsAlone
                | Self::FullDisksHaveAWayOut
                | Self::CallsProgress
                | Self::FormationCompletes
        )
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

/// The advice for a state machine that is not deterministic.
pub(crate) const OUTSIDE_THE_LOG: &str = "depends on something outside the log, such as a clock, random numbers or the order of a hash map";

/// The first words of a violation that a query has caused.
pub(super) const QUERY_CHANGES_STATE: &str = "a query changes the state";

/// Separates the parts of a violation's text. It is not the ASCII bar, which is common in users' values.
pub(crate) const PART: &str = " \u{2502} ";

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The broken invariant.
    pub invariant: Invariant,
    /// The node that broke it, if it was a single one.
    pub node: Option<NodeId>,
    /// A description of the event, as a sentence.
    pub text: String,
}

impl Violation {
    pub(crate) const fn new(invariant: Invariant, node: Option<NodeId>, text: String) -> Self {
        Self {
            invariant,
            node,
            text,
        }
    }

    /// Whether its run may end differently when it is repeated.
    pub(crate) fn is_unrepeatable(&self) -> bool {
        self.text.contains(OUTSIDE_THE_LOG)
    }

    /// Returns what two runs with the same ending have in common. Their texts may show hash maps.
    pub(crate) fn kind(&self) -> (Invariant, bool) {
        (self.invariant, self.is_unrepeatable())
    }

    /// Says first that its run has ended differently when it was repeated.
    pub(crate) fn unrepeatable(mut self) -> Self {
        if !self.is_unrepeatable() {
            let cause =
                "the run has another result when repeated, so the state machine or the workload";
            // By chance, only the machine without queries may differ.
            let finding = self
                .text
                .replace(QUERY_CHANGES_STATE, "the state machines diverge");
            self.text = format!("{cause} {OUTSIDE_THE_LOG}{PART}{finding}");
        }
        self
    }

    /// Returns the violation of another run, if it shows the same failure.
    pub(crate) fn again(&self, other: Option<Self>) -> Option<Self> {
        let other = other?;
        if !self.is_unrepeatable() {
            return (self.invariant == other.invariant).then_some(other);
        }
        // By chance, only a restored machine may differ. That would blame the image.
        (other.invariant != Invariant::SnapshotsMatchLog).then(|| other.unrepeatable())
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.invariant)?;
        if let Some(node) = self.node {
            write!(f, "node {node}: ")?;
        }
        f.write_str(&self.text)
    }
}
