//! Measures queries on the ingest pipeline's store when it holds millions of events. Fills a store, as the
//! processor of a gateway would, and runs the queries of aggregates, charts and lists.
//!
//! The events cover thirty days and are slightly out of order, like live events; or, with `--scattered`, in
//! random order, like those of `ops/tests/ingest-faults`.
#![allow(clippy::disallowed_methods, reason = "a benchmark: clock and files are what it measures")]

use clap::Parser;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_ingest::normalise::{Amount, Event};
use strandline_ingest::store::{
    AggregateQuery, Batch, EventFilter, PostgresStore, Rank, SeriesQuery, Source, SqliteStore, Store,
    StoreError, Verdict, Write,
};

const DEADLINE: Duration = Duration::from_secs(60);
/// Events per transaction, the processor's maximum.
const BATCH: i64 = 5_000;
const BEGIN_MS: i64 = 1_700_000_000_000;
const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
const SPAN_MS: i64 = 30 * DAY_MS;
/// Offset of Nepal from UTC, whose hours and days are the most work to add up.
const NEPAL_MS: i64 = 345 * MINUTE_MS;
const METRICS: u32 = 20;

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
    #[arg(long, visible_alias = "store")]
    postgres: Option<String>,
    /// Number of clients.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// Write the events in random order of time.
    #[arg(long)]
    scattered: bool,
    /// Number of times that each query runs.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    times: u32,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let store: Arc<dyn Store> = match &args.postgres {
        Some(url) => Arc::new(PostgresStore::open(url, DEADLINE).await?),
        None => Arc::new(SqliteStore::open(&args.file, DEADLINE)?),
    };
    match store.totals().await?.processed {
        0 => fill(&*store, &args).await?,
        events => println!("the store already holds {events} events"),
    }
    println!("{:<68} {:>9} {:>9} {:>9} {:>7}", "query", "p50", "p99", "max", "rows");
    aggregates(&*store, args.times).await?;
    charts(&*store, args.times).await?;
    lists(&*store, args.times).await
}

fn event(rng: &mut StdRng, at: i64, args: &Args) -> Event {
    let of = args.events;
    let at = if args.scattered { rng.random_range(0..of) } else { at };
    let disorder = rng.random_range(-60_000..=0);
    Event {
        client: format!("client-{}", rng.random_range(0..args.clients)),
        metric: format!("metric-{}", rng.random_range(0..METRICS)),
        amount: Amount::from_event(&format!("{}.{:02}", rng.random_range(0..1000), rng.random_range(0..100)))
            .expect("a number"),
        time_ms: BEGIN_MS + (SPAN_MS as i128 * i128::from(at) / i128::from(of)) as i64 + disorder,
    }
}

