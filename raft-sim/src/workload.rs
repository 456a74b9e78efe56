//! Workloads: the requests of clients, and the state machine that executes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use raft_core::Bytes;
use raft_core::replica::StateMachine;

use crate::answers::{Answers, RequestOf};
use crate::judge::Reference;
use crate::machine::{Machine, OpId};

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request<C, Q> {
    /// A command that is replicated and changes the state.
    Command(C),
    /// A linearizable read.
    Query(Q),
}

impl<C, Q> Request<C, Q> {
    /// Returns the command, if it is one.
    pub(crate) fn command(self) -> Option<C> {
        match self {
            Self::Command(command) => Some(command),
            Self::Query(_) => None,
        }
    }
}

/// A deterministic random number generator. Under a fuzzer, the bytes of its input determine the numbers.
#[derive(Debug)]
pub struct Draw(Numbers);

#[derive(Debug)]
struct Numbers {
    random: ChaCha8Rng,
    /// Bytes that come before the random numbers.
    input: Bytes,
}

impl Draw {
    /// Creates a generator. The same seed and stream give the same numbers.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        key[8..16].copy_from_slice(&stream.to_le_bytes());
        let (random, input) = (ChaCha8Rng::from_seed(key), Bytes::new());
        Self(Numbers { random, input })
    }

    /// Returns the rest of the fuzzer's input.
    pub(crate) const fn input(&mut self) -> &mut Bytes {
        &mut self.0.input
    }

    /// Returns a number that may exceed `max`. It uses as few bytes of the input as can express `max`.
    fn covering(&mut self, max: u64) -> u64 {
        if self.0.input.is_empty() {
            return self.0.random.next_u64();
        }
        let count = (u64::BITS - max.leading_zeros()).div_ceil(8) as usize;
        let bytes = self.0.input.split_to(count.min(self.0.input.len()));
        let digits = bytes.iter().rev();
        digits.fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// Returns a random number.
    pub fn number(&mut self) -> u64 {
        self.covering(u64::MAX)
    }

    /// Returns a number below `bound`; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.covering(bound.saturating_sub(1)) % bound.max(1)
    }

    /// Returns a number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        match (high - low).checked_add(1) {
            Some(count) => low + self.below(count),
            None => self.number(),
        }
    }

    /// Returns true with a probability of `percent` in 100.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a random element.
    ///
    /// # Panics
    ///
    /// If `of` is empty.
    #[track_caller]
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        assert!(!of.is_empty(), "`pick` needs at least one element");
        let place = self.below(of.len() as u64);
        of[usize::try_from(place).unwrap_or(0)]
    }
}

/// A state machine with the requests of its clients and its invariants.
///
/// The simulator compares the machine on each node with a model. By default, the model is another instance of
/// the same machine. That still checks that the machine is deterministic and that clients see linearizable
/// results.
pub trait Workload {
    /// The replicated state machine.
    type Machine: Machine + 'static;

    /// Creates the machine in its initial state. Called at every start of a node, and for the machines of the checker.
    fn machine(&self) -> Self::Machine;

    /// Creates the model that replies are compared with. By default, this is the machine itself.
    #[expect(
        clippy::type_complexity,
        reason = "an alias would hide that it is any machine"
    )]
    fn model(
        &self,
    ) -> Box<
        dyn StateMachine<
                Command = <Self::Machine as StateMachine>::Command,
                Query = <Self::Machine as StateMachine>::Query,
                Reply = <Self::Machine as StateMachine>::Reply,
            >,
    > {
        Box::new(self.machine())
    }

    /// Returns the next request of a client.
    fn request(
        &self,
        draw: &mut Draw,
    ) -> Request<<Self::Machine as StateMachine>::Command, <Self::Machine as StateMachine>::Query>;

    /// Returns the next request of a client that knows the replies to earlier ones, for example to complete a job that a
    /// client has taken. By default, this is [`Workload::request`].
    fn request_after(
        &self,
        draw: &mut Draw,
        answers: &Answers<Self::Machine>,
    ) -> Request<<Self::Machine as StateMachine>::Command, <Self::Machine as StateMachine>::Query>
    {
        let _ = answers;
        self.request(draw)
    }

    /// Checks an invariant of the machine. Called after each change of the state, and after restoring an image.
    ///
    /// # Errors
    ///
    /// A description of the violation, as a sentence.
    fn check(&self, machine: &Self::Machine) -> Result<(), String> {
        let _ = machine;
        Ok(())
    }

    /// Describes a state for the report of a failure, for example with `format!("{machine:?}")`. Descriptions are never
    /// compared.
    fn describe(&self, machine: &Self::Machine) -> Option<String> {
        let _ = machine;
        None
    }
}

/// The methods of a workload that concern its machine.
pub(crate) trait MachineHooks<S: StateMachine> {
    fn fresh(&self) -> S;
    fn reference(&self) -> Reference<S>;
    fn invariant(&self, machine: &S) -> Result<(), String>;
    fn description(&self, machine: &S) -> Option<String>;
}

/// Creates, checks and describes the machines of a cluster.
pub(crate) type Hooks<S> = Arc<dyn MachineHooks<S> + Send + Sync>;

impl<W: Workload> MachineHooks<W::Machine> for W {
    fn fresh(&self) -> W::Machine {
        self.machine()
    }

    fn reference(&self) -> Reference<W::Machine> {
        self.model()
    }

    fn invariant(&self, machine: &W::Machine) -> Result<(), String> {
        self.check(machine)
    }

    fn description(&self, machine: &W::Machine) -> Option<String> {
        self.describe(machine)
    }
}

/// The workload of a cluster whose requests all come from elsewhere. It holds the function that creates a machine.
pub(crate) struct Idle<F>(pub(crate) F);

impl<S: Machine + 'static, F: Fn() -> S> Workload for Idle<F> {
    type Machine = S;

    fn machine(&self) -> S {
        self.0()
    }

    fn request(&self, _: &mut Draw) -> RequestOf<S> {
        unreachable!("a plan without requests draws none")
    }
}

/// The source of the requests of a run.
pub(crate) struct RequestSource<S: Machine + 'static> {
    pub(crate) workload: Arc<dyn Workload<Machine = S> + Send + Sync>,
    pub(crate) seed: u64,
    /// The bytes of a fuzzer's input that determine each request.
    pub(crate) inputs: Arc<BTreeMap<OpId, Bytes>>,
}

impl<S: Machine + 'static> Clone for RequestSource<S> {
    fn clone(&self) -> Self {
        Self {
            workload: self.workload.clone(),
            seed: self.seed,
            inputs: self.inputs.clone(),
        }
    }
}

impl<S: Machine + 'static> RequestSource<S> {
    /// Returns the request for a number, given the replies to earlier ones.
    pub(crate) fn request(&self, op: OpId, answers: &Answers<S>) -> RequestOf<S> {
        let mut draw = Draw::new(self.seed, op);
        *draw.input() = self.inputs.get(&op).cloned().unwrap_or_default();
        self.workload.request_after(&mut draw, answers)
    }
}
