//! Tests of the order in which a busy connection carries messages. Delays are counted in bytes.

use super::*;
use crate::net::frame::{small_frame, take_frame};
use crate::transport::tcp::fragments::{FRAGMENT, Reassembly};

const BYTES_MAX: u64 = 8 << 20;
/// The most bytes that an urgent message may wait for.
const SHORT: usize = 192 << 10;

/// Both ends of a connection that carries bytes only on request.
#[derive(Default)]
struct Link {
    backlog: Backlog,
    queue: Queue,
    reassembly: Reassembly,
    arrived: Vec<Bytes>,
}

impl Link {
    fn send(&mut self, group: u64, control: &[u8], bulk_bytes: usize) -> bool {
        let frame = Encoded::new(control, vec![7; bulk_bytes].into());
        self.backlog
            .push_of_group(&mut self.queue, GroupId(group), frame, BYTES_MAX)
    }

    fn pulse(&mut self, body: &[u8]) {
        self.backlog.push_pulse(&mut self.queue, small_frame(body));
    }

    fn send_of_host(&mut self, body: &[u8]) {
        self.backlog
            .push_of_host(&mut self.queue, small_frame(body), BYTES_MAX);
    }

    /// Delivers the queue and refills it. Returns the number of bytes delivered.
    fn carry(&mut self) -> usize {
        let mut written = Vec::new();
        self.queue.write_to(&mut written).unwrap();
        self.backlog.refill(&mut self.queue);
        let mut buffer = BytesMut::from(&written[..]);
        while let Some(body) = take_frame(&mut buffer, BYTES_MAX).unwrap() {
            if body.starts_with(&FRAGMENT) {
                self.arrived
                    .extend(self.reassembly.add(&body, BYTES_MAX).unwrap());
            } else {
                self.arrived.push(body);
            }
        }
        written.len()
    }

    fn is_idle(&self) -> bool {
        self.backlog.is_empty() && self.queue.bytes() == 0
    }

    fn has(&self, start: &[u8]) -> bool {
        self.arrived.iter().any(|body| body.starts_with(start))
    }

    #[track_caller]
    fn expect_within(&mut self, start: &[u8], bytes_max: usize) {
        let mut bytes = 0;
        while !self.has(start) {
            assert!(!self.is_idle(), "the message was lost");
            bytes += self.carry();
        }
        assert!(bytes <= bytes_max, "it arrived after {bytes} bytes");
    }
}

/// Checks that a pulse and the heartbeat of a quiet group pass a load whose transfer has begun.
fn check_passes(load: impl Fn(&mut Link)) -> Link {
    let mut link = Link::default();
    load(&mut link);
    link.carry();
    load(&mut link);
    link.pulse(b"pulse");
    assert!(link.send(0, b"heartbeat", 0));
    link.expect_within(b"pulse", SHORT);
    link.expect_within(b"heartbeat", 0);
    link
}

#[test]
fn one_group_takes_neither_the_link_nor_the_whole_backlog() {
    for bytes in [1_000, 20_000, 256 << 10, 2 << 20] {
        let mut link = check_passes(|link| while link.send(1, b"", bytes) {});
        assert!(link.send(2, b"command", 100_000));
        link.expect_within(b"command", 2 * SHORT);
        assert!(link.send(3, b"", 2 << 20));
    }
}

#[test]
fn small_messages_pass_a_backlog_that_many_groups_have_filled() {
    let mut link = check_passes(|link| {
        for group in 1..1_200 {
            link.send(group, b"", (8 << 10) - FRAME_HEADER_BYTES);
        }
        assert_eq!(link.backlog.group_bytes, BYTES_MAX);
    });
    link.send_of_host(b"prepare");
    link.expect_within(b"prepare", SHORT);
}

#[test]
fn thousands_of_messages_of_the_host_delay_nothing_else() {
    let link = check_passes(|link| (0..5_000).for_each(|_| link.send_of_host(&[0; 500])));
    assert!(link.backlog.host_bytes <= BYTES_MAX / 4);
}

#[test]
fn only_the_latest_pulse_waits() {
    let mut link = Link::default();
    link.send(1, b"", 1 << 20);
    link.pulse(b"earlier");
    link.pulse(b"latest");
    link.expect_within(b"latest", SHORT);
    assert!(!link.has(b"earlier"));
}

#[test]
fn long_pulses_and_small_messages_do_not_starve_a_large_one() {
    let mut link = Link::default();
    link.send(1, b"command", 256 << 10);
    while link.send(2, b"", 1_000) {}
    for _ in 0..10 {
        link.pulse(&[0; 70_000]);
        link.carry();
    }
    assert!(link.has(b"command"));
}

#[test]
fn busy_groups_do_not_keep_their_slots() {
    let mut link = Link::default();
    for group in (1..=SLOTS).cycle().take(60) {
        link.send(group.into(), b"", 100_000);
    }
    link.send(0, b"command", 100_000);
    link.expect_within(b"command", 1 << 20);
}

#[test]
fn small_messages_on_a_free_link_go_straight_into_the_queue() {
    let mut link = Link::default();
    link.send(1, b"heartbeat", 0);
    assert!(link.backlog.is_empty());
    assert_eq!(link.carry(), small_frame(b"heartbeat").len());
}

properties! {
    fn each_group_gets_its_messages_whole_and_in_order(steps: Vec<(u8, u8, u8)>) -> bool {
        let sizes = [
            0,
            1,
            3_000,
            FRAGMENT_BYTES_MAX - 2,
            FRAGMENT_BYTES_MAX,
            70_000,
        ];
        let size = |choice| sizes[usize::from(choice) % sizes.len()];
        let mut link = Link::default();
        let mut sent = Vec::new();
        for (number, (group, control, bulk)) in (0..=u8::MAX).zip(steps) {
            let mut body = vec![number; 2 + size(control)];
            body[0] = group % 7;
            if link.send(body[0].into(), &body, size(bulk)) {
                sent.push([body, vec![7; size(bulk)]].concat());
            }
            if group % 2 == 0 {
                link.carry();
            }
        }
        while !link.is_idle() {
            link.carry();
        }
        sent.sort_by_key(|body| body[0]);
        link.arrived.sort_by_key(|body| body[0]);
        let is_released =
            link.backlog.group_bytes == 0 && !link.backlog.slots_in_use.contains(&true);
        link.arrived == sent && is_released
    }
}
