//! The cases of the inbox in thousands of random schedules. Deadlocks are found too. A failure
//! prints how to repeat the schedule.

#[path = "../cases.rs"]
mod cases;
#[path = "../../../src/threads/inbox.rs"]
#[expect(dead_code, reason = "the server uses all of it")]
mod inbox;
mod sync;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::thread::spawn;
use shuttle::{Config, Runner};
use sync::Poller;

const ORDERS: usize = 5_000;
const SEED: u64 = 0;
/// Preemptions per schedule, in addition to the switches where a thread waits.
const SWITCHES: usize = 3;

fn in_many_orders(test: impl Fn() + Send + Sync + Copy + 'static) {
    let random = RandomScheduler::new_from_seed(SEED, ORDERS);
    Runner::new(random, Config::default()).run(test);
    let few_switches = PctScheduler::new_from_seed(SEED, SWITCHES, ORDERS);
    Runner::new(few_switches, Config::default()).run(test);
}