async fn fill(store: &dyn Store, args: &Args) -> Result<(), Failure> {
    let events = args.events;
    let mut rng = StdRng::seed_from_u64(1);
    let source = Source { topic_id: [1; 16], partition: 0 };
    let (began, mut reported) = (Instant::now(), Instant::now());
    let mut from = 0;
    while from < events {
        let next = (from + BATCH).min(events);
        let write = |offset| {
            let event = event(&mut rng, offset, args);
            let (id, received_ms) = (event.id(), BEGIN_MS + SPAN_MS + offset / 10);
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

async fn aggregates(store: &dyn Store, times: u32) -> Result<(), Failure> {
    let mut rng = StdRng::seed_from_u64(2);
    let client = Some("client-7".to_owned());
    for (name, by_client, by_metric, is_range, of) in [
        ("everything, one group", false, false, false, None),
        ("everything, by client", true, false, false, None),
        ("everything, by metric", false, true, false, None),
        ("everything, by client and metric", true, true, false, None),
        ("one client, by metric", false, true, false, client.clone()),
        ("a range of up to 10 days, one group", false, false, true, None),
        ("a range of up to 10 days, by client", true, false, true, None),
        ("a range of up to 10 days, by client and metric", true, true, true, None),
        ("a range of up to 10 days, one client, by metric", false, true, true, client.clone()),
    ] {
        measure(name, times, async || {
            let from = BEGIN_MS + rng.random_range(0..SPAN_MS - 10 * DAY_MS);
            let to = from + rng.random_range(1..=10 * DAY_MS);
            let (from_ms, to_ms) = (is_range.then_some(from), is_range.then_some(to));
            let query = AggregateQuery {
                client: of.clone(),
                from_ms,
                to_ms,
                by_client,
                by_metric,
                ..Default::default()
            };
            Ok(store.aggregate(query).await?.len())
        })
        .await?;
    }
    Ok(())
}

async fn charts(store: &dyn Store, times: u32) -> Result<(), Failure> {
    let midnight = BEGIN_MS / DAY_MS * DAY_MS;
    let edges =
        |first: i64, step: i64, count: i64| (0..=count).map(|at| first + at * step).collect::<Vec<_>>();
    // 1 November 2023, 1 December and 1 January.
    let months = [0, 30, 61].map(|days| midnight + (days - 13) * DAY_MS - NEPAL_MS).to_vec();
    let plain = SeriesQuery::default;
    let full = || SeriesQuery { distinct_clients: true, percentiles: true, ..plain() };
    let top = Some((10, Rank::Sum));
    for (intervals, edges_ms) in [
        ("minutes of a day", edges(midnight + 9 * DAY_MS, MINUTE_MS, 1_440)),
        ("hours, UTC", edges(midnight, HOUR_MS, 31 * 24)),
        ("hours, +05:45", edges(midnight - NEPAL_MS, HOUR_MS, 32 * 24)),
        ("days, +05:45", edges(midnight - NEPAL_MS, DAY_MS, 32)),
        ("months, +05:45", months),
    ] {
        for (what, query) in [
            ("sums", plain()),
            ("distinct clients, percentiles", full()),
            ("top 10 metrics", SeriesQuery { by_metric: true, top, ..plain() }),
            ("top 10 metrics, distinct clients, percentiles", SeriesQuery { by_metric: true, top, ..full() }),
            ("top 10 clients", SeriesQuery { by_client: true, top, ..plain() }),
            ("top 10 clients, percentiles", SeriesQuery { by_client: true, top, ..full() }),
            ("one client, percentiles", SeriesQuery { client: Some("client-7".into()), ..full() }),
        ] {
            measure(&format!("{intervals}: {what}"), times, async || {
                let found = store.series(SeriesQuery { edges_ms: edges_ms.clone(), ..query.clone() }).await?;
                let points = found.iter().flat_map(|series| &series.points);
                let quantiles = points.map(|point| [0.5, 0.95, 0.99].map(|q| point.sketch.quantile(q)));
                Ok(std::hint::black_box(quantiles.collect::<Vec<_>>()).len())
            })
            .await?;
        }
    }
    Ok(())
}

async fn lists(store: &dyn Store, times: u32) -> Result<(), Failure> {
    let page = || EventFilter { limit: 100, ..EventFilter::default() };
    let middle = store.list(EventFilter { to_ms: Some(BEGIN_MS + SPAN_MS / 2), ..page() }).await?;
    let before = middle.first().map(|event| (event.time_ms, event.id));
    let client = Some("client-7".to_owned());
    for (name, filter) in [
        ("the newest 100 events", page()),
        ("the newest 100 of one client", EventFilter { client: client.clone(), ..page() }),
        ("100 events after a cursor", EventFilter { before, ..page() }),
        ("1000 of one client after a cursor", EventFilter { client, before, limit: 1_000, ..page() }),
    ] {
        measure(name, times, async || Ok(store.list(filter.clone()).await?.len())).await?;
    }
    Ok(())
}

/// Runs a query, which returns its number of rows, and prints how long it took.
async fn measure(
    name: &str,
    times: u32,
    mut query: impl AsyncFnMut() -> Result<usize, StoreError>,
) -> Result<(), Failure> {
    let (mut took, mut rows) = (Vec::new(), 0);
    for _ in 0..times {
        let asked = Instant::now();
        rows = query().await?;
        took.push(asked.elapsed());
    }
    took.sort_unstable();
    let ms = |percent: usize| {
        format!("{:.1} ms", took[(took.len() * percent).div_ceil(100) - 1].as_secs_f64() * 1000.0)
    };
    println!("{name:<68} {:>9} {:>9} {:>9} {rows:>7}", ms(50), ms(99), ms(100));
    Ok(())
}
