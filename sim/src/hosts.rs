//! The processes of a simulated world. Each has its own tokio runtime with a paused clock. All of them run in
//! turn for the same short time. A process that is left out stands still, with its tasks and timers.
//!
//! `turmoil::Sim` cannot pause a host, so this module has its own scheduler.

use crate::seeds::Seed;
use futures::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::LocalSet;
use tokio::time::Instant;

/// Limit on how often a step's future is polled. Between two polls, a runtime runs up to 61 ready tasks.
const STEP_POLLS_MAX: u64 = 2_000_000;

/// Code that a process runs from each start on.
pub type Software = Rc<dyn Fn() -> LocalBoxFuture<'static, ()>>;

/// All hosts, with and without a running process.
pub struct Hosts {
    hosts: Vec<Host>,
    by_name: BTreeMap<String, usize>,
    /// Order of the hosts within a step, shuffled each time because it must not matter.
    order: Vec<usize>,
    rng: StdRng,
    seed: Seed,
    now_us: u64,
}

struct Host {
    name: String,
    software: Software,
    seed: Seed,
    starts: u64,
    process: Option<Process>,
    is_paused: bool,
}

struct Process {
    // Dropped in this order, because tasks of the set may wait for tasks of the runtime.
    runtime: Runtime,
    tasks: LocalSet,
    /// Start of the process by its own clock, and by the world's.
    start: Instant,
    start_us: u64,
    /// Time up to which it has run.
    now_us: u64,
    has_ended: Rc<Cell<bool>>,
}

impl Hosts {
    pub fn new(seed: Seed) -> Hosts {
        let rng = seed.fork("order").rng();
        Hosts { hosts: Vec::new(), by_name: BTreeMap::new(), order: Vec::new(), rng, seed, now_us: 0 }
    }

    /// Adds a host and starts `software` on it.
    ///
    /// # Panics
    /// If there is a host of this name.
    pub fn add(&mut self, name: &str, software: Software) {
        let seed = self.seed.fork("host").fork(name);
        let index = self.hosts.len();
        let before = self.by_name.insert(name.to_owned(), index);
        assert!(before.is_none(), "there is a host {name} already");
        let host = Host { name: name.to_owned(), software, seed, starts: 0, process: None, is_paused: false };
        self.hosts.push(host);
        self.order.push(index);
        self.start(name);
    }

    /// Starts the software of a host again. A process that still runs there ends first.
    pub fn start(&mut self, name: &str) {
        let now_us = self.now_us;
        let host = self.host(name);
        host.process = None;
        host.starts += 1;
        host.process = Some(Process::start(&host.software, host.seed.nth(host.starts), now_us));
    }

    /// Ends the process of a host as SIGKILL does: its tasks are dropped where they are, and its sockets
    /// close.
    pub fn crash(&mut self, name: &str) {
        let host = self.host(name);
        host.is_paused = false;
        host.process = None;
    }

    /// Stops the process of a host as SIGSTOP does: no task runs and no timer fires until [`Hosts::resume`].
    pub fn pause(&mut self, name: &str) {
        self.host(name).is_paused = true;
    }

    /// Resumes a process. In the next step, all timers that have expired since the pause fire at once.
    pub fn resume(&mut self, name: &str) {
        self.host(name).is_paused = false;
    }

    /// Whether a process runs on the host and its software has not returned.
    pub fn is_running(&self, name: &str) -> bool {
        self.hosts[self.by_name[name]].process.as_ref().is_some_and(|process| !process.has_ended.get())
    }

    /// Whether a process runs on the host and its software has returned.
    pub fn has_returned(&self, name: &str) -> bool {
        self.hosts[self.by_name[name]].process.as_ref().is_some_and(|process| process.has_ended.get())
    }

