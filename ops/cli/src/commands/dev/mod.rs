//! `strandline dev`: runs a cluster on this machine until Ctrl-C, with one process for each node.
//!
//! ```text
//! plan ─▶ ports free? ─▶ start nodes ─▶ table ─▶ all unfenced ─▶ "ready …" ─▶ watch ─▶ Ctrl-C ─▶ stop all
//!                            ▲                                                  │
//!                            └──────────────── 3 s ◀──── a node dies ◀──────────┘
//! ```
//!
//! Each node is this program, started again as `strandline serve`. Nodes know nothing about the [`faults`] of
//! `dev`. They only pass it the requests for the [`demonstration`].

mod addresses;
mod data_dir;
mod demonstration;
pub mod faults;
mod lifetime;
mod node_process;
mod plan;
mod ready;
mod report;
mod security;
mod supervisor;
mod user_config;

pub use demonstration::DevForwarder;

use super::apply::Declaration;
use crate::exit::Failure;
use crate::output::Output;
use crate::signals::Signals;
use addresses::{Reservations, parse_advertised_host, parse_host};
use data_dir::DataDir;
use lifetime::{StopWith, TemporaryDir};
use plan::Plan;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use supervisor::Supervisor;
use user_config::UserConfig;

/// Run a cluster for development or tests on this machine until Ctrl-C
///
/// Starts each node as a process, prints a table of them and, once they serve, a line that begins with
/// `ready`. With --json, that line has the event `ready` and all addresses. Each node keeps its data, its `pid`
/// and its `log.txt` in DATA_DIR/node-ID. The next start with the same directory continues with the same data;
/// with more --nodes than before, the new ones join the cluster.
///
/// A node that dies is started again after 3 seconds (try it with kill -9). One that was removed from the
/// cluster is not. The nodes end with this command, even if it is killed.
///
/// The demonstration that a dashboard starts runs in this process, and continues when any node is killed.
///
/// These nodes create a topic when a producer first writes to it, as Apache Kafka does
/// (auto.create.topics.enable). Nodes of `strandline serve` do so only if configured.
///
/// Variables such as STRANDLINE_NUM_PARTITIONS, the file of STRANDLINE_CONFIG and flags after -- configure every
/// node. Addresses (listen.*, advertise.*, listeners) can be set that way only with --nodes 1.
///
/// With --secure, all connections use TLS and clients must authenticate. DATA_DIR/client has the settings of the user
/// `admin` for every kind of client, and DATA_DIR/client/demo those of `demo`, who may use demo.* only.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline dev
    strandline dev --nodes 1 --data-dir /tmp/one
    strandline dev --nodes 1 --host 0.0.0.0                 in a container with published ports
    strandline dev --secure --data-dir ./secured            encrypted, with users and ACLs
    strandline dev --grpc-port 7080 --peer-port 7180 --no-restart
    strandline dev --apply topics.yaml                      begins with the topics of a file
    strandline dev --faults                                 breaks on command: see `strandline fault`
    strandline dev --json --free-ports --temporary --stop-with stdin       in a test suite
    strandline dev -- --log-level debug                     passes the flags after -- to every node
    strandline dev -- --auto-create-topics-enable false     refuses writes to topics that do not exist
    kill -9 $(cat strandline-data/node-2/pid)               kills a node, which is back after 3 seconds")]
