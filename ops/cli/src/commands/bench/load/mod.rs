//! `strandline bench load`: sends requests at a rate, as many small clients would, over HTTP, gRPC or Kafka's
//! protocol.
//!
//! ```text
//!  args ─▶ prepare: topic, connections (http, grpc, kafka) ─▶ engine: schedule, slots, windows ─▶ report: text, JSON, HTML
//!             └──────────── --find-limit: a search names the next rate ◀──────────────────────────────┘
//! ```
//!
//! These modules use no clock and no network: [`search`] (the next rate to try), [`stats`] (outcomes),
//! [`events`] (contents of requests) and [`report`].

mod engine;
mod events;
mod grpc;
mod html;
mod http;
mod kafka;
mod machine;
mod plot;
mod report;
mod search;
mod stats;
mod timer;

use super::pace::{Rate, Schedule};
use super::{CpuArgs, TopicArgs, acks_name};
use crate::cli::{Global, parse_pair, parse_size, parse_time};
use crate::commands::connect;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes, human_ms, time_of_ms};
use crate::signals::Signals;
use engine::{Plan, Slot};
use events::{BodyFormat, Events};
use report::{Limit, Parameters, Report};
use search::Search;
use stats::Point;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::{Acks, Broker};

/// Highest rate that `--find-limit` tries, which is more than the generator of one machine can send.
const RATE_MAX: f64 = 2_000_000.0;

/// Send requests at a constant rate and measure how long each takes
///
/// Request n is due n/RATE seconds after the start, whatever happened to earlier ones (an open loop), and its
/// latency counts from then. So a cluster that stalls shows it in the latency of every request that it
/// delayed. Requests that find all connections busy are sent late, never skipped. The report says how late,
/// and how many were not sent at all before the end.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline dev                                                     in another terminal
    strandline bench load --topic bench --rate 5000 --duration 30s
    strandline bench load --topic bench --rate 20k --concurrency 500 --url http://127.0.0.1:8080
    strandline bench load --topic bench --find-limit --concurrency 500 --html report.html
    strandline bench load --path register --rate 10k --concurrency 200 --data-dir strandline-data
    strandline bench load --via kafka --rate max --json-file result.json")]
pub struct LoadArgs {
    /// Protocol of the requests; grpc is the SDK's producer
    #[arg(long, value_enum, default_value_t = Protocol::Http, value_name = "PROTOCOL")]
    pub via: Protocol,
    /// Requests per second (500, 20k), or max to send each request when the previous one has its response (a
    /// closed loop)
    #[arg(long, default_value = "1000", value_name = "R")]
    pub rate: Rate,
    /// Maximum number of requests in flight; over http each has its own connection
    #[arg(long, default_value_t = 64, value_name = "C", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    pub concurrency: u32,
    /// How long to measure
    #[arg(long, default_value = "10s", value_parser = parse_time, value_name = "TIME")]
    pub duration: Duration,
    /// How long to send requests before measuring begins
    #[arg(long, value_parser = parse_time, value_name = "TIME")]
    pub warmup: Option<Duration>,
    /// Size of a record's value, a JSON document
    #[arg(long, default_value = "200", value_parser = parse_size, value_name = "BYTES")]
    pub size: u64,
    /// Records per request
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub batch: u64,
    /// Number of different keys, or 0 for records without a key; all records of a request have the same one
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u64).range(..100_000_000))]
    pub keys: u64,
    /// Topic, created if it does not exist; by default the gateway's default topic over http, otherwise
    /// `bench`
    #[arg(long, value_name = "NAME")]
    pub topic: Option<String>,
    /// Number of partitions if the topic is created
    #[arg(long, default_value_t = 12, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: i32,
    /// Replicas of each partition if the topic is created; the cluster's default if not given
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(i32).range(1..))]
    pub replication: Option<i32>,
    /// Configuration if the topic is created, such as flush=interval; may be repeated
    #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_pair)]
    pub configs: Vec<(String, String)>,
    /// Gateways for --via http, over which connections are spread; by default those of the cluster that
    /// --bootstrap names
    #[arg(long, value_name = "URL,…", value_delimiter = ',', value_parser = http::parse_url)]
    pub url: Vec<String>,
    /// Endpoint of the gateways for --via http
    #[arg(long, value_enum, default_value_t = http::Path::Produce, value_name = "WHAT")]
    pub path: http::Path,
    /// Kafka listeners for --via kafka, of which one that responds is enough; by default those of the cluster
    /// that --bootstrap names
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub brokers: Vec<String>,
    /// Whether `url` or `brokers` has the addresses that the nodes advertise, because the user has given none.
    #[arg(skip)]
    pub uses_advertised_addresses: bool,
    /// Acknowledgement to wait for over grpc and kafka; over http it is always all
    #[arg(long, default_value = "all", value_parser = crate::producer_args::acks(), value_name = "WHEN")]
    pub acks: Acks,
    /// After a 429, pause the connection for as long as Retry-After says
    #[arg(long)]
    pub heed_retry_after: bool,
    /// Find the highest rate that holds (no 429, no error, 99 % reached, p99 within --limit-p99), beginning
    /// at --rate
    #[arg(long)]
    pub find_limit: bool,
    /// Highest p99 latency at which a rate holds
    #[arg(long, default_value = "1s", value_parser = parse_time, value_name = "TIME", requires = "find_limit")]
    pub limit_p99: Duration,
    /// Write the result to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub json_file: Option<PathBuf>,
    /// Write the result to this file as a self-contained HTML page with charts
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Threads of the generator
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=64))]
    pub threads: u64,
    #[command(flatten)]
    pub cpu: CpuArgs,
}

