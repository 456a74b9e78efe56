//! Fuzzes one node with arbitrary messages, a slow disk and a slow state machine.
//!
//! The driver keeps the contract of `raft_core`: it completes actions in order. Peers are not bound by any rule: they
//! send messages with any content, as answers or unasked.

mod driver;
mod words;

use arbitrary::Unstructured;

use self::driver::Driver;

/// Checks that no event makes a node panic or return too many actions, and that each request gets exactly one outcome.
///
/// The input drives two nodes: one with leases, and one that also gets the inputs of a host with many groups.
pub fn node_step(bytes: &[u8]) {
    for is_hosted in [false, true] {
        let mut choices = Unstructured::new(bytes);
        let mut driver = Driver::new(is_hosted);
        while !choices.is_empty() && driver.happen(&mut choices).is_ok() {}
        driver.end();
    }
}
