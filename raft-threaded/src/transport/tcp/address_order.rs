//! The possible addresses of a peer, which are tried in turn.
//!
//! Invariant: an address where the peer has answered is kept until it answers at another one, even if the
//! configuration changes or something else accepts connections there. A configured address may be wrong, and only a
//! reply confirms it.

/// Maximum number of kept addresses, in addition to those from the configuration and the peer itself.
const KEPT_MAX: usize = 3;

/// The possible addresses of a peer.
#[derive(Debug)]
pub(super) struct AddressOrder {
    /// The addresses in the order of attempts, which starts again after the last one. Never empty.
    turn: Vec<String>,
    /// The index of the current address.
    at: usize,
    /// The number of addresses from the configuration and the peer itself. They come first in `turn`, before the former
    /// ones.
    given: usize,
    /// The address where the peer answered, followed by those with stable connections since. Any process may have
    /// accepted these, so the oldest of them is dropped first.
    kept: Vec<String>,
}

impl AddressOrder {
    pub(super) fn new(endpoint: String) -> Self {
        Self {
            turn: vec![endpoint],
            at: 0,
            given: 1,
            kept: Vec::new(),
        }
    }

    /// Returns the current address.
    pub(super) fn now(&self) -> &str {
        &self.turn[self.at]
    }

    /// Returns all addresses.
    pub(super) fn all(&self) -> &[String] {
        &self.turn
    }

    /// Moves on to the next address.
    pub(super) fn next(&mut self) {
        self.at = (self.at + 1) % self.turn.len();
    }

    /// Returns whether the current address is a former one, which is only tried because others failed.
    pub(super) const fn is_former(&self) -> bool {
        self.at >= self.given
    }

    /// Returns whether former addresses are tried only because the peer has not answered at the current one.
    pub(super) const fn is_unproved(&self) -> bool {
        !self.is_former() && self.turn.len() > self.given
    }

    /// Records that the peer has answered at the current address.
    pub(super) fn answered(&mut self) {
        if self.kept.len() != 1 || self.kept[0] != self.now() {
            self.kept = vec![self.now().to_string()];
        }
        if self.is_unproved() {
            self.turn.truncate(self.given);
        }
    }

    /// Records that a connection to the current address was stable.
    pub(super) fn lasted(&mut self) {
        if self.kept.iter().any(|kept| kept == self.now()) {
            return;
        }
        if self.kept.len() == KEPT_MAX {
            self.kept.remove(1);
        }
        self.kept.push(self.now().to_string());
    }

    /// Records that the current address accepted a connection. This counts only if no better address is known.
    pub(super) fn taken(&mut self) {
        if self.kept.is_empty() {
            self.lasted();
        }
    }

    /// Sets the addresses that others gave for the peer, the most likely first, and adds the kept ones. Returns false
    /// if the current address is no longer among them; the first one is then tried next.
    pub(super) fn set(&mut self, first: &str, second: Option<&str>) -> bool {
        let now = self.now().to_string();
        let mut turn = vec![first.to_string()];
        turn.extend(second.filter(|second| *second != first).map(str::to_string));
        self.given = turn.len();
        for endpoint in &self.kept {
            if !turn.contains(endpoint) {
                turn.push(endpoint.clone());
            }
        }
        let kept = turn.iter().position(|endpoint| *endpoint == now);
        self.turn = turn;
        self.at = kept.unwrap_or(0);
        kept.is_some()
    }

    /// Starts again with the most likely address.
    pub(super) fn restart(&mut self) {
        self.at = 0;
    }

    /// Returns all addresses, the current one first.
    #[cfg(test)]
    pub(super) fn in_turn(&self) -> Vec<&str> {
        let (before, rest) = self.turn.split_at(self.at);
        rest.iter().chain(before).map(String::as_str).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts again at a new address, as after a change of the configuration.
    fn move_to(endpoints: &mut AddressOrder, address: &str) {
        endpoints.set(address, None);
        endpoints.restart();
    }

    #[test]
    fn addresses_take_turns_without_duplicates() {
        let mut endpoints = AddressOrder::new("a".to_string());
        assert!(endpoints.set("a", Some("b")));
        assert_eq!(endpoints.in_turn(), ["a", "b"]);
        endpoints.next();
        let is_kept = endpoints.set("a", Some("b"));
        assert!(is_kept, "a connection to either is kept");
        assert_eq!(endpoints.in_turn(), ["b", "a"]);
        endpoints.next();
        assert!(endpoints.set("a", Some("a")));
        assert_eq!(endpoints.in_turn(), ["a"]);
        assert!(!endpoints.set("c", None));
        assert_eq!(endpoints.in_turn(), ["c"]);
    }

    #[test]
    fn an_address_that_accepted_a_connection_is_kept() {
        let mut endpoints = AddressOrder::new("a".to_string());
        endpoints.taken();
        endpoints.set("wrong", Some("wrong"));
        endpoints.restart();
        assert_eq!(endpoints.in_turn(), ["wrong", "a"]);
        endpoints.taken();
        endpoints.set("b", None);
        // Any process may have accepted it.
        assert_eq!(endpoints.in_turn(), ["b", "a"]);
    }

    #[test]
    fn an_address_that_answered_is_kept_until_another_answers() {
        let mut endpoints = AddressOrder::new("a".to_string());
        endpoints.answered();
        move_to(&mut endpoints, "silent");
        endpoints.lasted();
        move_to(&mut endpoints, "b");
        assert_eq!(endpoints.in_turn(), ["b", "a", "silent"]);
        assert!(endpoints.is_unproved());
        endpoints.answered();
        assert!(!endpoints.is_unproved());
        assert_eq!(endpoints.in_turn(), ["b"]);
        move_to(&mut endpoints, "c");
        assert_eq!(endpoints.in_turn(), ["c", "b"]);
    }

    #[test]
    fn the_number_of_kept_addresses_is_bounded() {
        let mut endpoints = AddressOrder::new("a".to_string());
        endpoints.answered();
        for silent in ["b", "c", "d", "e"] {
            move_to(&mut endpoints, silent);
            endpoints.lasted();
        }
        move_to(&mut endpoints, "f");
        assert_eq!(endpoints.in_turn(), ["f", "a", "d", "e"]);
    }
}
