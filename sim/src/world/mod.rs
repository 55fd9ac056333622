//! The simulated world of one run: its machines, processes, network and clock, and the oracle that observes
//! them.
//!
//! ```text
//!   step():  every host runs briefly ─▶ nodes observed ─▶ client events ─▶ oracle ─▶ ended processes removed
//! ```
//!
//! Faults take effect only between two steps. Everything random follows from the run's seed.

mod client;
mod faults;
mod node;
mod recorder;

pub use client::{ClientHost, ClientSoftware, ClientWorld, Login, software};
pub use faults::CrashPoint;
pub use node::{NodeHost, NodeState};
pub use recorder::Recorder;

use crate::copies::Copies;
use crate::history::Event;
use crate::hosts::Hosts;
use crate::interpose::SimulatedTime;
use crate::invariants::{Invariant, Observation, Violation};
use crate::network::Network;
use crate::observe::NodeView;
use crate::seeds::Seed;
use crate::trace::Trace;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use strandline_node::config::NodeConfig;
use strandline_storage::disk::Disk;
use strandline_storage::disk::sim::UnsyncedData;
use strandline_testbed::bucket::SimBucket;

/// Shortest step. Hosts cannot distinguish shorter times.
pub const STEP: Duration = Duration::from_millis(1);
/// Range of latencies between hosts without faults.
pub const LATENCY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(4));
/// Interval between searches for new copies of lost records.
const REVIEW_EVERY_US: u64 = 500_000;
pub const GRPC_PORT: u16 = 7070;
pub const PEER_PORT: u16 = 7170;
/// Port of nodes that are configured to listen for Kafka clients.
pub const KAFKA_PORT: u16 = 9092;

/// Why a run failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A safety invariant was violated.
    Safety(Violation),
    /// The cluster did not recover or did not serve in time (I19).
    Liveness(Violation),
    /// A host panicked, or ended with an error that no fault explains.
    Crash(String),
    /// A scenario did not provoke its hazard, so it tested nothing.
    NotProvoked(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Safety(violation) => write!(f, "safety violated: {violation}"),
            Failure::Liveness(violation) => write!(f, "liveness violated: {violation}"),
            Failure::Crash(what) => write!(f, "crashed: {what}"),
            Failure::NotProvoked(what) => write!(f, "not provoked: {what}"),
        }
    }
}

/// One simulated world. It cannot continue after its thread has created another one.
pub struct World {
    hosts: Hosts,
    network: Network,
    seed: Seed,
    trace: Trace,
    recorder: Recorder,
    nodes: BTreeMap<u64, NodeHost>,
    clients: BTreeMap<Arc<str>, ClientHost>,
    views: BTreeMap<u64, NodeView>,
    /// Ids of the nodes whose metadata reports show.
    reported: RangeInclusive<u64>,
    /// Files that every machine has from its start on.
    files: Vec<(PathBuf, Vec<u8>)>,
    bucket: Option<SimBucket>,
    /// Login of the clients that are added next.
    login: Option<Login>,
    /// Machines that will lose power during a later disk operation, and the fate of their unsynced data.
    failing_power: BTreeMap<u64, UnsyncedData>,
    /// Hosts that a fault has paused.
    paused: BTreeSet<String>,
    /// Nodes whose runtime is blocked by a disk read, with the end of that read.
    reading: BTreeMap<u64, u64>,
    crash_points: Vec<(u64, CrashPoint)>,
    /// Events that the oracle has checked, until [`World::take_events`].
    checked: Vec<Event>,
    invariants: Vec<Box<dyn Invariant>>,
    copies: Copies,
    now_us: u64,
    step: Duration,
    /// Declared last, because everything that is dropped before it must still see simulated time.
    time: SimulatedTime,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "World({} nodes, {} clients)", self.nodes.len(), self.clients.len())
    }
}

impl World {
    pub fn new(seed: u64, trace: Trace, invariants: Vec<Box<dyn Invariant>>) -> World {
        World::with_step(seed, trace, invariants, STEP)
    }

