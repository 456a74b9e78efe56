//! The built-in state machine: registers named by a letter.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use raft_core::replica::{Applied, Command, CommandError, Outbox, Serde, StateMachine};
use raft_core::{Bytes, EntryId, Span};

use super::{Request, Workload};
use crate::draw::Draw;

/// Number of registers: a to z.
const REGISTERS: usize = 26;

/// Numbers with the names `a` to `z`, initially empty.
///
/// A command emits the new value under the name of its register, unless a comparison fails. An addition first emits the
/// summand, under a key like `a+`. Time and agreements emit events under `time` and `version`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Registers(Contents);

/// The values, and an outbox that exists once it was asked for. It is no part of the state.
#[derive(Clone, Debug, Default, Eq)]
struct Contents {
    values: [Option<u64>; REGISTERS],
    outbox: Option<Outbox>,
}

impl Contents {
    fn emit(&mut self, key: &[u8], value: u64) {
        if let Some(outbox) = &mut self.outbox {
            outbox.emit(key, &Serde(value));
        }
    }
}

impl PartialEq for Contents {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

impl Hash for Contents {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.values.hash(hasher);
    }
}

/// A change of a register: `a=5`, `a+=5`, or `a:3>5` for compare-and-swap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RegisterCommand {
    register: u8,
    change: Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Set(u64),
    Add(u64),
    /// Sets the second value if the register holds the first.
    Swap(u64, u64),
}

/// A read of a register: `a`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RegisterQuery(u8);

impl RegisterCommand {
    /// Sets a register to a value.
    pub(crate) const fn set(register: u8, value: u64) -> Self {
        let change = Change::Set(value);
        Self { register, change }
    }
}

impl RegisterQuery {
    pub(crate) const fn of(register: u8) -> Self {
        Self(register)
    }
}

fn place(register: u8) -> usize {
    usize::from(register) % REGISTERS
}

impl StateMachine for Registers {
    type Command = RegisterCommand;
    type Query = RegisterQuery;
    /// The value of the register; for a command, the value before it.
    type Reply = Option<u64>;

    fn apply(&mut self, entry: Applied<RegisterCommand>) -> Option<u64> {
        let RegisterCommand { register, change } = entry.command;
        let before = self.0.values[place(register)];
        let name = letter(register) as u8;
        let value = match change {
            Change::Set(value) => value,
            Change::Add(value) => {
                self.0.emit(&[name, b'+'], value);
                before.unwrap_or(0).wrapping_add(value)
            }
            Change::Swap(old, new) if before == Some(old) => new,
            Change::Swap(..) => return before,
        };
        self.0.values[place(register)] = Some(value);
        self.0.emit(&[name], value);
        before
    }

    fn elapsed(&mut self, id: EntryId, _: Span) {
        self.0.emit(b"time", id.index.0);
    }

    fn version_agreed(&mut self, _: EntryId, version: u32) {
        self.0.emit(b"version", version.into());
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(self.0.outbox.get_or_insert_default())
    }

    fn query(&self, query: &RegisterQuery) -> Option<u64> {
        self.0.values[place(query.0)]
    }

    type Image = Serde<Vec<Option<u64>>>;

    fn image(&self) -> Serde<Vec<Option<u64>>> {
        Serde(self.0.values.to_vec())
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: Serde<Vec<Option<u64>>>) {
        let mut values = image.0.into_iter();
        self.0.values = core::array::from_fn(|_| values.next().flatten());
    }

    fn encode_reply(_: &Option<u64>) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Option<u64>> {
        None
    }
}

/// The encoding has one byte for the kind, one for the register, and two numbers.
impl Command for RegisterCommand {
    fn encode(&self) -> Bytes {
        let (kind, one, other) = match self.change {
            Change::Set(value) => (0, value, 0),
            Change::Add(value) => (1, value, 0),
            Change::Swap(old, new) => (2, old, new),
        };
        let numbers = [one, other].map(u64::to_le_bytes);
        Bytes::from([&[kind, self.register], numbers.as_flattened()].concat())
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let wrong = || CommandError(format!("{} bytes are not a register command", bytes.len()));
        let [kind, register, ref rest @ ..] = bytes[..] else {
            return Err(wrong());
        };
        let ([one, other], []) = rest.as_chunks() else {
            return Err(wrong());
        };
        let one = u64::from_le_bytes(*one);
        let other = u64::from_le_bytes(*other);
        let change = match kind {
            0 => Change::Set(one),
            1 => Change::Add(one),
            2 => Change::Swap(one, other),
            _ => return Err(wrong()),
        };
        Ok(Self { register, change })
    }
}

fn letter(register: u8) -> char {
    char::from(b'a' + register % 26)
}

impl fmt::Display for RegisterCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = letter(self.register);
        match self.change {
            Change::Set(value) => write!(f, "{name}={value}"),
            Change::Add(value) => write!(f, "{name}+={value}"),
            Change::Swap(old, new) => write!(f, "{name}:{old}>{new}"),
        }
    }
}

impl fmt::Display for RegisterQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", letter(self.0))
    }
}

/// Uses the format of scenarios, so that traces show it.
impl fmt::Debug for RegisterCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Uses the format of scenarios, so that traces show it.
impl fmt::Debug for RegisterQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn register(name: &str) -> Option<u8> {
    match name.as_bytes() {
        [letter @ b'a'..=b'z'] => Some(letter - b'a'),
        _ => None,
    }
}

impl FromStr for RegisterCommand {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (name, change) = if let Some((name, value)) = text.split_once("+=") {
                (name, Change::Add(value.parse().ok()?))
            } else if let Some((name, value)) = text.split_once('=') {
                (name, Change::Set(value.parse().ok()?))
            } else {
                let (name, values) = text.split_once(':')?;
                let (old, new) = values.split_once('>')?;
                (name, Change::Swap(old.parse().ok()?, new.parse().ok()?))
            };
            register(name).map(|register| Self { register, change })
        };
        parse().ok_or_else(|| {
            format!("expected a register command like a=5, a+=5 or a:3>5, found \"{text}\"")
        })
    }
}

impl FromStr for RegisterQuery {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("expected a register from a to z, found \"{text}\"");
        register(text).map(Self).ok_or_else(wrong)
    }
}

/// Clients that set, add, compare-and-swap and read registers.
#[derive(Clone, Copy, Debug, Default)]
pub struct RegisterWorkload;

impl Workload for RegisterWorkload {
    type Machine = Registers;

    fn machine(&self) -> Registers {
        Registers::default()
    }

    fn request(&self, draw: &mut Draw) -> Request<RegisterCommand, RegisterQuery> {
        // Few registers, so that operations conflict.
        let register = u8::try_from(draw.below(5)).unwrap_or(0);
        let small = draw.below(4);
        let change = match draw.below(10) {
            0..=3 => return Request::Query(RegisterQuery(register)),
            4..=6 => Change::Set(draw.below(1 << 32)),
            7 | 8 => Change::Add(small),
            _ => Change::Swap(small, draw.below(4)),
        };
        Request::Command(RegisterCommand { register, change })
    }
}
