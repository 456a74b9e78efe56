//! The thread that owns the sockets and all groups.
//!
//! A round takes all input, visits the groups that got some, writes once to each peer, and then passes the writes of all
//! groups to the log thread. It never waits for the log.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::mem;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::fence;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use mio::{Events, Poll};

use crate::node::tikv::group::Group;
use crate::node::tikv::link::Links;
use crate::node::tikv::log::Round;
use crate::node::tikv::{Call, WAKER, Wakeup};
use crate::orders::{Counters, position};
use crate::{Result, clock};

pub(super) struct Driver {
    groups: Groups,
    links: Links,
    log: Sender<Round>,
    round: u64,
    /// The rounds and groups of the writes that are not durable yet, in order.
    unpersisted: VecDeque<(u64, usize)>,
    counters: Counters,
    tick: Duration,
    next_tick: Duration,
}

struct Groups {
    all: Vec<Group>,
    /// The groups that got input since their last visit.
    ready: Vec<usize>,
}

impl Groups {
    fn wake(&mut self, place: usize) -> &mut Group {
        let group = &mut self.all[place];
        if !mem::replace(&mut group.is_ready, true) {
            self.ready.push(place);
        }
        group
    }
}

impl Driver {
    pub(super) fn new(all: Vec<Group>, links: Links, log: Sender<Round>, tick: Duration) -> Self {
        let ready = Vec::new();
        Self {
            groups: Groups { all, ready },
            links,
            log,
            round: 0,
            unpersisted: VecDeque::new(),
            counters: Counters::default(),
            tick,
            next_tick: clock::now() + tick,
        }
    }

    pub(super) fn run(
        mut self,
        mut poll: Poll,
        inbox: &Receiver<Call>,
        wakeup: &Wakeup,
    ) -> Result<()> {
        let mut events = Events::with_capacity(16);
        loop {
            wakeup.is_asleep.store(true, SeqCst);
            fence(SeqCst);
            let timeout = if inbox.is_empty() {
                self.next_tick.saturating_sub(clock::now())
            } else {
                Duration::ZERO
            };
            match poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            wakeup.is_asleep.store(false, SeqCst);

            for event in &events {
                if event.token() != WAKER && event.is_readable() {
                    let step = |group, message| self.groups.wake(position(group)).step(message);
                    self.links.receive(event.token().0, step)?;
                }
            }
            for call in inbox.try_iter() {
                self.handle(call)?;
            }
            self.tick();
            self.visit_ready_groups()?;
        }
    }

    fn handle(&mut self, call: Call) -> Result<()> {
        match call {
            Call::Propose(group, command, done) => self.groups.wake(group).propose(command, done),
            Call::Persisted(round, counters) => {
                self.counters = counters;
                while let Some(&(written, group)) = self.unpersisted.front()
                    && written <= round
                {
                    self.unpersisted.pop_front();
                    self.groups.wake(group).persisted(&mut self.links)?;
                }
            }
            Call::Compact(groups) => {
                for group in groups {
                    self.groups.all[position(group)].compact()?;
                }
            }
            Call::Campaign(groups) => {
                for group in groups {
                    self.groups.wake(group).campaign()?;
                }
            }
            Call::Report(report) => {
                let standings = self.groups.all.iter().map(Group::standing).collect();
                report.send((standings, self.counters))?;
            }
        }
        Ok(())
    }

    fn tick(&mut self) {
        let now = clock::now();
        if now < self.next_tick {
            return;
        }
        // Missed ticks are skipped: catching up would cause elections.
        self.next_tick = now + self.tick;
        for place in 0..self.groups.all.len() {
            if self.groups.all[place].tick() {
                self.groups.wake(place);
            }
        }
    }

    fn visit_ready_groups(&mut self) -> Result<()> {
        self.round += 1;
        let mut writes = Vec::new();
        for place in self.groups.ready.drain(..) {
            let group = &mut self.groups.all[place];
            group.is_ready = false;
            if let Some(write) = group.visit(&mut self.links)? {
                writes.push(write);
                self.unpersisted.push_back((self.round, place));
            }
        }
        // Leaders replicate while they write (dissertation §10.2.1).
        self.links.flush();
        if !writes.is_empty() {
            let number = self.round;
            self.log.send(Round { number, writes })?;
        }
        Ok(())
    }
}