    /// `step`: simulated length of a step, in whole milliseconds.
    pub fn with_step(seed: u64, trace: Trace, invariants: Vec<Box<dyn Invariant>>, step: Duration) -> World {
        let time = SimulatedTime::begin();
        let seed = Seed::new(seed);
        World {
            hosts: Hosts::new(seed.fork("hosts")),
            network: Network::with_step(seed.fork("network"), LATENCY, step),
            seed,
            recorder: Recorder::new(trace.clone()),
            trace,
            nodes: BTreeMap::new(),
            clients: BTreeMap::new(),
            views: BTreeMap::new(),
            reported: 0..=u64::MAX,
            files: Vec::new(),
            bucket: None,
            login: None,
            failing_power: BTreeMap::new(),
            paused: BTreeSet::new(),
            reading: BTreeMap::new(),
            crash_points: Vec::new(),
            checked: Vec::new(),
            invariants,
            copies: Copies::default(),
            now_us: 0,
            step,
            time,
        }
    }
}

/// Time and the oracle.
impl World {
    /// Simulated microseconds since the start.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Advances the world by one step.
    ///
    /// # Errors
    /// A violated invariant, or the panic of a host.
    pub fn step(&mut self) -> Result<(), Failure> {
        self.now_us += self.step.as_micros() as u64;
        self.trace.set_now(self.now_us);
        self.time.set(Duration::from_micros(self.now_us));
        self.end_reads();
        self.network.advance(self.now_us);
        let run = std::panic::AssertUnwindSafe(|| self.hosts.run_until(self.now_us));
        std::panic::catch_unwind(run).map_err(|panic| Failure::Crash(panic_text(&*panic)))?;
        self.observe()?;
        self.wait_for_reads();
        self.reap_ended_processes();
        Ok(())
    }

    /// Pauses hosts whose reads from a slow disk block a thread of the runtime: a host has only one.
    fn wait_for_reads(&mut self) {
        for (id, node) in &self.nodes {
            let machine = node.machine();
            let blocked = machine.pace.blocked(&machine.disk);
            if !blocked.is_zero() && node.is_up() {
                self.reading.insert(*id, self.now_us + blocked.as_micros() as u64);
                self.hosts.pause(node.name());
            }
        }
    }

