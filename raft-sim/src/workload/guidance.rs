//! How situations guide a fuzzer: they count as new code, and a mutator continues the inputs that reach them.
//!
//! Invariant: no run reads what this module remembers, so an input alone determines its run.

use std::cell::RefCell;
use std::hint::black_box;

use raft_core::collections::VecMap;

use crate::draw::Draw;

/// The inputs that are kept for a situation. The shortest may end within a request, which further bytes would change.
const INPUTS_MAX: usize = 4;
/// A situation gets half of all mutations until it has had this many.
const EAGER_MUTATIONS: u64 = 10_000;
/// The bytes that a mutation appends or removes: enough for a few requests.
const CHANGED_BYTES_MAX: usize = 24;

thread_local! {
    /// The fuzzer's input that is running.
    static INPUT: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
    static SITUATIONS: RefCell<VecMap<&'static str, Reached>> = const { RefCell::new(VecMap::new()) };
}

#[derive(Default)]
struct Reached {
    /// The latest input of each of the shortest lengths.
    inputs: VecMap<usize, Vec<u8>>,
    mutations: u64,
}

/// A custom mutator for a fuzzer: it shortens or continues an input with which this thread has reached a
/// [situation](crate::Workload::sometimes). New situations come first.
///
/// It writes the new input to the start of `buffer`, and returns its length. For some seeds, and while no situation has been reached, it
/// returns `None` and changes nothing: call the fuzzer's own mutator then.
/// `docs/fuzzing.md` has a whole target.
pub fn mutate_input(buffer: &mut [u8], seed: u32) -> Option<usize> {
    let mut draw = Draw::new(seed.into(), 0);
    let mut input = SITUATIONS.with_borrow_mut(|situations| {
        let reached = situations
            .values_mut()
            .min_by_key(|reached| reached.mutations)?;
        if !draw.percent(if reached.mutations < EAGER_MUTATIONS {
            50
        } else {
            10
        }) {
            return None;
        }
        reached.mutations += 1;
        reached
            .inputs
            .values()
            .nth(below(&mut draw, reached.inputs.len()))
            .cloned()
    })?;
    let at = below(&mut draw, input.len());
    let count = 1 + below(&mut draw, CHANGED_BYTES_MAX);
    match draw.below(8) {
        0 => input.truncate(at),
        1 => drop(input.drain(at..input.len().min(at + count))),
        _ => input.extend((0..count).map(|_| draw.number().to_le_bytes()[0])),
    }
    input.truncate(buffer.len());
    // libFuzzer takes the length 0 for a failed mutation.
    if input.is_empty() {
        return None;
    }
    buffer[..input.len()].copy_from_slice(&input);
    Some(input.len())
}

fn below(draw: &mut Draw, bound: usize) -> usize {
    usize::try_from(draw.below(bound as u64)).expect("the number is below a length")
}

/// Credits the situations that `run` reaches to a fuzzer's input.
pub(crate) fn running<T>(input: &[u8], run: impl FnOnce() -> T) -> T {
    INPUT.set(Some(input.to_vec()));
    let result = run();
    INPUT.set(None);
    result
}

/// Tells the fuzzer, if there is one, that its input has reached a situation.
pub(crate) fn guide(name: &'static str) {
    execute_marks(name);
    let Some(input) = INPUT.with_borrow(Clone::clone) else {
        return;
    };
    SITUATIONS.with_borrow_mut(|situations| {
        let inputs = &mut situations.get_or_default(name).inputs;
        inputs.insert(input.len(), input);
        if inputs.len() > INPUTS_MAX {
            inputs.pop_last();
        }
    });
}

/// Executes code that belongs to a situation. A fuzzer keeps the inputs that execute new code.
///
/// Each name has three of 256 functions, so that it rarely shares all with other names.
fn execute_marks(name: &str) {
    #[inline(never)]
    fn mark<const ROW: u8, const COLUMN: u8>() {
        black_box([ROW, COLUMN]);
    }
    macro_rules! marks {
        ($($row:literal)*) => { [$(marks!($row: 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15)),*] };
        ($row:literal: $($column:literal)*) => { [$(mark::<$row, $column>),*] };
    }
    const MARKS: [[fn(); 16]; 16] = marks!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
    // FNV-1a, with a last round that spreads the last byte.
    let hash = name
        .bytes()
        .chain([0; 4])
        .fold(0x811c_9dc5_u32, |hash, byte| {
            (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
    for byte in &hash.to_le_bytes()[1..] {
        MARKS.as_flattened()[usize::from(*byte)]();
    }
}
