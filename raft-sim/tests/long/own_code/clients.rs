//! Clients in the simulation: their bugs are found and shrunk, and correct ones pass.

#![expect(clippy::disallowed_types, reason = "users keep hash sets")]

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};

use raft_core::replica::{Applied, ClientSession, RequestError, Serde, StateMachine};
use raft_core::{Bytes, NodeId, Span};
use raft_sim::client::{CallError, ClientFailure, ClientSimulation, Connection, Environment};
use raft_sim::{Draw, Invariant, Registers, Request, Workload};
use serde::{Deserialize, Serialize};

use super::{SEEDS_TO_FIND, panic_of, seeds_to_pass};

const TIMEOUT: Span = Span::from_millis(1_000);
const ROUNDS: u64 = 20;

/// An account that knows the ids of its deposits.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
    ids: BTreeSet<u64>,
    /// The sum of the deposits of other clients.
    others: i64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Change {
    Add(i64),
    AddOnce { id: u64, amount: i64 },
    Set(i64),
    AddOther,
}

impl StateMachine for Account {
    type Command = Serde<Change>;
    type Query = ();
    type Reply = i64;
    type Image = Serde<Self>;

    fn apply(&mut self, entry: Applied<Serde<Change>>) -> i64 {
        match entry.command.0 {
            Change::Add(amount) => self.balance += amount,
            Change::AddOnce { id, amount } => {
                self.balance += amount * i64::from(self.ids.insert(id))
            }
            Change::Set(balance) => self.balance = balance,
            Change::AddOther => (self.balance, self.others) = (self.balance + 1, self.others + 1),
        }
        self.balance
    }

    fn query(&self, (): &()) -> i64 {
        self.balance
    }

    fn image(&self) -> Serde<Self> {
        Serde(self.clone())
    }

    fn restore(&mut self, image: Serde<Self>) {
        *self = image.0;
    }

    fn encode_reply(_: &i64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<i64> {
        None
    }
}

struct OtherClients;

impl Workload for OtherClients {
    type Machine = Account;

    fn machine(&self) -> Account {
        Account::default()
    }

    fn request(&self, _: &mut Draw) -> Request<Serde<Change>, ()> {
        Request::Command(Serde(Change::AddOther))
    }
}

/// Repeats a call at one node after another, until it succeeds.
fn retry<T>(environment: &Environment, mut call: impl FnMut(NodeId) -> Result<T, CallError>) -> T {
    let mut nodes = [1, 2, 3].map(NodeId).into_iter().cycle();
    let attempt = |node| {
        call(node)
            .inspect_err(|_| environment.sleep(Span::from_millis(50)))
            .ok()
    };
    nodes.find_map(attempt).unwrap()
}

/// Compares the deposits of the client with the expected sum.
fn expect(account: &Connection<Account>, expected: u64) -> Result<(), String> {
    let found = account.inspect(|account| account.balance - account.others);
    if found == expected.cast_signed() {
        return Ok(());
    }
    Err(format!("the balance is {found}, expected {expected}"))
}

/// Makes a deposit in each round, and checks the balance after each and at the end.
fn deposit(
    environment: &Environment,
    account: &Connection<Account>,
    mut round: impl FnMut(u64),
) -> Result<(), String> {
    for done in 1..=ROUNDS {
        round(done);
        expect(account, done)?;
    }
    environment.settle();
    expect(account, ROUNDS)
}

fn retries_blindly(environment: &Environment) -> Result<(), String> {
    let account = environment.cluster(Account::default);
    deposit(environment, &account, |_| {
        retry(environment, |node| {
            account.propose(node, Serde(Change::Add(1)), TIMEOUT)
        });
    })
}

#[track_caller]
fn find(client: impl Fn(&Environment) -> Result<(), String>) -> ClientFailure {
    let simulation = ClientSimulation::new(client);
    let failure = (0..SEEDS_TO_FIND)
        .find_map(|seed| simulation.shrink(seed))
        .unwrap();
    println!("{failure}");
    assert!(failure.story.lines().count() <= 24, "{failure}");
    failure
}

#[test]
fn a_retry_that_is_not_idempotent_is_found_and_shrunk() {
    let failure = find(retries_blindly);
    assert_eq!(failure.violation.text, "the balance is 2, expected 1");
    let sent: Vec<&str> = failure
        .story
        .lines()
        .filter(|line| line.contains("is sent"))
        .collect();
    assert!(
        sent[0].contains("Add(1)): applied as entry 2; "),
        "{failure}"
    );
    assert!(
        sent.last().unwrap().ends_with("the client gets 2"),
        "{failure}"
    );
    let message = panic_of(|| ClientSimulation::new(retries_blindly).check(0..SEEDS_TO_FIND));
    assert_eq!(message, failure.to_string());
}

#[test]
fn a_retry_with_a_new_id_is_found() {
    let failure = find(|environment| {
        let (account, mut id) = (environment.cluster(Account::default), 0);
        deposit(environment, &account, |_| {
            retry(environment, |node| {
                id += 1;
                account.propose(node, Serde(Change::AddOnce { id, amount: 1 }), TIMEOUT)
            });
        })
    });
    assert_eq!(failure.violation.text, "the balance is 2, expected 1");
}

/// A late request arrives after the client has found that it had no effect.
#[test]
fn a_retry_that_trusts_a_read_is_found() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let account = environment.cluster(Account::default);
        deposit(environment, &account, |done| {
            while retry(environment, |node| account.query(node, (), TIMEOUT)) < done.cast_signed() {
                let _ = account.propose(NodeId(1), Serde(Change::Add(1)), TIMEOUT);
            }
        })
    });
    let failure = (0..SEEDS_TO_FIND)
        .find_map(|seed| simulation.shrink(seed))
        .unwrap();
    assert!(
        failure.story.contains("the request is ") && failure.story.contains("ms late"),
        "{failure}"
    );
}