    fn end_reads(&mut self) {
        if self.reading.is_empty() {
            return;
        }
        let is_over = |(id, until): &(&u64, &u64)| {
            **until <= self.now_us || !self.nodes[*id].machine().pace.reads_take_time()
        };
        let due = self.reading.iter().filter(is_over);
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.reading.remove(&id);
            let name = self.node(id).name().to_owned();
            if !self.paused.contains(&name) {
                self.hosts.resume(&name);
            }
        }
    }

    /// Advances the world by `duration`.
    ///
    /// # Errors
    /// As [`World::step`].
    pub fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let until = self.now_us + duration.as_micros() as u64;
        while self.now_us < until {
            self.step()?;
        }
        Ok(())
    }

    /// Steps until `done` returns `true`. Returns `false` if it does not within `at_most`.
    ///
    /// # Errors
    /// As [`World::step`].
    pub fn run_until(
        &mut self,
        at_most: Duration,
        mut done: impl FnMut(&World) -> bool,
    ) -> Result<bool, Failure> {
        let until = self.now_us + at_most.as_micros() as u64;
        while !done(self) {
            if self.now_us >= until {
                return Ok(false);
            }
            self.step()?;
        }
        Ok(true)
    }

    fn observe(&mut self) -> Result<(), Failure> {
        self.views.clear();
        for (id, node) in &mut self.nodes {
            if let Some(view) = node.look() {
                self.copies.observe(&view.image);
                self.copies.note_life(*id, view.life);
                self.views.insert(*id, view);
            }
        }
        if self.now_us % REVIEW_EVERY_US < self.step.as_micros() as u64 && self.copies.review() {
            self.report_losses();
        }
        let seen = Observation { now_us: self.now_us, nodes: &self.views };
        for invariant in &mut self.invariants {
            invariant.observe(&seen).map_err(Failure::Safety)?;
        }
        let events = self.recorder.take_events();
        let mut check = Ok(());
        for event in &events {
            for invariant in &mut self.invariants {
                check = check.and_then(|()| invariant.event(event).map_err(Failure::Safety));
            }
        }
        self.checked.extend(events);
        check
    }

    /// Client events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.checked)
    }

    /// Runs the final check of every invariant.
    ///
    /// # Errors
    /// The first violation.
    pub fn finish(&mut self) -> Result<(), Failure> {
        let seen = Observation { now_us: self.now_us, nodes: &self.views };
        for invariant in &mut self.invariants {
            invariant.finish(&seen).map_err(Failure::Safety)?;
        }
        Ok(())
    }

    /// Runs the final checks, and ends all checking. The machines can then hold another cluster.
    ///
    /// # Errors
    /// As [`World::finish`].
    pub fn dismiss_oracle(&mut self) -> Result<(), Failure> {
        self.finish()?;
        self.invariants.clear();
        self.copies = Copies::default();
        Ok(())
    }

    /// The offsets of a partition that an unclean election may have lost or given to other records. `None`: there was
    /// none.
    pub fn doubtful(&self, tp: &crate::history::Tp) -> Option<std::ops::Range<i64>> {
        self.invariants.iter().find_map(|invariant| invariant.doubtful(tp))
    }

    /// Lets other invariants check the run. No node may have started yet.
    pub fn replace_oracle(&mut self, invariants: Vec<Box<dyn Invariant>>) {
        assert!(self.nodes.is_empty(), "an oracle must see the whole run");
        self.invariants = invariants;
    }

    /// Lets a further invariant check the run from now on.
    pub fn add_invariant(&mut self, invariant: Box<dyn Invariant>) {
        self.invariants.push(invariant);
    }

    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    pub fn seed(&self) -> Seed {
        self.seed
    }

    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    pub fn recorder(&self) -> &Recorder {
        &self.recorder
    }
}

/// Nodes.
impl World {
    /// State of the running nodes after the last step.
    pub fn views(&self) -> &BTreeMap<u64, NodeView> {
        &self.views
    }

    /// Chooses the cluster whose partitions and groups reports show, in a world with several.
    pub fn report_on(&mut self, nodes: RangeInclusive<u64>) {
        self.reported = nodes;
    }

    /// The [views](World::views) of that cluster.
    pub fn reported_views(&self) -> impl Iterator<Item = &NodeView> {
        self.views.range(self.reported.clone()).map(|(_, view)| view)
    }

