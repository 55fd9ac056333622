//! `strandline fault`: breaks and heals the nodes of `strandline dev --faults`, through its HTTP route.

use super::dev::faults::{Fault, Outcome, PATH, Problem, Protocol, Request};
use crate::cli::{Global, parse_time};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::{list, table};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Uri;
use hyper::header::AUTHORIZATION;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Time beyond `--timeout` for the response, which says what took too long.
const RESPONSE_GRACE: Duration = Duration::from_secs(5);

/// Break and heal the nodes of `strandline dev --faults`
///
/// Each command returns when its fault is in effect, and names the node that it hit. A fault lasts until it is
/// healed.
///
/// TARGET is a node id, "leader of TOPIC-PARTITION", "follower of TOPIC-PARTITION", "coordinator of GROUP" or
/// "metadata leader". A cluster with --secure needs --token-file DATA_DIR/client/faults.token.
#[derive(Debug, clap::Args)]
pub struct FaultArgs {
    /// Address of the route for faults, as `strandline dev --faults` prints it
    #[arg(long, global = true, default_value = "http://127.0.0.1:7270", value_name = "URL", value_parser = parse_url)]
    url: Uri,
    #[command(subcommand)]
    command: FaultCommand,
}

#[derive(Debug, clap::Subcommand)]
enum FaultCommand {
    /// Kill a node with SIGKILL; it stays down until it is healed
    #[command(after_help = "\
Examples:
    strandline fault kill 2
    strandline fault kill the leader of orders-3 --wait")]
    Kill(OutageArgs),
    /// Suspend a node with SIGSTOP: its connections stay open, and it does not respond
    #[command(after_help = "\
Examples:
    strandline fault freeze the coordinator of billing")]
    Freeze(OutageArgs),
    /// Cut a node off from the other nodes, in both directions; clients still reach it
    #[command(after_help = "\
Examples:
    strandline fault isolate the metadata leader
    strandline fault isolate 2 --clients")]
    Isolate {
        #[command(flatten)]
        node: OutageArgs,
        /// Cut it off from clients as well
        #[arg(long)]
        clients: bool,
    },
    /// Delay all that a node sends to clients and other nodes
    #[command(after_help = "\
Examples:
    strandline fault slow a follower of orders-3 --delay 1s")]
    Slow {
        /// Node id or role
        #[arg(required = true)]
        target: Vec<String>,
        /// Delay, up to 60s [default: 200ms]
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        delay: Option<Duration>,
    },
    /// Store the next write of records, and close its connection instead of sending the response
    #[command(after_help = "\
Examples:
    strandline fault drop-response
    strandline fault drop-response the leader of orders-3 --protocol kafka")]
    DropResponse {
        /// Node id or role; the leader of a partition means a write to that partition, at any node [default: any node]
        target: Vec<String>,
        /// Only a write by this protocol
        #[arg(long)]
        protocol: Option<Protocol>,
    },
    /// End the faults of one node or all, and wait until they are back and in sync
    #[command(after_help = "\
Examples:
    strandline fault heal
    strandline fault heal 2 --timeout 2m")]
    Heal {
        /// Node id [default: all nodes]
        target: Vec<String>,
    },
    /// Show the faults that are in effect
    #[command(after_help = "\
Examples:
    strandline fault list --url http://127.0.0.1:41237")]
    List,
}

// Not a doc comment, which would replace the command's description in `--help`.
#[derive(Debug, clap::Args)]
struct OutageArgs {
    /// Node id or role
    #[arg(required = true)]
    target: Vec<String>,
    /// Also wait until the other nodes have taken over
    #[arg(long)]
    wait: bool,
}