#[test]
fn a_lost_update_is_found_beside_other_clients() {
    let failure = find(|environment| {
        let account = environment.cluster_with(OtherClients);
        deposit(environment, &account, |_| {
            let balance = retry(environment, |node| account.query(node, (), TIMEOUT));
            retry(environment, |node| {
                account.propose(node, Serde(Change::Set(balance + 1)), TIMEOUT)
            });
        })
    });
    assert_eq!(failure.story.matches("AddOther").count(), 1, "{failure}");
}

/// Moves money between two clusters. `insists` repeats the withdrawal; otherwise a failure counts as no effect.
fn transfers(environment: &Environment, insists: bool) -> Result<(), String> {
    let [from, to] = [(); 2].map(|()| environment.cluster(Account::default));
    for id in 0..ROUNDS {
        let change = |account: &Connection<Account>, node, amount| {
            account.propose(node, Serde(Change::AddOnce { id, amount }), TIMEOUT)
        };
        if insists {
            retry(environment, |node| change(&from, node, -1));
        } else if change(&from, NodeId(1), -1).is_err() {
            environment.note("the transfer is given up");
            continue;
        }
        retry(environment, |node| change(&to, node, 1));
        let sum: i64 = [&from, &to]
            .map(|connection| connection.inspect(|account| account.balance))
            .iter()
            .sum();
        assert!(sum == 0, "the accounts add up to {sum}");
    }
    Ok(())
}

#[test]
fn a_timeout_that_is_taken_for_a_failure_is_found_across_two_clusters() {
    let failure = find(|environment| transfers(environment, false));
    assert!(
        failure.violation.text.contains("the accounts add up to -1"),
        "{failure}"
    );
    for words in ["cluster 1: ", "cluster 2: ", "the transfer is given up"] {
        assert!(failure.story.contains(words), "{failure}");
    }
}

#[test]
fn transfers_with_ids_pass() {
    ClientSimulation::new(|environment: &Environment| transfers(environment, true))
        .check(seeds_to_pass(10));
}

