//! Clients in the simulation: their bugs are found and shrunk, and correct ones pass.

use std::cell::Cell;
use std::collections::BTreeSet;

use raft_core::replica::{Applied, ClientSession, RequestError, Serde, StateMachine};
use raft_core::{NodeId, Span};
use raft_sim::client::{CallError, ClientFailure, ClientSimulation, Connection, Environment};
use raft_sim::{Draw, Invariant, Request, Workload};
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
            .map(|it| it.inspect(|account| account.balance))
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
    assert!(failure.story.starts_with('('), "{failure}");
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
