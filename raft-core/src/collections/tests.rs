//! Compares the collections with those of the standard library.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bincode::config::standard;
use bincode::serde::{decode_from_slice, encode_to_vec};

use super::{IdMap, VecMap, map_of, set_of, sort_by_key};
use crate::primitives::GroupId;

/// Everything that a value gives to a hasher.
#[derive(Debug, Default, PartialEq)]
struct Hashed(Vec<Vec<u8>>);

impl Hasher for Hashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0.push(bytes.to_vec());
    }

    fn finish(&self) -> u64 {
        0
    }
}

fn hashed(value: &impl Hash) -> Hashed {
    let mut hashed = Hashed::default();
    value.hash(&mut hashed);
    hashed
}

/// Returns one of few keys, which include the lowest and the highest.
fn key_of(number: u8) -> Option<GroupId> {
    match number % 32 {
        30 => None,
        31 => Some(GroupId(u64::MAX)),
        group => Some(GroupId(group.into())),
    }
}

/// Applies the steps to a map and to a `BTreeMap`, and returns both.
macro_rules! compared {
    ($map:ident, $steps:expr) => {{
        let mut map = $map::new();
        let mut oracle = BTreeMap::new();
        for (value, (kind, number)) in $steps.into_iter().enumerate() {
            let key = key_of(number);
            match kind % 64 {
                2 => {
                    map.clear();
                    oracle.clear();
                }
                3..5 => {
                    let mut visited = Vec::new();
                    map.retain(|key, value: &mut usize| {
                        visited.push(*key);
                        *value % 5 == 1
                    });
                    assert!(visited.iter().eq(oracle.keys()));
                    oracle.retain(|_, value: &mut usize| *value % 5 == 1);
                }
                5..9 => assert_eq!(map.pop_first(), oracle.pop_first()),
                9..24 => assert_eq!(map.remove(&key), oracle.remove(&key)),
                24..36 => {
                    *map.get_or_default(key) += 1;
                    *oracle.entry(key).or_default() += 1;
                }
                _ => assert_eq!(map.insert(key, value), oracle.insert(key, value)),
            }
            assert_eq!(map.get(&key), oracle.get(&key));
            assert_eq!(map.get_mut(&key), oracle.get_mut(&key));
            assert_eq!(map.contains_key(&key), oracle.contains_key(&key));
            assert_eq!(map.len(), oracle.len());
            assert_eq!(map.is_empty(), oracle.is_empty());
            assert!(map.iter().eq(&oracle));
        }
        assert!(map.keys().eq(oracle.keys()));
        assert!(map.values().eq(oracle.values()));
        assert!(map.values_mut().eq(oracle.values_mut()));
        assert_eq!(format!("{map:?}"), format!("{oracle:?}"));
        (map, oracle)
    }};
}

properties! {
    fn a_vec_map_behaves_like_a_btree_map(steps: Vec<(u8, u8)>) -> bool {
        let (mut map, mut oracle) = compared!(VecMap, steps);
        assert!(map.iter_mut().eq(&mut oracle));
        assert_eq!(map.pop_last(), oracle.pop_last());
        assert_eq!(hashed(&map), hashed(&oracle));
        let bytes = encode_to_vec(&map, standard()).unwrap();
        assert_eq!(bytes, encode_to_vec(&oracle, standard()).unwrap());
        map.into_iter().eq(oracle)
    }

    fn an_id_map_behaves_like_a_btree_map(steps: Vec<(u8, u8)>, first: u8) -> bool {
        let (mut map, mut oracle) = compared!(IdMap, steps);
        let first = key_of(first);
        assert!(map.keys_from(first).eq(oracle.range(first..).map(|(key, _)| *key)));
        let mut other = IdMap::from_iter([(first, 1), (first, 2)]);
        map.append(&mut other);
        oracle.insert(first, 2);
        assert!(other.is_empty());
        map.into_iter().eq(oracle)
    }

    fn extending_an_id_map_replaces_values(old: Vec<(usize, u8)>, new: Vec<(usize, u8)>) -> bool {
        let mut map = IdMap::from_iter(old.clone());
        let mut oracle = BTreeMap::from_iter(old);
        map.extend(new.clone());
        oracle.extend(new);
        map.into_iter().eq(oracle)
    }

    fn unsorted_and_repeated_keys_give_the_same_maps(entries: Vec<(u8, u8)>) -> bool {
        let oracle = BTreeMap::from_iter(entries.clone());
        let bytes = encode_to_vec(&entries, standard()).unwrap();
        let (decoded, _): (VecMap<u8, u8>, _) = decode_from_slice(&bytes, standard()).unwrap();
        assert!(decoded.iter().eq(&oracle));
        assert_eq!(VecMap::from_iter(entries.clone()), decoded);
        assert_eq!(set_of(&entries), BTreeSet::from_iter(&entries));
        map_of(entries) == oracle
    }

    fn sorting_is_stable(items: Vec<u8>) -> bool {
        let mut sorted = items.clone();
        sort_by_key(&mut sorted, |item| item % 16);
        let mut expected = items;
        expected.sort_by_key(|item| item % 16);
        sorted == expected
    }
}