#[test]
fn retries_in_a_session_pass_and_meet_every_kind_of_error() {
    let errors = Cell::new([false; 3]);
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let account = environment.cluster(Account::default);
        let mut session =
            ClientSession::new(retry(environment, |node| account.register(node, TIMEOUT)));
        deposit(environment, &account, |_| {
            let serial = session.begin().unwrap();
            retry(environment, |node| {
                let (result, mut seen) = (
                    account.propose_in(node, serial, Serde(Change::Add(1)), TIMEOUT),
                    errors.get(),
                );
                match result {
                    Ok(_) => {}
                    Err(CallError::NodeDown) => seen[0] = true,
                    Err(CallError::Timeout) => seen[1] = true,
                    Err(CallError::Failed(_)) => seen[2] = true,
                }
                errors.set(seen);
                // The machine keeps no replies.
                if let Err(CallError::Failed(RequestError::ReplyLost(_))) = result {
                    return Ok(0);
                }
                result
            });
            session.answered(serial.sequence);
        })
    });
    simulation.check(seeds_to_pass(20));
    assert_eq!(errors.get(), [true; 3]);
}

#[test]
fn overlapping_requests_can_overtake_each_other() {
    let failure = find(|environment| {
        let account = environment.cluster(Account::default);
        (0..ROUNDS).try_for_each(|_| {
            let set =
                |balance| account.send(NodeId(1), Request::Command(Serde(Change::Set(balance))));
            let replies = [1, 2].map(set).map(|ticket| account.wait(ticket, TIMEOUT));
            if replies.iter().all(Result::is_ok) {
                expect(&account, 2)
            } else {
                Ok(())
            }
        })
    });
    assert_eq!(failure.violation.text, "the balance is 1, expected 2");
}

#[test]
fn a_client_that_never_returns_is_stopped() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let account = environment.cluster(Account::default);
        loop {
            let _ = account.query(NodeId(1), (), Span(0));
        }
    });
    let failure = simulation.time(Span::from_millis(300)).run(0).unwrap_err();
    assert_eq!(failure.violation.invariant, Invariant::OutcomesInTime);
    assert!(failure.story.contains(" more lines)"), "{failure}");
}

#[test]
fn a_client_that_depends_on_an_earlier_run_is_told_so() {
    let runs = Cell::new(0);
    let failure = find(|_| {
        if runs.replace(1) == 0 {
            Err("first".into())
        } else {
            Ok(())
        }
    });
    assert!(
        failure.story.contains("outside the simulation"),
        "{failure}"
    );
}

/// Releases a lock when it is dropped, and retries until that works.
struct Guard<'a>(Connection<Registers>, &'a Cell<u64>);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let timeout = Span::from_millis(500);
        while self.1.get() < 5_000
            && self
                .0
                .propose(NodeId(1), "a+=1".parse().unwrap(), timeout)
                .is_err()
        {
            self.1.set(self.1.get() + 1);
        }
    }
}

#[test]
fn a_guard_that_retries_in_drop_does_not_hang_the_test() {
    let tries = Cell::new(0);
    let client = |environment: &Environment| {
        let _guard = Guard(environment.cluster(Registers::default), &tries);
        environment.sleep(Span::from_millis(5_000));
        Ok(())
    };
    let result = ClientSimulation::new(client)
        .time(Span::from_millis(2_000))
        .run(0);
    assert!(
        result.is_err() && tries.get() < 5_000,
        "only the test's own limit ended the retries"
    );
}

#[test]
fn a_client_that_polls_with_a_backoff_of_zero_reaches_its_time_limit() {
    let client = |environment: &Environment| {
        (0..1_000).for_each(|_| environment.sleep(Span(0)));
        assert!(environment.now().0 > 0, "no time passes");
        Ok(())
    };
    let result = ClientSimulation::new(client)
        .time(Span::from_millis(100))
        .run(0);
    let text = result.unwrap_err().violation.text;
    assert!(text.contains("does not return"), "{text}");
}

#[test]
fn a_shrunk_client_failure_is_the_failure_that_was_found() {
    let client = |environment: &Environment| {
        let cluster = environment.cluster(Registers::default);
        let mut retries = 0;
        for expected in 0..20 {
            let before = loop {
                match cluster.propose(NodeId(1), "a+=1".parse()?, Span::from_millis(500)) {
                    Ok(before) => break before.unwrap_or(0),
                    Err(_) => retries += 1,
                }
            };
            if before != expected {
                return Err("an addition took effect twice".to_string());
            }
        }
        if retries == 0 {
            Err("the test needs a retry".to_string())
        } else {
            Ok(())
        }
    };
    let simulation = ClientSimulation::new(client);
    let is_twice = |seed: &u64| {
        simulation
            .run(*seed)
            .is_err_and(|failure| failure.violation.text.contains("twice"))
    };
    let seed = (0..20).find(is_twice).unwrap();
    let shrunk = simulation.shrink(seed).unwrap();
    assert!(
        shrunk.violation.text.contains("twice"),
        "{}",
        shrunk.violation.text
    );
}

