//! [`Env`] of a simulated node: simulated network, disk and clock, workers on simulated time, and randomness
//! from the seed. Each life of a node has its own.

use crate::clock::WallClock;
use crate::device::Device;
use crate::life::Life;
use crate::net::{Connections, Net};
use crate::network::Interface;
use crate::seeds::Seed;
use crate::trace::Trace;
use crate::workers::{DiskPace, SimWorkers};
use crate::workload::access::provider;
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::Arc;
use strandline_bucket::{Bucket, UploadSizes};
use strandline_metadata::MetadataVersion;
use strandline_node::config::NodeConfig;
use strandline_node::env::{Env, Listener};
use strandline_raft::io::{BoxedIo, Connect};
use strandline_raft::{MemoryStateStore, StateStore};
use strandline_storage::CommitMode;
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::worker::WorkerHost;
use strandline_testbed::bucket::{SMALL_SIZES, SimBucket};

pub struct SimEnv {
    host: Arc<str>,
    net: Net,
    device: Device,
    workers: Arc<SimWorkers>,
    clock: WallClock,
    bucket: Option<SimBucket>,
    life: Life,
    release: MetadataVersion,
    seed: Seed,
    trace: Trace,
}

/// State of a machine that outlives its processes.
#[derive(Clone, Debug)]
pub struct Machine {
    pub host: Arc<str>,
    pub interface: Interface,
    pub disk: SimDisk,
    pub pace: DiskPace,
    pub device: Device,
    pub clock: WallClock,
    pub connections: Connections,
    pub bucket: Option<SimBucket>,
}

impl SimEnv {
    /// `seed` must differ between lives.
    pub fn new(machine: &Machine, life: Life, seed: Seed, trace: Trace) -> SimEnv {
        let Machine { host, interface, disk, pace, device, clock, connections, bucket } = machine.clone();
        let dying = life.clone();
        let told = trace.clone();
        let name = host.clone();
        let on_fatal = move |what: &str, error: &io::Error| {
            told.note(&name, format_args!("ends itself: {what}: {error}"));
            dying.end(format!("{what}: {error}"));
        };
        let workers =
            SimWorkers::new(seed.fork("workers").value(), life.clone(), disk, pace, Arc::new(on_fatal));
        let net = Net::new(host.clone(), interface, life.clone(), trace.clone(), connections);
        SimEnv {
            host,
            net,
            device,
            workers: Arc::new(workers),
            clock,
            bucket,
            life,
            release: MetadataVersion::LATEST,
            seed,
            trace,
        }
    }

    /// Makes the node act as a release whose newest metadata version is this.
    pub fn with_release(self, release: u32) -> SimEnv {
        SimEnv { release: MetadataVersion(release), ..self }
    }
}

impl std::fmt::Debug for SimEnv {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimEnv({})", self.host)
    }
}

impl Env for SimEnv {
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.device.clone())
    }

    fn commit_mode(&self) -> CommitMode {
        self.device.commit_mode()
    }

    fn workers(&self) -> Arc<dyn WorkerHost> {
        self.workers.clone()
    }

    fn connect(&self) -> Connect {
        let net = self.net.clone();
        Arc::new(move |address: String| {
            if address == provider::ADDRESS {
                return Box::pin(async { Ok(provider::connect()) });
            }
            let net = net.clone();
            Box::pin(async move { Ok(Box::new(net.connect(address).await?) as BoxedIo) })
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(self.net.clone().listen(addr).await?) as Box<dyn Listener>) })
    }

    fn wall_clock_ms(&self) -> i64 {
        self.clock.read_ms(self.trace.now_us())
    }

    fn metadata_version_max(&self) -> MetadataVersion {
        self.release
    }

    fn fork_seed(&self, stream: &str) -> u64 {
        self.seed.fork(stream).value()
    }

    fn state_store(&self, _: &Path) -> Box<dyn StateStore> {
        // Derived state, lost at every crash: each start rebuilds it from the snapshot and the log.
        Box::new(MemoryStateStore::default())
    }

    fn bucket(&self, _: &NodeConfig) -> Result<Option<Arc<dyn Bucket>>, String> {
        Ok(self.bucket.clone().map(|bucket| Arc::new(bucket) as Arc<dyn Bucket>))
    }

    fn tier_sizes(&self) -> UploadSizes {
        SMALL_SIZES
    }

    fn die(&self, what: &str, error: &io::Error) {
        self.trace.note(&self.host, format_args!("ends itself: {what}: {error}"));
        self.life.end(format!("{what}: {error}"));
    }
}