    /// Runs every process that is not paused until `now_us`.
    ///
    /// # Panics
    /// If a task of a process panics, or if its tasks never wait for time to pass.
    pub fn run_until(&mut self, now_us: u64) {
        let step = Duration::from_micros(now_us - self.now_us);
        self.now_us = now_us;
        self.order.shuffle(&mut self.rng);
        for index in &self.order {
            let host = &mut self.hosts[*index];
            if let Some(process) = host.process.as_mut().filter(|_| !host.is_paused) {
                process.run_until(&host.name, now_us, step);
            }
        }
    }

    fn host(&mut self, name: &str) -> &mut Host {
        let index = self.by_name.get(name).unwrap_or_else(|| panic!("there is no host {name}"));
        &mut self.hosts[*index]
    }
}

impl Process {
    fn start(software: &Software, seed: Seed, now_us: u64) -> Process {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        let mut tasks = LocalSet::new();
        // Without the flag, this crate is not built (see build.rs).
        #[cfg(tokio_unstable)]
        {
            use tokio::runtime::{RngSeed, UnhandledPanic};
            builder.rng_seed(RngSeed::from_bytes(&seed.value().to_le_bytes()));
            builder.unhandled_panic(UnhandledPanic::ShutdownRuntime);
            tasks.unhandled_panic(UnhandledPanic::ShutdownRuntime);
        }
        let runtime = builder.build().expect("a runtime without I/O needs nothing of the system");
        let start = runtime.block_on(async { Instant::now() });
        let has_ended = Rc::new(Cell::new(false));
        let software = software.clone();
        let ended = has_ended.clone();
        tasks.spawn_local(async move {
            software().await;
            ended.set(true);
        });
        Process { runtime, tasks, start, start_us: now_us, now_us, has_ended }
    }

    fn run_until(&mut self, name: &str, now_us: u64, step: Duration) {
        let missed = Duration::from_micros(now_us - self.now_us).saturating_sub(step);
        let end = self.start + Duration::from_micros(now_us - self.start_us);
        self.now_us = now_us;
        let mut end_of_step = pin!(async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            // The clock of an idle runtime jumps to the next timer, and this is the last one.
            tokio::time::sleep_until(end).await;
        });
        // The clock stands still while any task is ready, so a task that never waits would run forever.
        let mut polls = 0;
        let bounded = poll_fn(|context| {
            polls += 1;
            assert!(
                polls <= STEP_POLLS_MAX,
                "{name} runs without end at one moment of simulated time: every loop must await a timer or an \
                 answer"
            );
            end_of_step.as_mut().poll(context)
        });
        self.runtime.block_on(self.tasks.run_until(bounded));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn timers_that_expire_while_a_process_stands_still_fire_at_once_when_it_goes_on() {
        let fired: Rc<RefCell<Vec<(u64, u64)>>> = Rc::default();
        let now_ms = Rc::new(Cell::new(0));
        let log = fired.clone();
        let now = now_ms.clone();
        let software = move || {
            let log = log.clone();
            let now = now.clone();
            let start = Instant::now();
            for timer_ms in [10, 20, 30, 40] {
                let log = log.clone();
                let now = now.clone();
                tokio::task::spawn_local(async move {
                    tokio::time::sleep(Duration::from_millis(timer_ms)).await;
                    let behind = now.get() - start.elapsed().as_millis() as u64;
                    assert!(behind <= 1, "its clock shows the world's time");
                    log.borrow_mut().push((timer_ms, now.get()));
                });
            }
            Box::pin(std::future::pending()) as LocalBoxFuture<'static, ()>
        };
        let mut hosts = Hosts::new(Seed::new(1));
        hosts.add("it", Rc::new(software));
        for ms in 1..=50 {
            match ms {
                16 => hosts.pause("it"),
                36 => hosts.resume("it"),
                _ => {}
            }
            now_ms.set(ms);
            hosts.run_until(ms * 1000);
        }
        // A timer that is due at the end of a step fires in the next one.
        assert_eq!(*fired.borrow(), [(10, 11), (20, 36), (30, 36), (40, 41)]);
    }
}
