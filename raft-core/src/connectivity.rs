//! The links of one host, as far as they concern its clients.

use alloc::vec::Vec;

use crate::primitives::NodeId;

/// Which other hosts a host reaches. Its clients choose their hosts by it.
///
/// Pass it from [`Groups::connectivity`](crate::groups::Groups::connectivity) to
/// [`Port::set_connectivity`](crate::remote::Port::set_connectivity). A link that is too new to be
/// judged counts as neither reached nor unreached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Connectivity {
    /// The number of hosts whose links are up.
    pub reached: usize,
    /// The listed hosts whose links are down.
    pub unreached: Vec<NodeId>,
    /// The listed hosts that may have a client port whose address has not arrived.
    pub unnamed: Vec<NodeId>,
}

impl Connectivity {
    /// Returns whether the host misses more hosts than it reaches, counting itself as reached.
    #[must_use]
    pub const fn is_cut_off(&self) -> bool {
        self.unreached.len() > self.reached.saturating_add(1)
    }
}
