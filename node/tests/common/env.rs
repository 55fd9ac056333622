//! The [`Env`] of a node in a test.

use futures::future::{BoxFuture, ready};
use std::io;
use std::path::Path;
use std::sync::Arc;
use strandline_bucket::{Bucket, UploadSizes};
use strandline_metadata::MetadataVersion;
use strandline_node::config::NodeConfig;
use strandline_node::env::{Env, Listener};
use strandline_raft::io::{BoxedIo, Connect};
use strandline_raft::{MemoryStateStore, StateStore};
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::worker::WorkerHost;
use strandline_testbed::bucket::SimBucket;
use strandline_testbed::net;

#[derive(Debug)]
pub struct TestEnv {
    pub disk: SimDisk,
    pub workers: Arc<dyn WorkerHost>,
    pub seed: u64,
    pub clock_ahead_ms: i64,
    pub metadata_version_max: MetadataVersion,
    pub bucket: Option<SimBucket>,
    pub tier_sizes: UploadSizes,
}

impl Env for TestEnv {
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }
    fn workers(&self) -> Arc<dyn WorkerHost> {
        self.workers.clone()
    }
    fn connect(&self) -> Connect {
        Arc::new(|address: String| Box::pin(async move { Ok(Box::new(net::connect(&address)?) as BoxedIo) }))
    }
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(ready(net::listen(addr).map(|listening| listener(addr, Some(listening)))))
    }
    fn reserve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(ready(Ok(listener(addr, None))))
    }
    fn wall_clock_ms(&self) -> i64 {
        strandline_testbed::wall_clock_ms() + self.clock_ahead_ms
    }
    fn fork_seed(&self, stream: &str) -> u64 {
        // FNV-1a, which unlike the standard hasher is the same with each compiler.
        let bytes = self.seed.to_le_bytes().into_iter().chain(stream.bytes());
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    }
    fn state_store(&self, _: &Path) -> Box<dyn StateStore> {
        Box::new(MemoryStateStore::default())
    }
    fn metadata_version_max(&self) -> MetadataVersion {
        self.metadata_version_max
    }
    fn bucket(&self, _: &NodeConfig) -> Result<Option<Arc<dyn Bucket>>, String> {
        Ok(self.bucket.clone().map(|bucket| Arc::new(bucket) as Arc<dyn Bucket>))
    }
    fn tier_sizes(&self) -> UploadSizes {
        self.tier_sizes
    }
    fn die(&self, what: &str, error: &io::Error) {
        panic!("{what}: {error}");
    }
}

struct TestListener {
    address: String,
    /// `None` until the first `accept` if the address is only reserved.
    listening: Option<net::Listener>,
    /// Port of the last client. All clients have one host.
    remote_port: u16,
}

fn listener(address: &str, listening: Option<net::Listener>) -> Box<dyn Listener> {
    Box::new(TestListener { address: address.to_owned(), listening, remote_port: 32_768 })
}

impl Listener for TestListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedIo, Arc<str>)>> {
        Box::pin(async move {
            let listening = self.listening.get_or_insert_with(|| net::listen(&self.address).unwrap());
            let stream = listening.accept().await;
            self.remote_port = self.remote_port.wrapping_add(1);
            Ok((Box::new(stream) as BoxedIo, Arc::from(format!("127.0.0.1:{}", self.remote_port))))
        })
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.address.clone())
    }
}
