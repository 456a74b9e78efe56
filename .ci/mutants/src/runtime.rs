//! Selects a mutant. The environment is read when the first mutant is reached.
//!
//! `weave::runtime` appends `ID_MAX`.

extern crate std;

use core::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::io::Write as _;

const UNREAD: u32 = u32::MAX;
const RECORDING: u32 = u32::MAX - 1;

static CHOSEN: AtomicU32 = AtomicU32::new(UNREAD);
static REACHED: [AtomicBool; ID_MAX + 1] = [const { AtomicBool::new(false) }; ID_MAX + 1];

#[inline]
pub(crate) fn on(id: u32) -> bool {
    match CHOSEN.load(Relaxed) {
        UNREAD => first(id),
        RECORDING => record(id),
        chosen => chosen == id,
    }
}

#[cold]
fn first(id: u32) -> bool {
    let chosen = match std::env::var("MUTANT") {
        Ok(chosen) => chosen.parse().unwrap_or(RECORDING),
        Err(_) => 0,
    };
    CHOSEN.store(chosen, Relaxed);
    on(id)
}

#[cold]
fn record(id: u32) -> bool {
    if !REACHED[id as usize].swap(true, Relaxed)
        && let Ok(path) = std::env::var("MUTANT")
        && let Ok(mut file) = std::fs::OpenOptions::new().append(true).create(true).open(path)
    {
        let _ = file.write_all(&id.to_le_bytes());
    }
    false
}
