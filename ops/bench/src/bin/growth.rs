//! Measures how the cost of a cluster grows with its clients and with its consumer groups.
//!
//! The load stays the same: so many records a second, shared by all producers, each with its own connections; or read by
//! every group, each with one member that commits once a second. The growth then shows the cost of having
//! them.
#![allow(clippy::disallowed_methods, reason = "a benchmark: the clock is what it measures")]

use clap::Parser;
use futures::future::try_join_all;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use strandline_bench::procs;
use strandline_client::{AutoOffsetReset, Client, Consumer, ErrorCode, NewTopic, Producer, Record};

#[derive(Parser)]
#[command(about = "Measures how the cost of `strandline dev` grows with clients and groups")]
struct Args {
    /// gRPC addresses of the nodes, separated by commas.
    #[arg(long, default_value = "127.0.0.1:7070,127.0.0.1:7071,127.0.0.1:7072")]
    bootstrap: String,
    /// Data directory of the running `strandline dev`.
    #[arg(long, default_value = "strandline-data")]
    data_dir: PathBuf,
    /// Numbers of clients, and of groups.
    #[arg(long, value_delimiter = ',', default_value = "1,10,100,1000")]
    counts: Vec<usize>,
    /// Records a second that all clients send together.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Seconds of each measurement.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

const TOPIC: &str = "growth";
/// Time for all groups to get their partitions.
const JOINING_LIMIT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let client = client(&args)?;
    match client.admin().create_topic(NewTopic::new(TOPIC).partitions(12).replication_factor(3)).await {
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
        created => {
            created?;
        }
    }
    println!(
        "{:>8} {:>8}  {:>16}  {:>16}  {:>12}",
        "", "", "cores, all nodes", "MiB, all nodes", "ready after"
    );
    let pause = Duration::from_secs(args.seconds);
    let (cores, mib) = cost(&args.data_dir, pause).await?;
    row("idle", 0, cores, mib, Duration::ZERO);
    for &count in &args.counts {
        let began = Instant::now();
        let producers = connect(&args, count).await?;
        let ready = began.elapsed();
        let stop = Stop::default();
        let sending = tokio::spawn(send(producers, args.rate, stop.clone()));
        let (cores, mib) = cost(&args.data_dir, pause).await?;
        stop.now();
        sending.await??;
        row("clients", count, cores, mib, ready);
    }
    for &count in &args.counts {
        let began = Instant::now();
        let members = join(&client, count).await?;
        let ready = began.elapsed();
        let stop = Stop::default();
        let reading: Vec<_> =
            members.into_iter().map(|member| tokio::spawn(read(member, stop.clone()))).collect();
        let sending = tokio::spawn(send(connect(&args, 1).await?, args.rate, stop.clone()));
        let (cores, mib) = cost(&args.data_dir, pause).await?;
        stop.now();
        sending.await??;
        for member in reading {
            member.await??;
        }
        row("groups", count, cores, mib, ready);
    }
    Ok(client.admin().delete_topic(TOPIC).await?)
}

#[derive(Clone, Default)]
struct Stop(Arc<AtomicBool>);

impl Stop {
    fn now(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

fn row(what: &str, count: usize, cores: f64, mib: u64, ready: Duration) {
    println!("{what:>8} {count:>8}  {cores:>16.3}  {mib:>16}  {:>9} ms", ready.as_millis());
}

fn client(args: &Args) -> Result<Client, Failure> {
    Ok(Client::builder().bootstrap(args.bootstrap.clone()).build()?)
}

/// Producers that have sent a record to the topic, each with its own client.
async fn connect(args: &Args, count: usize) -> Result<Vec<Producer>, Failure> {
    let producers = (0..count).map(|_| async {
        let producer = client(args)?.producer().linger(Duration::ZERO).build()?;
        producer.send_and_wait(Record::to(TOPIC).value("first")).await?;
        Ok::<_, Failure>(producer)
    });
    try_join_all(producers).await
}

/// Sends `rate` records a second through all producers in turn.
async fn send(producers: Vec<Producer>, rate: u32, stop: Stop) -> Result<(), Failure> {
    let mut due = tokio::time::interval(Duration::from_secs(1) / rate);
    for producer in producers.iter().cycle() {
        due.tick().await;
        if stop.is_requested() {
            break;
        }
        drop(producer.send(Record::to(TOPIC).value("a small record of the same load")).await?);
    }
    for producer in &producers {
        producer.flush().await?;
    }
    Ok(())
}

/// One member of each of `count` groups, all with their partitions.
async fn join(client: &Client, count: usize) -> Result<Vec<Consumer>, Failure> {
    let members = (0..count).map(|number| async move {
        let consumer = client.consumer().group(format!("{TOPIC}-{number}"));
        let consumer = consumer.auto_offset_reset(AutoOffsetReset::Latest).auto_commit(false);
        let mut consumer = consumer.build()?;
        consumer.subscribe([TOPIC])?;
        let began = Instant::now();
        while consumer.assignment().is_empty() {
            if began.elapsed() > JOINING_LIMIT {
                return Err("a group did not get its partitions within a minute".into());
            }
            consumer.poll(1, Duration::from_millis(50)).await?;
        }
        Ok::<_, Failure>(consumer)
    });
    try_join_all(members).await
}

/// Reads, and commits once a second.
async fn read(mut consumer: Consumer, stop: Stop) -> Result<(), Failure> {
    let mut committed = Instant::now();
    while !stop.is_requested() {
        consumer.poll(1000, Duration::from_millis(200)).await?;
        if committed.elapsed() >= Duration::from_secs(1) {
            consumer.commit().await?;
            committed = Instant::now();
        }
    }
    Ok(consumer.close().await?)
}

/// Processor time of all nodes for each second of `pause`, and their resident memory at its end.
async fn cost(data_dir: &Path, pause: Duration) -> Result<(f64, u64), Failure> {
    let pids: Vec<u32> = procs::dev_pids(data_dir).into_iter().map(|(_, pid)| pid).collect();
    if pids.is_empty() {
        return Err(
            "no pid files: --data-dir must be the data directory of a running `strandline dev`".into()
        );
    }
    let used = || pids.iter().filter_map(|pid| procs::cpu_seconds(*pid)).sum::<f64>();
    let (before, began) = (used(), Instant::now());
    tokio::time::sleep(pause).await;
    let cores = (used() - before) / began.elapsed().as_secs_f64();
    let resident = pids.iter().filter_map(|pid| procs::resident_bytes(*pid)).map(|(now, _)| now);
    Ok((cores, resident.sum::<u64>() >> 20))
}