    pub fn node_ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// # Panics
    /// If there is no such node.
    pub fn node(&self, id: u64) -> &NodeHost {
        self.nodes.get(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }

    /// Addresses of all nodes for SDK clients, as `host:port,…`.
    pub fn bootstrap(&self) -> String {
        self.addresses(GRPC_PORT)
    }

    /// Address of one node for SDK clients.
    ///
    /// # Panics
    /// If there is no such node.
    pub fn address_of(&self, id: u64) -> String {
        format!("{}:{GRPC_PORT}", self.node(id).name())
    }

    /// Addresses of all nodes for Kafka clients.
    pub fn kafka_bootstrap(&self) -> String {
        self.addresses(KAFKA_PORT)
    }

    fn addresses(&self, port: u16) -> String {
        let all: Vec<String> = self.nodes.values().map(|node| format!("{}:{port}", node.name())).collect();
        all.join(",")
    }

    /// Puts a file on every machine that is added or gets an empty disk from now on.
    pub fn provide_file(&mut self, path: &Path, content: &[u8]) {
        self.files.push((path.to_owned(), content.to_vec()));
    }

    /// Gives a bucket to every machine that is added from now on.
    pub fn provide_bucket(&mut self, bucket: SimBucket) {
        self.bucket = Some(bucket);
    }

    pub fn bucket(&self) -> Option<&SimBucket> {
        self.bucket.as_ref()
    }

    fn provide_files(&self, id: u64) {
        let disk = &self.node(id).machine().disk;
        for (path, content) in &self.files {
            let directory = path.parent().expect("the path names a file");
            let written = disk.create_dir_all(directory);
            // A disk that a fault has filled refuses it.
            if let Err(error) = written.and_then(|()| disk.write_file_atomically(path, content)) {
                self.trace.note(self.node(id).name(), format_args!("lacks {}: {error}", path.display()));
            }
        }
    }

    /// Adds a machine with an empty disk and starts a node on it. `config` needs the node's id, and the
    /// cluster to form or join; addresses and the data directory are set here.
    pub fn add_node(&mut self, config: NodeConfig) {
        let id = config.node_id.0;
        let bucket = self.bucket.as_ref().map(SimBucket::connect);
        let node =
            NodeHost::new(config, &self.network, bucket, self.seed.fork("node").nth(id), self.trace.clone());
        let name = node.name().to_owned();
        let software = node.software();
        self.hosts.add(&name, software);
        self.copies.add_disk(id, node.machine().disk.clone());
        self.trace.note(&name, format_args!("starts for the first time"));
        assert!(self.nodes.insert(id, node).is_none(), "node {id} was added twice");
        self.provide_files(id);
    }

    /// Starts a node that does not run.
    pub fn start(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a node that was added");
        assert!(!node.is_up(), "node {id} runs already");
        node.begin_life();
        let name = node.name().to_owned();
        self.hosts.start(&name);
        self.trace.note(&name, format_args!("starts"));
    }

    /// Asks a node to shut down cleanly. It stays up until it has done so.
    pub fn stop(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a node that was added");
        node.stop();
        self.trace.note(node.name(), format_args!("is asked to stop"));
    }

    /// Changes the configuration for the next start.
    pub fn configure(&mut self, id: u64, change: impl FnOnce(&mut NodeConfig)) {
        self.nodes.get_mut(&id).expect("a node that was added").configure(change);
    }
}

/// Clients.
impl World {
    /// Lets the clients that are added from now on log in like this.
    pub fn log_in_as(&mut self, login: Login) {
        self.login = Some(login);
    }

    /// Starts a client process. It runs `software`, now and again after each [`World::restart_client`].
    pub fn add_client(&mut self, name: &str, software: ClientSoftware) {
        let interface = self.network.add_host(name);
        let seed = self.seed.fork("client").fork(name);
        let recorder = self.recorder.clone();
        let login = self.login.clone();
        let client = ClientHost::new(name, interface, software, seed, recorder, login);
        self.hosts.add(name, client.software());
        self.clients.insert(Arc::from(name), client);
    }

    pub fn client_names(&self) -> Vec<Arc<str>> {
        self.clients.keys().cloned().collect()
    }

    /// # Panics
    /// If there is no such client.
    pub fn client(&self, name: &str) -> &ClientHost {
        self.clients.get(name).unwrap_or_else(|| panic!("there is no client {name}"))
    }

    /// Whether its software is running; `false` after it has returned or while the process is dead.
    pub fn client_is_running(&self, name: &str) -> bool {
        self.hosts.is_running(name)
    }

    /// Whether its software has returned; `false` while the process is dead.
    pub fn client_has_returned(&self, name: &str) -> bool {
        self.hosts.has_returned(name)
    }

    /// Kills a client's process.
    pub fn crash_client(&mut self, name: &str) {
        self.clients.get_mut(name).expect("a client that was added").end_life();
        self.paused.remove(name);
        self.hosts.crash(name);
        self.trace.note(name, format_args!("is dead"));
    }

    pub fn restart_client(&mut self, name: &str) {
        self.clients.get_mut(name).expect("a client that was added").begin_life();
        self.hosts.start(name);
        self.trace.note(name, format_args!("starts again"));
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a host panicked").to_owned()
}