/// Protocol of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    Http,
    Grpc,
    Kafka,
}

pub async fn run(args: &LoadArgs, global: &Global, out: Output) -> Result<(), Failure> {
    if args.find_limit && args.rate == Rate::Max {
        return Err(Failure::usage("--find-limit cannot begin at --rate max")
            .hint("give --rate a number, or leave it out"));
    }
    if args.via == Protocol::Http && args.path == http::Path::Register && args.batch > 1 {
        return Err(Failure::usage(
            "--path register takes one event per request and cannot be used with --batch",
        )
        .hint("--path ingest --batch N sends arrays of events"));
    }
    // Each connection needs a descriptor. If there are too few, opening a connection reports it.
    let _ = crate::descriptors::raise_limit();
    let shape = match (args.via, args.path) {
        (Protocol::Http, http::Path::Produce) => BodyFormat::Produce,
        (Protocol::Http, _) => BodyFormat::Ingest,
        (Protocol::Grpc | Protocol::Kafka, _) => BodyFormat::Value,
    };
    let size = usize::try_from(args.size).map_err(|_| Failure::usage("--size is too large"))?;
    let started_ms = jiff::Timestamp::now().as_millisecond();
    let events = Events::new(shape, size, args.keys, started_ms).map_err(Failure::usage)?;
    let args = &with_addresses(args.clone(), global).await?;
    match args.via {
        Protocol::Http => {
            let slots = http::prepare(args, events, global.timeout).await?;
            if args.path == http::Path::Produce && args.topic.is_none() {
                out.remark(
                    "warning: the load goes to the gateway's default topic; --topic bench keeps it apart from your records",
                );
            }
            measure(args, global, out, slots).await
        }
        Protocol::Grpc => {
            let slots = grpc::prepare(args, events, global).await?;
            measure(args, global, out, slots).await
        }
        Protocol::Kafka => {
            let slots = kafka::prepare(args, events, global, out).await?;
            measure(args, global, out, slots).await
        }
    }
}

/// Adds the addresses that the command line leaves out. They come from the cluster itself: a default could
/// belong to another one.
async fn with_addresses(mut args: LoadArgs, global: &Global) -> Result<LoadArgs, Failure> {
    type Address = fn(Broker) -> String;
    let (given, address, what, key, flag): (_, Address, _, _, _) = match args.via {
        Protocol::Http => (&mut args.url, |node| node.http, "an HTTP gateway", "listen.http", "--url"),
        Protocol::Kafka => {
            (&mut args.brokers, |node| node.kafka, "a Kafka listener", "listen.kafka", "--brokers")
        }
        Protocol::Grpc => return Ok(args),
    };
    if given.is_empty() {
        let status = connect(global).await?.admin().cluster_status().await?;
        let up = status.brokers.into_iter().filter(|node| !node.fenced);
        given.extend(up.map(address).filter(|address| !address.is_empty()));
        args.uses_advertised_addresses = true;
    }
    if given.is_empty() {
        let message = format!("no node of the cluster at {} has {what}", global.bootstrap);
        return Err(Failure::new(Exit::NotFound, message)
            .hint(format_args!("set {key} on the nodes, or name the addresses with {flag}")));
    }
    Ok(args)
}

/// The topic of requests over gRPC or Kafka's protocol.
fn topic_args(args: &LoadArgs) -> TopicArgs {
    TopicArgs {
        topic: args.topic.clone().unwrap_or_else(|| "bench".to_owned()),
        partitions: args.partitions,
        replication: args.replication,
        configs: args.configs.clone(),
    }
}

fn parameters(args: &LoadArgs, global: &Global) -> Parameters {
    let (via, target, addresses) = match args.via {
        Protocol::Http => ("http", format!("POST {}", args.path.of(args.topic.as_deref())), args.url.clone()),
        Protocol::Grpc => {
            ("grpc", topic_args(args).topic, global.bootstrap.split(',').map(str::to_owned).collect())
        }
        Protocol::Kafka => ("kafka", topic_args(args).topic, args.brokers.clone()),
    };
    Parameters {
        via,
        target,
        addresses,
        concurrency: args.concurrency as usize,
        duration_seconds: args.duration.as_secs_f64(),
        warmup_seconds: args.warmup.unwrap_or_default().as_secs_f64(),
        record_bytes: args.size,
        records_per_request: args.batch,
        keys: args.keys,
        acks: acks_name(if args.via == Protocol::Http { Acks::All } else { args.acks }),
        threads: args.threads as usize,
        heeds_retry_after: args.heed_retry_after,
    }
}

