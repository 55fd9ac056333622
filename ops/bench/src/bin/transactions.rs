//! Measures the processor time that a transaction costs the metadata of every node: its commands are encoded, decoded
//! and applied, the images published and received, and the changes written to the state store. Raft's log, the
//! network and the markers are not included.
//!
//! A transaction adds two partitions one after the other, as two leaders would, commits one offset, ends, and has its
//! markers confirmed: five commands. The ids take turns, and up to `--commands` of them share each entry.
#![allow(clippy::disallowed_methods, reason = "a benchmark on real files")]

use clap::{Parser, value_parser};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_bench::procs::rusage_seconds;
use strandline_metadata::command::tp;
use strandline_metadata::transactions::{ProducerIdentity, TransactionFlow, WrittenMarker};
use strandline_metadata::{
    Command, CommittedOffset, Delta, Image, MetadataVersion, ProposalOrder, Response, machine, snapshot,
};
use strandline_raft::{
    Applied, DEFERRED_ENTRIES, ImageFeed, ImageReceiver, SledStore, StateStore, StoredState,
};
use strandline_record::{BrokerEpoch, BrokerId, Offset, TopicId, TopicPartition, TransactionOutcome};
use uuid::Uuid;

/// The allocator of a node. Much of the state store's time is spent in it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TOPIC: TopicId = TopicId(Uuid::from_u128(1));
const PARTITIONS: usize = 1_000;
/// Tasks of a node that take every delta.
const RECEIVERS: usize = 4;
/// The rate for which the share of a core is shown.
const RATE: f64 = 5_000.0;

#[derive(Parser)]
#[command(about = "Measures the processor time of a transaction in the metadata")]
struct Args {
    /// Numbers of transactional ids, one run for each.
    #[arg(long, value_delimiter = ',', default_value = "1,1000,100000", value_parser = value_parser!(u32).range(1..=150_000))]
    ids: Vec<u32>,
    /// Transactions of each run.
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u32).range(1..))]
    transactions: u32,
    /// Most commands in an entry. 5 000 transactions in 2 000 entries make 12.
    #[arg(long, default_value_t = 12, value_parser = value_parser!(u32).range(1..=1024))]
    commands: u32,
    /// Directory for the state store. It must not exist, and is removed afterwards.
    #[arg(long, default_value = "transactions-data")]
    dir: PathBuf,
}

fn main() -> io::Result<()> {
    let args = Args::parse();
    std::fs::create_dir(&args.dir)?;
    println!(
        "{:>7} {:>14} {:>14} {:>16} {:>20}",
        "ids", "µs in memory", "µs in store", "core at 5 000/s", "snapshot"
    );
    let measured = args.ids.iter().try_for_each(|ids| measure(&args, *ids as usize));
    std::fs::remove_dir_all(&args.dir).and(measured)
}

fn measure(args: &Args, ids: usize) -> io::Result<()> {
    let mut node = Node::form(&args.dir.join("state"))?;
    let mut producers: Vec<Producer> = (0..ids).map(|number| Producer::begin(&mut node, number)).collect();
    for wave in producers.chunks_mut(1024) {
        transact(&mut node, wave)?;
    }
    node.write()?;
    node.store_seconds = 0.0;

    let (began, mut done) = (cpu_seconds(), 0);
    while done < args.transactions as usize {
        for wave in producers.chunks_mut(args.commands as usize) {
            transact(&mut node, wave)?;
            done += wave.len();
        }
    }
    node.write()?;
    let all = cpu_seconds() - began;
    let micros = |seconds: f64| seconds * 1e6 / done as f64;
    let began = cpu_seconds();
    let bytes = snapshot::encode(&node.image).len();
    let snapshot = format!("{} KiB, {:.0} ms", bytes >> 10, (cpu_seconds() - began) * 1e3);
    let (memory, store) = (micros(all - node.store_seconds), micros(node.store_seconds));
    println!("{ids:>7} {memory:>14.1} {store:>14.1} {:>14.0} % {snapshot:>20}", micros(all) * RATE / 1e4);
    node.store.wipe()
}

/// Runs one transaction of each producer.
fn transact(node: &mut Node, producers: &mut [Producer]) -> io::Result<()> {
    for step in 0..2 {
        node.agree(producers.iter().map(|producer| producer.add(step)).collect());
    }
    node.agree(producers.iter().map(|producer| producer.commit_offset(node.image.index)).collect());
    let responses = node.agree(producers.iter().map(Producer::end).collect());
    node.agree(
        producers.iter_mut().zip(responses).map(|(producer, response)| producer.confirm(response)).collect(),
    );
    if node.image.index >= node.written + DEFERRED_ENTRIES { node.write() } else { Ok(()) }
}

struct Producer {
    id: Arc<str>,
    /// Each producer commits for its own pair of group and partition.
    group: Arc<str>,
    identity: ProducerIdentity,
    partitions: [TopicPartition; 2],
}