pub async fn run(args: FaultArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let of = |fault, words: Vec<String>| Request::new(fault, (!words.is_empty()).then(|| words.join(" ")));
    let outage = |fault, node: OutageArgs| Request { wait: node.wait, ..of(fault, node.target) };
    let request = match args.command {
        FaultCommand::Kill(node) => outage(Fault::Kill, node),
        FaultCommand::Freeze(node) => outage(Fault::Freeze, node),
        FaultCommand::Isolate { node, clients } => Request { clients, ..outage(Fault::Isolate, node) },
        FaultCommand::Slow { target, delay } => {
            Request { delay_ms: delay.map(millis), ..of(Fault::Slow, target) }
        }
        FaultCommand::DropResponse { target, protocol } => {
            Request { protocol, ..of(Fault::DropResponse, target) }
        }
        FaultCommand::Heal { target } => of(Fault::Heal, target),
        FaultCommand::List => {
            let faults: Value = call(&args.url, None, global).await?;
            return out.show(&faults, || describe(&faults));
        }
    };
    let request = Request { timeout_ms: Some(millis(global.timeout)), ..request };
    let outcome: Outcome = call(&args.url, Some(&request), global).await?;
    out.show(&outcome, || outcome.message.clone())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn describe(faults: &Value) -> String {
    let rows = faults["nodes"].as_array().into_iter().flatten().map(|node| {
        let flags = ["killed", "frozen", "isolated", "isolated_from_clients"];
        let set = flags.into_iter().filter(|flag| node[*flag] == true).map(|flag| flag.replace('_', "-"));
        let slow = node["delay_ms"].as_u64().filter(|ms| *ms > 0).map(|ms| format!("slow-{ms}ms"));
        [node["node"].to_string(), list(node["pid"].as_u64()), list(set.chain(slow))]
    });
    let next = if faults["drop_response"].is_null() { "" } else { "; the next write loses its response" };
    format!(
        "{}\n\nresponses dropped: {}{next}",
        table(["node", "pid", "faults"], rows),
        faults["responses_dropped"]
    )
}

/// Posts a request, or gets the faults in effect without one.
async fn call<T: DeserializeOwned>(
    url: &Uri,
    request: Option<&Request>,
    global: &Global,
) -> Result<T, Failure> {
    let mut head = if request.is_some() { hyper::Request::post(url) } else { hyper::Request::get(url) };
    if let Some(path) = &global.login.token_file {
        let token = std::fs::read_to_string(path).map_err(|error| Failure::file("read", path, &error))?;
        head = head.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
    }
    let body = request.map(|request| serde_json::to_vec(request).expect("our own types serialise"));
    let request = head
        .body(Full::new(Bytes::from(body.unwrap_or_default())))
        .map_err(|_| Failure::usage("the file of --token-file does not hold a token"))?;
    let not_ours = |why: &dyn std::fmt::Display| {
        Failure::new(Exit::Failure, format_args!("{url} does not respond as the route for faults: {why}"))
            .hint("`strandline dev --faults` prints the address for --url; the ports of nodes have no such route")
    };
    let exchange = async {
        let response = Client::builder(TokioExecutor::new()).build_http().request(request).await.map_err(|error| {
            if error.is_connect() {
                Failure::new(Exit::Unreachable, format_args!("cannot connect to {url}"))
                    .hint("start the cluster with `strandline dev --faults`, and give the address that it prints with --url")
            } else {
                not_ours(&error)
            }
        })?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok::<_, Failure>((status, body.map_err(|error| not_ours(&error))?.to_bytes()))
    };
    let (status, body) = tokio::time::timeout(global.timeout.saturating_add(RESPONSE_GRACE), exchange)
        .await
        .map_err(|_| Failure::new(Exit::OutcomeUnknown, format_args!("{url} has not responded in time")))??;
    if !status.is_success() {
        let problem = serde_json::from_slice::<Problem>(&body).map_err(|_| not_ours(&status))?;
        return Err(problem.into_failure(status));
    }
    serde_json::from_slice(&body).map_err(|error| not_ours(&error))
}

/// Parses `HOST:PORT`, with or without scheme and path.
fn parse_url(text: &str) -> Result<Uri, String> {
    let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    let address = address.strip_suffix(PATH).unwrap_or(address);
    let url = format!("http://{address}{PATH}").parse().ok().filter(|_| !address.contains('/'));
    url.ok_or_else(|| "give an address such as http://127.0.0.1:7270".to_owned())
}
