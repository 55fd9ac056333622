//! A machine and the node on it, across restarts.

use crate::clock::WallClock;
use crate::device::{BadSectors, Device};
use crate::env::{Machine, SimEnv};
use crate::hosts::Software;
use crate::life::Life;
use crate::net::Connections;
use crate::network::Network;
use crate::observe::{NodeSetup, NodeView, Observer};
use crate::seeds::Seed;
use crate::trace::Trace;
use crate::workers::DiskPace;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use strandline_metadata::MetadataVersion;
use strandline_node::config::{HostPort, NodeConfig};
use strandline_node::inspect::Inspect;
use strandline_storage::disk::SimDisk;
use strandline_testbed::bucket::SimBucket;
use tokio::sync::oneshot;

use super::{GRPC_PORT, KAFKA_PORT, PEER_PORT};

/// Data directory of each node, on its own disk.
const DATA_DIR: &str = "/data";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    Up,
    /// The process is dead.
    Down,
    /// `node::run` returned: `None` after a clean stop, otherwise its error.
    Ended(Option<String>),
}

#[derive(Debug)]
pub struct NodeHost {
    shared: Arc<ProcessState>,
    observer: Observer,
}

/// State shared by the world and the node's process.
#[derive(Debug)]
struct ProcessState {
    id: u64,
    machine: Machine,
    seed: Seed,
    trace: Trace,
    current: Mutex<CurrentLife>,
}

/// The current life of a node.
#[derive(Debug)]
struct CurrentLife {
    config: NodeConfig,
    /// Newest metadata version of the installed release, and of the one that the process runs.
    installed: u32,
    running: u32,
    setup: NodeSetup,
    /// Number of this start, from 1.
    number: u64,
    life: Life,
    state: NodeState,
    inspect: Arc<Mutex<Option<Inspect>>>,
    /// For a last observation of a process that ended on its own.
    last: Option<Inspect>,
    stop: Option<oneshot::Sender<()>>,
}

impl NodeHost {
    pub(super) fn new(
        mut config: NodeConfig,
        network: &Network,
        bucket: Option<SimBucket>,
        seed: Seed,
        trace: Trace,
    ) -> NodeHost {
        let id = config.node_id.0;
        let host: Arc<str> = Arc::from(format!("node-{id}"));
        config.data_dir = PathBuf::from(DATA_DIR);
        config.listen_grpc = HostPort::new("0.0.0.0", GRPC_PORT);
        config.listen_peer = HostPort::new("0.0.0.0", PEER_PORT);
        config.advertise_grpc = Some(HostPort::new(&*host, GRPC_PORT));
        config.advertise_peer = Some(HostPort::new(&*host, PEER_PORT));
        config.advertise_kafka = config.listen_kafka.as_ref().map(|_| HostPort::new(&*host, KAFKA_PORT));
        let disk = SimDisk::new(seed.fork("disk").value());
        let pace = DiskPace::default();
        let machine = Machine {
            interface: network.add_host(&host),
            host,
            device: Device::new(disk.clone(), pace.clone()),
            disk,
            pace,
            clock: WallClock::default(),
            connections: Connections::default(),
            bucket,
        };
        let current = CurrentLife {
            config,
            installed: MetadataVersion::LATEST.0,
            running: MetadataVersion::LATEST.0,
            setup: NodeSetup::default(),
            number: 1,
            life: Life::default(),
            state: NodeState::Up,
            inspect: Arc::default(),
            last: None,
            stop: None,
        };
        let shared = ProcessState { id, machine, seed, trace, current: Mutex::new(current) };
        NodeHost { shared: Arc::new(shared), observer: Observer::default() }
    }

    pub fn id(&self) -> u64 {
        self.shared.id
    }

    /// Name in the network, such as `node-1`.
    pub fn name(&self) -> &str {
        &self.shared.machine.host
    }

    /// The machine's disk, clock and connections, which outlive its processes.
    pub fn machine(&self) -> &Machine {
        &self.shared.machine
    }

    pub fn state(&self) -> NodeState {
        self.shared.current.lock().state.clone()
    }

    pub fn is_up(&self) -> bool {
        self.shared.current.lock().state == NodeState::Up
    }