/// Sends the requests and reports the result.
async fn measure<S: Slot>(
    args: &LoadArgs,
    global: &Global,
    out: Output,
    slots: Vec<S>,
) -> Result<(), Failure> {
    let parameters = parameters(args, global);
    let signals = Signals::listen()?;
    let mut generator =
        Generator { args, timeout: global.timeout, out, parameters, signals, slots: Some(slots) };
    let report =
        if args.find_limit { generator.find_limit().await? } else { generator.step(args.rate).await? };
    let json = || serde_json::to_string(&report).expect("our own types serialise");
    let write = |path: &PathBuf, text: String| {
        std::fs::write(path, text).map_err(|error| Failure::file("write", path, &error))
    };
    args.json_file.as_ref().map_or(Ok(()), |path| write(path, json() + "\n"))?;
    args.html.as_ref().map_or(Ok(()), |path| write(path, html::page(&report)))?;
    out.show(&report, || report.text())?;
    if report.interrupted {
        return Err(Failure::interrupted("interrupted"));
    }
    if report.requests.acknowledged == 0 {
        let most = report.errors.iter().max_by_key(|(_, count)| **count);
        let why = match most {
            Some((kind, count)) => format!("{count} × {kind}"),
            None if report.requests.refused > 0 => "all were refused".to_owned(),
            None => "none was sent".to_owned(),
        };
        return Err(Failure::new(Exit::Failure, format_args!("no request was acknowledged: {why}")));
    }
    Ok(())
}

/// Runs one or more measurements, one after another, through the same slots.
struct Generator<'a, S> {
    args: &'a LoadArgs,
    timeout: Duration,
    out: Output,
    parameters: Parameters,
    signals: Signals,
    slots: Option<Vec<S>>,
}

impl<S: Slot> Generator<'_, S> {
    async fn step(&mut self, rate: Rate) -> Result<Report, Failure> {
        let warmup = self.args.warmup.unwrap_or_default();
        let schedule = Schedule { rate, end: warmup + self.args.duration };
        let plan = Plan {
            schedule,
            warmup,
            timeout: self.timeout,
            heed_retry_after: self.args.heed_retry_after,
            exact: schedule.rate.is_low(),
        };
        let started_at = time_of_ms(jiff::Timestamp::now().as_millisecond());
        let out = self.out;
        out.remark(HEADINGS);
        let slots = self.slots.take().unwrap_or_default();
        let show = |point: &Point, warmup: bool| out.remark(&line(point, warmup));
        let (measurement, slots) = engine::run(plan, slots, &self.args.cpu, &mut self.signals, show).await?;
        self.slots = Some(slots);
        let asked = match rate {
            Rate::PerSecond(rate) => Some(rate),
            Rate::Max => None,
        };
        Ok(Report::of(self.parameters.clone(), asked, started_at, measurement))
    }

    /// Returns the report of the highest rate that held, or of the last one tried if none did.
    async fn find_limit(&mut self) -> Result<Report, Failure> {
        let Rate::PerSecond(first) = self.args.rate else { unreachable!("it was refused before") };
        let limit_p99_ms = self.args.limit_p99.as_secs_f64() * 1000.0;
        let mut search = Search::new(first, RATE_MAX);
        let mut steps = Vec::new();
        let mut best: Option<Report> = None;
        while let Some(rate) = search.next() {
            self.out.remark(&format!("--- {} requests/s", grouped(rate.round() as u64)));
            let report = self.step(Rate::PerSecond(rate)).await?;
            if report.interrupted {
                best.get_or_insert(report).interrupted = true;
                break;
            }
            let step = report.step(rate, limit_p99_ms);
            let verdict = step.why.as_ref().map_or("holds".to_owned(), |why| format!("does not hold: {why}"));
            self.out.remark(&format!("--- {} requests/s: {verdict}", grouped(rate.round() as u64)));
            search.record(step.holds);
            if step.holds || best.is_none() || search.held().is_none() {
                best = Some(report);
            }
            steps.push(step);
        }
        let mut report = best.expect("at least one rate is tried");
        report.limit = Some(Limit { requests_per_second: search.held(), limit_p99_ms, steps });
        Ok(report)
    }
}

const HEADINGS: &str =
    "     s     asked/s       ok/s      429/s   errors/s  in flight        p50        p99        lag";

/// Formats the figures of one second. Missing figures are dashes.
fn line(point: &Point, warmup: bool) -> String {
    let rate = |rate: f64| grouped(rate.round() as u64);
    let time = |ms: Option<f64>| ms.map_or("-".to_owned(), human_ms);
    let mut line = format!(
        "{:6.0} {:>11} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10}",
        point.t,
        point.asked.map_or("max".to_owned(), rate),
        rate(point.acknowledged),
        rate(point.refused),
        rate(point.failed),
        grouped(point.in_flight),
        time(point.p50_ms),
        time(point.p99_ms),
        time(point.lag_p99_ms),
    );
    if let Some(bytes) = point.cluster_memory_bytes {
        line.push_str(&format!("  nodes {}", human_bytes(bytes as f64)));
    }
    if warmup {
        line.push_str("  (warm-up)");
    }
    line
}
