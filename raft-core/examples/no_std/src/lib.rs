//! A node on a microcontroller without an operating system, with a radio and flash memory.
//!
//! Build it in this folder: `rustup target add thumbv7em-none-eabihf`, then `cargo build --release --target
//! thumbv7em-none-eabihf`. The firmware gives memory to the allocator and calls [`run`].

#![no_std]

extern crate alloc;

use alloc::boxed::Box;
use alloc::vec::Vec;

use raft_core::{
    Action, Bytes, Event, HaltReason, Input, LogReadOutcome, Node, NodeId, Options, Outcome,
    Payload, Persist, ReadLog, RequestId, Restored, Time, codec,
};
use talc::TalcLock;
use talc::source::Manual;

/// The allocator. It has no memory until the firmware adds some with `ALLOCATOR.lock().claim(…)`.
#[global_allocator]
pub static ALLOCATOR: TalcLock<spin::Mutex<()>, Manual> = TalcLock::new(Manual);

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

/// Result of waiting for an event.
pub enum News {
    /// A received frame.
    Frame(Bytes),
    /// A command to replicate. [`Board::told`] returns its outcome under the same request ID.
    Command(RequestId, Bytes),
    /// Nothing arrived before the deadline.
    Nothing,
}

/// Hardware of the board.
pub trait Board {
    /// Returns the time of a monotonic clock, in the unit of the times in `Options`.
    fn now(&self) -> Time;
    /// Waits for an event, at most until this time.
    fn wait(&mut self, until: Time) -> News;
    /// Sends a frame. Frames may get lost.
    fn send(&mut self, to: NodeId, frame: &[u8]);
    /// Writes to flash memory. All data must be durable when this returns, even if the power fails afterwards.
    fn write(&mut self, persist: &Persist);
    /// Reads back entries that were evicted from memory. `Options::tail_bytes_max` limits what stays in memory.
    fn read(&mut self, read: &ReadLog) -> LogReadOutcome;
    /// Applies a committed command. Every board applies the same commands in the same order.
    fn apply(&mut self, command: &[u8]);
    /// Reports the outcome of a command that was proposed on this board.
    fn told(&mut self, request: RequestId, outcome: &Outcome);
}

/// Runs the node until it halts; returns the reason. Take `seed` from the board's random number generator at each start.
pub fn run(board: &mut impl Board, restored: Restored, options: Options, seed: u128) -> HaltReason {
    let node = Node::new(board.now(), options, restored, seed);
    let mut node = node.expect("the flash memory holds a consistent state");
    let mut actions = Vec::new();
    loop {
        let until = node.next_deadline().unwrap_or_default();
        let news = if until <= board.now() {
            // Handle a due deadline first, even if more frames are waiting.
            News::Nothing
        } else {
            board.wait(until)
        };
        let input = match news {
            News::Frame(frame) => match codec::decode_envelope(&frame) {
                Ok(envelope) => Input::Receive(Box::new(envelope)),
                Err(_) => continue,
            },
            News::Command(request, command) => Input::Propose { request, command },
            News::Nothing => Input::Tick,
        };
        let at = board.now();
        node.handle(Event { at, input });
        loop {
            node.drain(&mut actions);
            if actions.is_empty() {
                break;
            }
            for action in actions.drain(..) {
                if let Action::Halt(reason) = action {
                    return reason;
                }
                if let Some(input) = carry_out(board, action) {
                    // Writing took time, so read the clock again.
                    let at = board.now();
                    node.handle(Event { at, input });
                }
            }
        }
    }
}

/// Carries out an action; returns the input that reports its completion.
fn carry_out(board: &mut impl Board, action: Action) -> Option<Input> {
    match action {
        Action::Send(envelope) => {
            let mut frame = Vec::new();
            codec::encode_control(&envelope, &mut frame);
            codec::encode_bulk(&envelope.body, &mut frame);
            board.send(envelope.to.node, &frame);
            None
        }
        Action::Persist(persist) => {
            board.write(&persist);
            let (store, boot, id) = (persist.store, persist.boot, persist.id);
            Some(Input::Persisted { store, boot, id })
        }
        Action::Apply { entries } => {
            for entry in entries.iter() {
                if let Payload::Command(command) = &entry.payload {
                    board.apply(command);
                }
            }
            let index = entries[entries.len() - 1].id.index;
            Some(Input::Applied { index })
        }
        Action::ReadLog(read) => {
            let outcome = board.read(&read);
            let ticket = read.ticket;
            Some(Input::LogRead { ticket, outcome })
        }
        Action::Resolve { request, outcome } => {
            board.told(request, &outcome);
            None
        }
        // Snapshots are left out, so the log of this board grows without limit.
        _ => None,
    }
}
