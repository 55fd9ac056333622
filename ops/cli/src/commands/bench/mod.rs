//! `strandline bench`: measures a cluster from a client.
//!
//! Every result says what was measured: topic, partitions, replicas, acks and flush mode. CPU time is that of
//! the client and, with `--data-dir` (of `strandline dev`) or `--pids`, also that of the nodes.
//!
//! The commands share [`pace`] (due times), [`cpu`] and the histograms of [`report`]. `load` limits the number of its
//! requests in flight. `produce` and `latency` use a [`sender`], which only the producer's buffer limits.

mod consume;
mod cpu;
mod latency;
mod load;
mod pace;
mod produce;
mod report;
mod sender;

use crate::cli::{Global, parse_pair, parse_size, parse_time};
use crate::exit::Failure;
use crate::output::Output;
use crate::producer_args::ProducerArgs;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::{Acks, Admin, ErrorCode, NewTopic, OffsetSpec, TopicPartition};

/// Interval between updates of the live figures.
const DRAW_EVERY: Duration = Duration::from_millis(500);

/// Measure throughput and latency of a cluster, or put load on it
#[derive(Debug, clap::Subcommand)]
pub enum BenchCommand {
    Produce(ProduceArgs),
    Consume(ConsumeArgs),
    Latency(LatencyArgs),
    Load(Box<load::LoadArgs>),
}

impl BenchCommand {
    /// Threads of the runtime, if the command does not use the default.
    pub fn threads(&self) -> Option<usize> {
        match self {
            BenchCommand::Load(args) => Some(args.threads as usize),
            _ => None,
        }
    }
}

/// The topic to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct TopicArgs {
    /// Topic; created if it does not exist
    #[arg(long, default_value = "bench", value_name = "NAME")]
    pub topic: String,
    /// Number of partitions if the topic is created
    #[arg(long, default_value_t = 12, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: i32,
    /// Replicas of each partition if the topic is created; the cluster's default if not given
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(i32).range(1..))]
    pub replication: Option<i32>,
    /// Configuration if the topic is created, such as flush=interval; may be repeated
    #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_pair)]
    pub configs: Vec<(String, String)>,
}

/// Processes whose CPU time is measured besides that of this one.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct CpuArgs {
    /// Measure the CPU time of these processes as that of the cluster
    #[arg(long, value_name = "PID,…", value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Measure the CPU time of the nodes of the `strandline dev` that uses this data directory
    #[arg(long, value_name = "DIR", conflicts_with = "pids")]
    pub data_dir: Option<PathBuf>,
}

/// Measure writing: throughput, time to acknowledgement, CPU time
///
/// Records are random bytes without a key, unless --unique-keys is given. The time to acknowledgement is
/// measured on a sample of the records. It counts from when a record was due (with --rate) or was handed to
/// the producer.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline bench produce
    strandline bench produce --size 1024 --partitions 12 --replication 3 --duration 30s --data-dir strandline-data
    strandline bench produce --rate 10000 --acks leader --producers 4 --json")]
pub struct ProduceArgs {
    #[command(flatten)]
    pub topic: TopicArgs,
    /// Size of a record's value
    #[arg(long, default_value = "1024", value_parser = parse_size, value_name = "BYTES")]
    pub size: u64,
    /// Give each record a unique key of 16 bytes
    #[arg(long)]
    pub unique_keys: bool,
    /// Records per second of all producers together; as many as possible if not given
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// How long to send records
    #[arg(long, default_value = "10s", value_parser = parse_time, value_name = "TIME")]
    pub duration: Duration,
    /// Stop after this many records
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub records: Option<u64>,
    /// Independent producers, each with its own connections
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=256))]
    pub producers: u64,
    #[command(flatten)]
    pub producer: ProducerArgs,
    #[command(flatten)]
    pub cpu: CpuArgs,
}

/// Measure reading: throughput, time between records, CPU time
///
/// Reads all partitions from the start, without a group, up to the end offsets that they have when the
/// command starts.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline bench produce --duration 30s && strandline bench consume
    strandline bench consume --topic orders --duration 60s --json")]