pub struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=32))]
    pub nodes: u16,
    /// Directory for the data of the nodes [default: STRANDLINE_DATA_DIR, otherwise ./strandline-data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Keep the data in a new temporary directory, and remove it at the end
    #[arg(long, conflicts_with = "data_dir")]
    pub temporary: bool,
    /// IP address of the ports for clients; 0.0.0.0 opens them to the network, as a container needs
    #[arg(long, default_value = "127.0.0.1", value_name = "ADDRESS", value_parser = parse_host)]
    pub host: IpAddr,
    /// Name or address by which clients reach this machine [default: --host; localhost for 0.0.0.0 and ::]
    #[arg(long, value_name = "NAME", value_parser = parse_advertised_host)]
    pub advertise_host: Option<String>,
    /// gRPC port of node 1, for the SDK and this program; the other nodes use the next ports
    #[arg(long, default_value_t = 7070, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub grpc_port: u16,
    /// Port of node 1 for traffic between nodes; the other nodes use the next ports
    #[arg(long, default_value_t = 7170, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub peer_port: u16,
    /// Port of node 1 for Kafka clients; the other nodes use the next ports
    #[arg(long, default_value_t = 9092, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub kafka_port: u16,
    /// HTTP port of node 1, for the API and the dashboard; the other nodes use the next ports
    #[arg(long, default_value_t = 8080, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: u16,
    /// Let the system choose all ports, so that several clusters can run side by side
    #[arg(long, conflicts_with_all = ["grpc_port", "peer_port", "kafka_port", "http_port", "faults_port"])]
    pub free_ports: bool,
    /// Put proxies in front of the nodes, and accept faults from `strandline fault` and over HTTP
    #[arg(long)]
    pub faults: bool,
    /// With --faults: port of the HTTP route for faults
    #[arg(long, default_value_t = 7270, value_name = "PORT", requires = "faults", value_parser = clap::value_parser!(u16).range(1..))]
    pub faults_port: u16,
    /// Also stop when the parent process ends, or when standard input is closed
    #[arg(long, value_name = "WHAT", value_delimiter = ',')]
    pub stop_with: Vec<StopWith>,
    /// Do not start nodes again when they die
    #[arg(long)]
    pub no_restart: bool,
    /// Pause before a node that died is started again
    #[arg(long, default_value = "3s", value_name = "TIME", value_parser = crate::cli::parse_time)]
    pub restart_after: Duration,
    /// Encrypt all connections, and require authentication
    #[arg(long)]
    pub secure: bool,
    /// With --secure: also secure a cluster that has run without it; its clients then need the new settings
    #[arg(long, requires = "secure")]
    pub convert: bool,
    /// Apply this file or directory of `strandline apply` before the cluster is reported as ready; may be repeated
    #[arg(long, value_name = "FILE")]
    pub apply: Vec<PathBuf>,
    /// Flags of `strandline serve`, passed to every node
    #[arg(last = true, value_name = "NODE FLAGS")]
    pub node_flags: Vec<String>,
}

pub fn run(args: DevArgs, _global: &crate::cli::Global, out: Output) -> Result<(), Failure> {
    let declaration = if args.apply.is_empty() { None } else { Some(Declaration::read(&args.apply, None)?) };
    // Single-threaded on purpose: the kernel kills a node when the thread that started it ends.
    let cluster = async { tokio::task::LocalSet::new().run_until(run_cluster(args, declaration, out)).await };
    super::run_on_threads(1, Box::pin(cluster))
}

async fn run_cluster(args: DevArgs, declaration: Option<Declaration>, out: Output) -> Result<(), Failure> {
    // First, because process 1 of a container does not get signals for which it has no handler.
    let signals = Signals::listen_as_server()?;
    let abandoned = lifetime::abandoned(&args.stop_with);
    let user_config = UserConfig::of_this_process(&args.node_flags);
    let temporary = args.temporary.then(TemporaryDir::create).transpose()?;
    let path = match (&temporary, &args.data_dir) {
        (Some(temporary), _) => temporary.path().to_owned(),
        (None, Some(path)) => path.clone(),
        (None, None) => user_config.data_dir()?,
    };
    let mut dir = DataDir::open(&path)?;
    let mut reservations = Reservations::default();
    let plan = Plan::new(&args, &path, user_config, &dir.node_states()?, &mut reservations)?;
    reservations.share();
    plan.check_ports()?;
    dir.create()?;
    plan.joining().try_for_each(|id| dir.mark_joining(id))?;
    if let Some(security) = &plan.security {
        security.prepare(&plan.nodes)?;
        if !args.secure {
            let data = path.display();
            out.remark(&format!(
                "{data} is secured, as with --secure; without {data}/security it would not be"
            ));
        }
    }
    Supervisor::start(plan, dir, &args, declaration, out)?.watch(signals, abandoned).await
}
