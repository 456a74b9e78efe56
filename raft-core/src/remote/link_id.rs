//! The number by which a client or port and its driver name a connection.

use crate::collections::Id;

/// A connection of one client or port, which never uses the number again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

#[doc(hidden)]
impl Id for LinkId {
    fn number(self) -> u128 {
        self.0.into()
    }
}