/// Replies with the first element of a hash set. Its image and `restore` are correct.
#[derive(Default)]
struct First(HashSet<u8>);

impl StateMachine for First {
    type Command = Serde<u8>;
    type Query = ();
    type Reply = Option<u8>;
    type Image = Serde<HashSet<u8>>;

    fn apply(&mut self, entry: Applied<Serde<u8>>) -> Option<u8> {
        self.0.insert(entry.command.0);
        self.query(&())
    }

    fn query(&self, _: &()) -> Option<u8> {
        self.0.iter().next().copied()
    }

    fn image(&self) -> Self::Image {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0;
    }

    fn encode_reply(_: &Option<u8>) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Option<u8>> {
        None
    }
}

#[test]
fn a_client_run_that_depends_on_a_hash_map_says_so() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let cluster = environment.cluster(First::default);
        for key in 0..10 {
            cluster
                .propose(NodeId(1), Serde(key), Span::from_millis(500))
                .ok();
        }
        Ok(())
    });
    let texts = (0..20).filter_map(|seed| simulation.shrink(seed));
    let texts = texts.map(|failure| failure.to_string());
    let wrong: Vec<_> = texts.filter(|text| !text.contains("hash map")).collect();
    assert!(wrong.is_empty(), "{} of 20: {}", wrong.len(), wrong[0]);
}

/// Regression: failures were told apart by the first letters of their messages, which all `assert!` share.
#[test]
fn a_shrunk_panic_is_at_the_place_that_was_found() {
    let client = |environment: &Environment| {
        let cluster = environment.cluster(Registers::default);
        let lost = (0..20).filter(|_| {
            cluster
                .propose(NodeId(1), "a+=1".parse().unwrap(), TIMEOUT)
                .is_err()
        });
        let lost = lost.count();
        assert!(lost < 2);
        assert!(lost > 9);
        Ok(())
    };
    let simulation = ClientSimulation::new(client);
    let is_first = |failure: ClientFailure| failure.violation.text.contains("lost < 2");
    let seed = (0..SEEDS_TO_FIND).find(|seed| simulation.run(*seed).is_err_and(is_first));
    assert!(simulation.shrink(seed.unwrap()).is_some_and(is_first));
}

#[test]
fn a_client_that_sends_nothing_proves_nothing() {
    let idle = ClientSimulation::new(|environment: &Environment| {
        environment.cluster(Account::default);
        Ok(())
    });
    for seeds in [0..0, 0..2] {
        assert!(panic_of(|| idle.check(seeds)).contains("prove nothing"));
    }
}

#[test]
fn a_bar_in_an_error_does_not_split_the_title() {
    let failure = find(|_| Err("READ | WRITE".into()));
    assert!(failure.to_string().contains("READ | WRITE"), "{failure}");
}

#[test]
fn a_repetition_in_a_new_session_is_found_if_sessions_expire() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let account = environment
            .cluster(Account::default)
            .with_expiring_sessions();
        let register =
            || ClientSession::new(retry(environment, |node| account.register(node, TIMEOUT)));
        let mut session = register();
        deposit(environment, &account, |_| {
            let mut serial = session.begin().unwrap();
            retry(environment, |node| {
                let outcome = account.propose_in(node, serial, Serde(Change::Add(1)), TIMEOUT);
                match outcome {
                    Err(CallError::Failed(RequestError::ReplyLost(_))) => return Ok(0),
                    // The bug: the command may have taken effect in the old session.
                    Err(CallError::Failed(RequestError::SessionExpired)) => {
                        session = register();
                        serial = session.begin().unwrap();
                    }
                    _ => {}
                }
                outcome
            });
            session.answered(serial.sequence);
        })
    });
    let failure = (0..SEEDS_TO_FIND)
        .find_map(|seed| simulation.shrink(seed))
        .unwrap();
    assert!(
        failure.violation.text.starts_with("the balance is"),
        "{failure}"
    );
}
