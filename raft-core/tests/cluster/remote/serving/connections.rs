//! The pauses, the buffers and the end of a connection.

use raft_core::Span;
use raft_core::remote::PortOutput;

use super::driver::Driver;
use super::wire;

fn calls_to_read(driver: &Driver) -> usize {
    let is_read = |output: &&PortOutput| matches!(output, PortOutput::Read(_));
    driver.outputs.iter().filter(is_read).count()
}

#[test]
fn the_driver_is_told_to_read_only_at_the_end_of_a_pause() {
    let mut driver = Driver::new(|options| options.requests_max = 1);
    let link = driver.connect();
    driver.send(link, 1, &wire::command(1));
    let first = driver.take_work();
    assert_eq!(calls_to_read(&driver), 0);

    for id in 2..=3 {
        driver.send(link, id, &wire::command(40_000));
    }
    driver.upload(link, &wire::request(4, &wire::command(40_000)));
    assert_eq!(driver.port.readable(link), 0);
    assert_eq!(calls_to_read(&driver), 0);

    driver.reply(&first, 1);
    assert!(driver.port.readable(link) > 0);
    assert_eq!(calls_to_read(&driver), 1);
}

#[test]
fn the_idle_timeout_closes_a_connection_unless_it_waits_for_an_answer() {
    let mut driver = Driver::new(|options| options.idle_timeout = Span::from_millis(3_000));
    let idle = driver.connect();
    let waiting = driver.connect();
    driver.send(waiting, 1, &wire::command(1));
    driver.outputs.clear();

    driver.run_for(2_999);
    assert_eq!(driver.port.clients(), 2);
    driver.run_for(1);
    assert!(matches!(driver.outputs[..], [PortOutput::Close(link)] if link == idle));
    driver.run_for(10_000);
    assert_eq!(driver.port.clients(), 1);
}

/// The budget does not count empty buffers, so a client must not keep that of its largest reply.
#[test]
fn a_connection_gives_up_the_buffer_of_a_large_reply_once_that_is_written() {
    let mut driver = Driver::new(|_| {});
    let link = driver.connect();
    driver.send(link, 1, &wire::query());
    let work = driver.take_work();
    driver.reply(&work, 100_000);
    let large = driver.port.unsent(link).as_ptr_range();

    driver.read(link);
    let present = driver.port.unsent(link).as_ptr();
    assert!(!(large.start..=large.end).contains(&present));
}

#[test]
fn connections_on_the_reserve_are_few_and_serve_only_eight_administrators() {
    let mut driver = Driver::new(|_| {});
    let mut closed = 0;
    for _ in 0..100 {
        let link = driver.port.accept_on_reserve(driver.now);
        driver.upload(link, &wire::hello(None));
        for output in driver.outputs.drain(..) {
            closed += usize::from(matches!(output, PortOutput::Close(_)));
            if let PortOutput::Refused(_, why) = output {
                assert!(why.contains("open files"), "{why}");
            }
        }
    }
    assert_eq!((driver.port.clients(), 100 - closed), (8, 16));
}
