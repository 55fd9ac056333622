//! Measures queries on the ingest pipeline's store when it holds millions of events. Fills a store, as the
//! processor of a gateway would, and runs the queries of `GET /api/aggregations` and `GET /api/events`.
//!
//! The events cover thirty days and are slightly out of order, like live events.
#![allow(clippy::disallowed_methods, reason = "a benchmark: clock and files are what it measures")]

use clap::Parser;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_ingest::normalise::{Amount, Event};
use strandline_ingest::store::{
    AggregateQuery, Batch, EventFilter, PostgresStore, Source, SqliteStore, Store, Verdict, Write,
};

const DEADLINE: Duration = Duration::from_secs(60);
/// Events per transaction, the processor's maximum.
const BATCH: i64 = 5_000;
const BEGIN_MS: i64 = 1_700_000_000_000;
const SPAN_MS: i64 = 30 * 24 * 3_600_000;
const CLIENTS: u32 = 500;
const METRICS: u32 = 20;
/// Number of times that each query runs.
const TIMES: usize = 20;

type Failure = Box<dyn std::error::Error>;

#[derive(Parser)]
#[command(about = "Fills the ingest pipeline's store and measures queries on it")]
struct Args {
    /// Number of events to fill the store with.
    #[arg(long, default_value_t = 10_000_000)]
    events: i64,
    /// File of a SQLite store. If it holds events, they are used instead of new ones.
    #[arg(long, default_value = "aggregates.sqlite")]
    file: PathBuf,
    /// PostgreSQL database to use instead, as postgres://USER@HOST/NAME.
    #[arg(long)]
    postgres: Option<String>,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let store: Arc<dyn Store> = match &args.postgres {
        Some(url) => Arc::new(PostgresStore::open(url, DEADLINE).await?),
        None => Arc::new(SqliteStore::open(&args.file, DEADLINE)?),
    };
    match store.totals().await?.processed {
        0 => fill(&*store, args.events).await?,
        events => println!("the store already holds {events} events"),
    }
    ask(&*store).await
}

fn event(rng: &mut StdRng, at: i64, of: i64) -> Event {
    let disorder = rng.random_range(-60_000..=0);
    Event {
        client: format!("client-{}", rng.random_range(0..CLIENTS)),
        metric: format!("metric-{}", rng.random_range(0..METRICS)),
        amount: Amount::from_event(&format!("{}.{:02}", rng.random_range(0..1000), rng.random_range(0..100)))
            .expect("a number"),
        time_ms: BEGIN_MS + (SPAN_MS as i128 * i128::from(at) / i128::from(of)) as i64 + disorder,
    }
}

async fn fill(store: &dyn Store, events: i64) -> Result<(), Failure> {
    let mut rng = StdRng::seed_from_u64(1);
    let source = Source { topic_id: [1; 16], partition: 0 };
    let (began, mut reported) = (Instant::now(), Instant::now());
    let mut from = 0;
    while from < events {
        let next = (from + BATCH).min(events);
        let write = |offset| {
            let event = event(&mut rng, offset, events);
            let (id, received_ms) = (event.id(), event.time_ms);
            Write {
                offset,
                tenant: Default::default(),
                id,
                received_ms,
                redriven: false,
                undated: false,
                verdict: Verdict::Processed(event),
                original: None,
            }
        };
        let writes = (from..next).map(write).collect();
        let batch = Batch { source, topic: "ingest.events".into(), from, next, epoch: -1, writes };
        store.apply(Arc::new([batch])).await?;
        from = next;
        if reported.elapsed() > Duration::from_secs(10) || from == events {
            reported = Instant::now();
            let rate = from as f64 / began.elapsed().as_secs_f64();
            println!("{from} of {events} events, {rate:.0} per second so far");
        }
    }
    Ok(())
}

async fn ask(store: &dyn Store) -> Result<(), Failure> {
    let mut rng = StdRng::seed_from_u64(2);
    let mut range = |longest: i64| {
        let from = BEGIN_MS + rng.random_range(0..SPAN_MS - longest);
        (Some(from), Some(from + rng.random_range(1..=longest)))
    };
    let client = Some("client-7".to_owned());
    println!("{:<58} {:>9} {:>9} {:>7}", "query", "p50", "max", "rows");
    for (name, by_client, by_metric, longest, of) in [
        ("everything, one group", false, false, None, None),
        ("everything, by client", true, false, None, None),
        ("everything, by metric", false, true, None, None),
        ("everything, by client and metric", true, true, None, None),
        ("one client, by metric", false, true, None, client.clone()),
        ("a range of up to 10 days, one group", false, false, Some(10), None),
        ("a range of up to 10 days, by client", true, false, Some(10), None),
        ("a range of up to 10 days, one client, by metric", false, true, Some(10), client.clone()),
    ] {
        let (mut took, mut groups) = (Vec::with_capacity(TIMES), 0);
        for _ in 0..TIMES {
            let (from_ms, to_ms) = longest.map_or((None, None), |days| range(days * 24 * 3_600_000));
            let query = AggregateQuery {
                tenant: Default::default(),
                client: of.clone(),
                metric: None,
                from_ms,
                to_ms,
                by_client,
                by_metric,
            };
            let asked = Instant::now();
            groups = store.aggregate(query).await?.len();
            took.push(asked.elapsed());
        }
        report(name, took, groups);
    }
    for (name, filter) in [
        ("the newest 100 events", EventFilter { limit: 100, ..EventFilter::default() }),
        ("the newest 100 of one client", EventFilter { client, limit: 100, ..EventFilter::default() }),
    ] {
        let (mut took, mut found) = (Vec::with_capacity(TIMES), 0);
        for _ in 0..TIMES {
            let asked = Instant::now();
            found = store.list(filter.clone()).await?.len();
            took.push(asked.elapsed());
        }
        report(name, took, found);
    }
    Ok(())
}

fn report(name: &str, mut took: Vec<Duration>, rows: usize) {
    took.sort_unstable();
    let ms = |at: usize| format!("{:.1} ms", took[at].as_secs_f64() * 1000.0);
    println!("{name:<58} {:>9} {:>9} {rows:>7}", ms(took.len() / 2), ms(took.len() - 1));
}