pub struct ConsumeArgs {
    /// Topic to read
    #[arg(long, default_value = "bench", value_name = "NAME")]
    pub topic: String,
    /// Maximum time to read
    #[arg(long, default_value = "60s", value_parser = parse_time, value_name = "TIME")]
    pub duration: Duration,
    #[command(flatten)]
    pub cpu: CpuArgs,
}

/// Measure latency: from sending a record to its acknowledgement and to its arrival at a consumer
///
/// One record is due every 1/RATE seconds. Times count from when a record was due, even if it was sent late.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline bench latency
    strandline bench latency --rate 1000 --size 100 --duration 30s --json")]
pub struct LatencyArgs {
    #[command(flatten)]
    pub topic: TopicArgs,
    /// Size of a record's value
    #[arg(long, default_value = "100", value_parser = parse_size, value_name = "BYTES")]
    pub size: u64,
    /// Records per second
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: u64,
    /// How long to send records
    #[arg(long, default_value = "10s", value_parser = parse_time, value_name = "TIME")]
    pub duration: Duration,
    /// Acknowledgement to wait for
    #[arg(long, default_value = "all", value_parser = crate::producer_args::acks(), value_name = "WHEN")]
    pub acks: Acks,
    #[command(flatten)]
    pub cpu: CpuArgs,
}

pub async fn run(command: BenchCommand, global: &Global, out: Output) -> Result<(), Failure> {
    out.remark_if_unoptimized();
    match command {
        BenchCommand::Produce(args) => produce::run(&args, global, out).await,
        BenchCommand::Consume(args) => consume::run(&args, global, out).await,
        BenchCommand::Latency(args) => latency::run(&args, global, out).await,
        BenchCommand::Load(args) => load::run(&args, global, out).await,
    }
}

fn acks_name(acks: Acks) -> &'static str {
    match acks {
        Acks::All => "all",
        Acks::Leader => "leader",
        Acks::None => "none",
    }
}

/// The measured topic.
#[derive(Clone, Debug, serde::Serialize)]
struct Target {
    topic: String,
    partitions: usize,
    replicas: usize,
    /// The topic's flush mode, which determines what an acknowledgement means.
    flush: String,
}

impl Target {
    async fn find(admin: &Admin, topic: &str) -> Result<Target, Failure> {
        let described = admin.describe_topic(topic).await?;
        let configs = admin.topic_configs(topic).await?;
        let flush = configs.into_iter().find(|config| config.name == "flush").map(|config| config.value);
        Ok(Target {
            topic: topic.to_owned(),
            partitions: described.partitions.len(),
            replicas: described.partitions.first().map_or(0, |p| p.replicas.len()),
            flush: flush.unwrap_or_default(),
        })
    }

    fn all_partitions(&self) -> Vec<TopicPartition> {
        (0..self.partitions as i32).map(|p| TopicPartition::new(self.topic.as_str(), p)).collect()
    }

    async fn end_offsets(&self, admin: &Admin) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let latest = self.all_partitions().into_iter().map(|tp| (tp, OffsetSpec::Latest));
        let listed = admin.list_offsets(latest.collect::<Vec<_>>()).await?;
        Ok(listed.into_iter().map(|(tp, listed)| (tp, listed.offset.unwrap_or(0))).collect())
    }

    /// Creates the topic first, if it does not exist.
    async fn prepare(admin: &Admin, args: &TopicArgs) -> Result<Target, Failure> {
        let mut topic = NewTopic::new(&args.topic).partitions(args.partitions);
        if let Some(replication) = args.replication {
            topic = topic.replication_factor(replication);
        }
        for (key, value) in &args.configs {
            topic = topic.config(key, value);
        }
        match admin.create_topic(topic).await {
            Ok(_) => {}
            Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
            Err(error) => return Err(error.into()),
        }
        Target::find(admin, &args.topic).await
    }
}