    /// Number of starts so far.
    pub fn lives(&self) -> u64 {
        self.shared.current.lock().number
    }

    /// View into the running node. `None` if no process runs or it is still opening its data directory.
    pub fn inspect(&self) -> Option<Inspect> {
        let current = self.shared.current.lock();
        let inspect = current.inspect.lock();
        inspect.clone().filter(|_| current.state == NodeState::Up)
    }

    pub fn config(&self) -> NodeConfig {
        self.shared.current.lock().config.clone()
    }

    /// Newest metadata version of the installed release.
    pub fn release(&self) -> u32 {
        self.shared.current.lock().installed
    }

    /// Installs a release whose newest metadata version is this, for the next start.
    pub fn install(&self, release: u32) {
        self.shared.current.lock().installed = release;
    }

    pub(super) fn configure(&mut self, change: impl FnOnce(&mut NodeConfig)) {
        change(&mut self.shared.current.lock().config);
    }

    pub(super) fn look(&mut self) -> Option<NodeView> {
        // A process that ended during a step may have sent responses about its last changes in that step.
        let inspect = self.inspect().or_else(|| self.shared.current.lock().last.take())?;
        let lives = self.lives();
        let mut view = self.observer.look(&inspect, lives, &self.shared.machine.disk);
        view.rotten |= self.shared.machine.device.bad_sectors() != BadSectors::Never;
        let current = self.shared.current.lock();
        view.release = current.running;
        view.setup = current.setup.clone();
        Some(view)
    }

    /// Whether the process ended itself, because of a failed disk or at a crash point.
    pub(super) fn has_ended_itself(&self) -> bool {
        let current = self.shared.current.lock();
        current.state == NodeState::Up && (current.life.is_over() || self.shared.machine.disk.is_crashed())
    }

    pub(super) fn end_life(&mut self) {
        let mut current = self.shared.current.lock();
        current.life.end("killed");
        current.state = NodeState::Down;
        current.last = None;
        *current.inspect.lock() = None;
        current.stop = None;
        self.observer = Observer::default();
    }

    pub(super) fn begin_life(&mut self) {
        let mut current = self.shared.current.lock();
        current.number += 1;
        current.life = Life::default();
        current.inspect = Arc::default();
        current.last = None;
        current.state = NodeState::Up;
    }

    pub(super) fn stop(&mut self) {
        if let Some(stop) = self.shared.current.lock().stop.take() {
            let _ = stop.send(());
        }
    }

    /// Code that the process runs from each start on.
    pub(super) fn software(&self) -> Software {
        let shared = self.shared.clone();
        Rc::new(move || Box::pin(shared.clone().live()))
    }
}

impl ProcessState {
    async fn live(self: Arc<Self>) {
        let (stop, stopped) = oneshot::channel();
        let (env, config, life, inspect) = {
            let mut current = self.current.lock();
            current.stop = Some(stop);
            let seed = self.seed.nth(current.number);
            let env = SimEnv::new(&self.machine, current.life.clone(), seed, self.trace.clone());
            current.running = current.installed;
            current.setup = NodeSetup {
                rack: current.config.broker_rack.as_deref().map(Arc::from),
                serves_kafka: current.config.listen_kafka.is_some(),
            };
            let env = env.with_release(current.running);
            (Arc::new(env), current.config.clone(), current.life.clone(), current.inspect.clone())
        };
        let shutdown = async {
            // The sender is dropped when the life ends otherwise.
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let on_start = move |node| *inspect.lock() = Some(node);
        let ended = strandline_node::run_observed(config, env, on_start, shutdown).await;
        if life.is_over() {
            return;
        }
        let error = ended.err().map(|error| error.to_string());
        match &error {
            None => self.trace.note(&self.machine.host, format_args!("has stopped")),
            Some(error) => self.trace.note(&self.machine.host, format_args!("ended: {error}")),
        }
        // Closes the file handles and releases the lock, as the end of a process does.
        life.end("ended");
        self.machine.disk.crash();
        let mut current = self.current.lock();
        current.state = NodeState::Ended(error);
        let last = current.inspect.lock().take();
        current.last = last;
    }
}
