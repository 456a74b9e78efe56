//! The simulator is compiled once for all types of state machines. A program must not notice that.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::rc::Rc;

use raft_core::replica::{
    Applied, Command, CommandError, Durable, ImageContext, Outbox, Serde, StateMachine,
    decode_reply, encode_reply,
};
use raft_core::{Bytes, Configuration, EntryId, GroupId, NodeId, Span};
use raft_sim::client::{ClientSimulation, Environment};
use raft_sim::{
    Answers, Draw, NodeContext, RegisterWorkload, Registers, Request, Simulation, Workload,
};

const SHORT: Span = Span::from_millis(1_000);

thread_local! {
    static CALLED: RefCell<BTreeSet<&'static str>> = const { RefCell::new(BTreeSet::new()) };
}

fn called<T>(method: &'static str, result: T) -> T {
    CALLED.with_borrow_mut(|methods| methods.insert(method));
    result
}

/// A sum that notes the calls of its optional methods. None of its types is `Send`.
#[derive(Default)]
struct Sum {
    total: Rc<u64>,
    needs_time: bool,
}

#[derive(Debug)]
struct Add(Rc<u8>);

impl Command for Add {
    fn encode(&self) -> Bytes {
        vec![*self.0].into()
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        match **bytes {
            [0] => panic!("nothing to add"),
            [amount] => Ok(Self(amount.into())),
            _ => Err(CommandError("expected one byte".into())),
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl StateMachine for Sum {
    type Command = Add;
    type Query = Rc<()>;
    type Reply = Rc<u64>;
    type Image = Serde<(u64, bool)>;

    fn apply(&mut self, entry: Applied<Add>) -> Rc<u64> {
        self.total = Rc::new(*self.total + u64::from(*entry.command.0));
        self.needs_time = true;
        self.total.clone()
    }

    fn query(&self, _: &Rc<()>) -> Rc<u64> {
        self.total.clone()
    }

    fn image(&self) -> Self::Image {
        Serde((*self.total, self.needs_time))
    }

    fn restore(&mut self, Serde((total, needs_time)): Self::Image) {
        self.total = total.into();
        self.needs_time = needs_time;
    }

    fn knows(&self, _: &Add) -> bool {
        called("knows", true)
    }

    fn commands_version(&self) -> u32 {
        called("commands_version", 1)
    }

    fn automatic_version(&self) -> u32 {
        called("automatic_version", 0)
    }

    fn version_of(&self, _: &Add) -> u32 {
        called("version_of", 0)
    }

    fn version_agreed(&mut self, _: EntryId, _: u32) {
        called("version_agreed", ());
    }

    fn members_changed(&mut self, _: EntryId, _: &Configuration) {
        called("members_changed", ());
    }

    fn apply_encoded(&mut self, _: EntryId, _: &[u8]) -> Option<Rc<u64>> {
        called("apply_encoded", None)
    }

    fn prepare<'a>(&self, mut commands: impl Iterator<Item = &'a [u8]>) {
        if commands.next().is_some() {
            called("prepare", ());
        }
    }

    fn query_at(&self, query: &Rc<()>, _: Span) -> Rc<u64> {
        called("query_at", self.query(query))
    }

    fn next_deadline(&self) -> Option<Span> {
        called("next_deadline", self.needs_time.then_some(Span(0)))
    }

    fn elapsed(&mut self, _: EntryId, _: Span) {
        self.needs_time = called("elapsed", false);
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        called("outbox", None)
    }

    fn encode_reply(reply: &Rc<u64>) -> Option<Bytes> {
        called("encode_reply", Some(encode_reply(reply)))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Rc<u64>> {
        called("decode_reply", decode_reply(bytes))
    }

    fn canonical_image(&self) -> Option<u32> {
        called("canonical_image", Some(1))
    }

    fn image_context(&self) -> Option<ImageContext> {
        called("image_context", None)
    }

    fn durable(&self) -> Option<Durable> {
        called("durable", None)
    }

    fn settle(&mut self, _: &Durable) {
        unreachable!("only a machine with a store is settled");
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        unreachable!("only a machine with a store has sessions in it");
    }

    fn store_session(&mut self, _: u64, _: Option<&[u8]>) {
        unreachable!("only a machine with a store has sessions in it");
    }

    fn holds_data(&self) -> bool {
        called("holds_data", false)
    }

    fn fatal_error(&self) -> Option<String> {
        called("fatal_error", None)
    }
}

/// Runs a function whenever it starts the machine of a node.
struct Additions(fn());

#[deny(clippy::missing_trait_methods)]
impl Workload for Additions {
    type Machine = Sum;

    fn machine(&self) -> Sum {
        Sum::default()
    }

    fn request(&self, draw: &mut Draw) -> Request<Add, Rc<()>> {
        if draw.percent(30) {
            return Request::Query(Rc::default());
        }
        Request::Command(Add(1.into()))
    }

    fn machine_on(&self, _: &NodeContext) -> Sum {
        self.0();
        called("machine_on", Sum::default())
    }

    fn has_old_program(&self) -> bool {
        called("has_old_program", false)
    }

    fn model(&self) -> Box<dyn StateMachine<Command = Add, Query = Rc<()>, Reply = Rc<u64>>> {
        called("model", Box::new(Sum::default()))
    }

    fn request_after(&self, draw: &mut Draw, answers: &Answers<Sum>) -> Request<Add, Rc<()>> {
        if answers.latest().any(|(_, reply)| **reply > 0) {
            called("request_after", ());
        }
        self.request(draw)
    }

    fn check(&self, _: &Sum) -> Result<(), String> {
        called("check", Ok(()))
    }

    fn sometimes(&self, _: &Sum, _: Option<(&Add, &Rc<u64>)>) -> Vec<(&'static str, bool)> {
        called("sometimes", Vec::new())
    }

    fn describe(&self, _: &Sum) -> Option<String> {
        unreachable!("only a failure is described");
    }

    fn describe_event(&self, _: &[u8], _: &Bytes) -> Option<String> {
        unreachable!("only a failure is described");
    }

    fn handles_disk_errors(&self) -> bool {
        called("handles_disk_errors", false)
    }

    fn for_group(&self, _: GroupId) -> Option<Self> {
        unreachable!("servers have no groups");
    }
}

#[test]
fn a_run_calls_the_optional_methods_of_machine_and_workload() {
    let simulation = Simulation::new(Additions(|| {})).nodes(3).time(SHORT);
    assert_eq!(simulation.run(0).violation, None);
    let expected = "knows commands_version version_of version_agreed apply_encoded prepare query_at \
                    next_deadline elapsed outbox encode_reply decode_reply canonical_image durable \
                    automatic_version members_changed holds_data image_context fatal_error machine_on \
                    has_old_program handles_disk_errors model request_after check sometimes";
    assert_eq!(CALLED.take(), expected.split(' ').collect());
}

#[test]
fn a_simulation_of_another_type_can_run_and_panic_within_a_run() {
    let nested = || {
        let inner = Simulation::new(RegisterWorkload);
        assert!(catch_unwind(|| inner.check(0..0)).is_err());
    };
    let run = |workload| Simulation::new(workload).nodes(1).time(SHORT).run(0);
    let report = run(Additions(nested));
    assert_eq!(report.violation, None);
    assert_eq!(report.hash, run(Additions(|| {})).hash);
}

#[test]
fn a_client_uses_clusters_of_two_types_in_turn() {
    let client = |environment: &Environment| {
        let sums = environment.remote_cluster(Sum::default).client();
        let registers = environment.cluster(Registers::default);
        let addition = sums.propose(&Add(7.into()));
        // Both clusters run while the client waits for one.
        while registers.propose(NodeId(1), "a=5".parse()?, SHORT).is_err() {}
        assert_eq!(addition.wait(), Ok(7.into()));
        assert_eq!(sums.query(&Rc::default()).wait(), Ok(7.into()));
        assert_eq!(sums.inspect(|sum| *sum.total), 7);
        Ok(())
    };
    ClientSimulation::new(client).check(0..1);
}

/// Regression: the story decoded the command again, so the panic escaped without a seed or a story.
#[test]
fn a_panic_in_the_decoder_of_a_remote_command_is_a_failure_with_a_story() {
    let client = |environment: &Environment| {
        let sums = environment.remote_cluster(Sum::default).client();
        let result = sums.propose(&Add(0.into())).wait();
        result.map(drop).map_err(|error| error.to_string())
    };
    let failure = ClientSimulation::new(client).run(0).unwrap_err();
    let expected = "a command whose `decode` or `Debug` panics: nothing to add";
    assert!(failure.story.contains(expected), "{failure}");
}