impl Producer {
    fn begin(node: &mut Node, number: usize) -> Producer {
        // As long as the ids of Kafka Streams, and not in the order of their turns.
        let process =
            Uuid::from_u128((number as u128).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835));
        let id: Arc<str> = format!("word-count-{process}-1").into();
        node.agree(vec![Command::BeginProducer {
            id: id.clone(),
            timeout_ms: 60_000,
            current: None,
            seen: 0,
        }]);
        let identity = node.image.transactions.get(&id).expect("it has begun").identity;
        let partitions = [number, number + 1].map(|number| tp(TOPIC, (number % PARTITIONS) as i32));
        Producer { id, group: format!("word-count-{}", number / PARTITIONS).into(), identity, partitions }
    }

    fn add(&self, step: usize) -> Command {
        let (id, identity, flow) = self.sender();
        Command::AddToTransaction {
            id,
            identity,
            flow,
            partitions: vec![self.partitions[step]],
            seen: 0,
            now_ms: 1,
        }
    }

    fn commit_offset(&self, index: u64) -> Command {
        let (id, identity, flow) = self.sender();
        let offset = CommittedOffset {
            offset: Offset(index as i64),
            leader_epoch: None,
            metadata: None,
            commit_time_ms: 1,
            origin: Default::default(),
        };
        let (group, offsets) = (self.group.clone(), vec![(self.partitions[0], offset)]);
        let command =
            Command::AddTransactionOffsets { id, identity, flow, group, member: None, offsets, now_ms: 1 };
        let order = ProposalOrder { proposer: 1, sequence: index, seen: index };
        Command::Ordered { order, command: Box::new(command) }
    }

    fn end(&self) -> Command {
        let (id, identity, flow) = self.sender();
        Command::EndTransaction { id, identity, flow, outcome: TransactionOutcome::Committed, seen: 0 }
    }

    fn confirm(&mut self, ended: Response) -> Command {
        let Response::Transaction(reply) = ended else { unreachable!("an end answers {ended:?}") };
        let (identity, number) = (self.identity, reply.ended.expect("it was open").number.0);
        self.identity = reply.identity;
        Command::MarkersWritten {
            markers: self.partitions.map(|tp| WrittenMarker { tp, identity, number }).into(),
        }
    }

    fn sender(&self) -> (Arc<str>, ProducerIdentity, TransactionFlow) {
        (self.id.clone(), self.identity, TransactionFlow::Implicit)
    }
}

/// The steps of Raft's state machine, on one thread.
struct Node {
    image: Image,
    feed: ImageFeed,
    receivers: Vec<ImageReceiver>,
    store: SledStore,
    /// The index in the store, and the changes since.
    written: u64,
    unwritten: Delta,
    store_seconds: f64,
}

impl Node {
    fn form(dir: &Path) -> io::Result<Node> {
        let feed = ImageFeed::default();
        let mut node = Node {
            image: Image::default(),
            receivers: vec![feed.subscribe(); RECEIVERS],
            feed,
            store: SledStore::new(dir),
            written: 0,
            unwritten: Delta { full: true, ..Delta::default() },
            store_seconds: 0.0,
        };
        let (cluster_id, id) = (Uuid::from_u128(2), BrokerId(1));
        node.agree(vec![
            Command::FormCluster { cluster_id, now_ms: 1, metadata_version: MetadataVersion::LATEST },
            Command::RegisterBroker {
                id,
                directory: cluster_id,
                cluster_id,
                endpoints: Default::default(),
                rack: None,
                clean_epoch: None,
                process: Default::default(),
            },
            Command::UnfenceBroker { id, epoch: BrokerEpoch(1) },
            Command::CreateTopic {
                id: TOPIC,
                name: "words".into(),
                assignments: vec![vec![id]; PARTITIONS],
                configs: Default::default(),
                now_ms: 1,
            },
        ]);
        node.write().map(|()| node)
    }

    /// Applies one entry.
    fn agree(&mut self, commands: Vec<Command>) -> Vec<Response> {
        let command = Command::decode(&Command::Batch(commands).encode()).expect("it was just encoded");
        let (index, mut delta) = (self.image.index + 1, Delta::default());
        let Response::Batch(responses) = machine::apply(&mut self.image, index, &command, &mut delta) else {
            unreachable!("a batch answers with a batch")
        };
        assert!(!responses.iter().any(|response| matches!(response, Response::Rejected(_))), "{responses:?}");
        self.feed.publish(Arc::new(self.image.clone()), delta.clone());
        self.unwritten.merge(delta);
        self.receivers.iter_mut().for_each(|receiver| drop(receiver.take()));
        responses
    }

    fn write(&mut self) -> io::Result<()> {
        let began = cpu_seconds();
        let state = StoredState { applied: Applied::default(), image: self.feed.image() };
        self.store.write(&state, &std::mem::take(&mut self.unwritten))?;
        self.written = self.image.index;
        self.store_seconds += cpu_seconds() - began;
        Ok(())
    }
}

fn cpu_seconds() -> f64 {
    rusage_seconds(libc::RUSAGE_SELF)
}
