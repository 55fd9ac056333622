//! `strandline bench produce`.

use super::cpu::CpuTime;
use super::pace::{Rate, Schedule};
use super::report::{LatencyHistogram, Report};
use super::sender::{Counters, Payload, SendPlan, Sender};
use super::{DRAW_EVERY, ProduceArgs, Target, acks_name};
use crate::cli::Global;
use crate::commands::connect;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use crate::signals::Signals;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use strandline_client::{Error, Record};
use tokio::time::Instant;

/// Each producer times one record in this interval: enough for the quantiles, at little cost.
const SAMPLE_EVERY: Duration = Duration::from_micros(100);

pub async fn run(args: &ProduceArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let admin = connect(global).await?.admin();
    let target = Target::prepare(&admin, &args.topic).await?;
    let mut signals = Signals::listen()?;
    let size = usize::try_from(args.size).map_err(|_| Failure::usage("--size is too large"))?;

    let mut producers = Vec::new();
    for _ in 0..args.producers {
        producers.push(args.producer.build(&connect(global).await?)?);
    }
    let counters = Arc::new(Counters::default());
    let cpu = CpuTime::now(&args.cpu)?;
    let begun = Instant::now();
    let rate = args.rate.map_or(Rate::Max, |rate| Rate::PerSecond(rate as f64 / args.producers as f64));
    let schedule = Schedule { rate, end: args.duration };
    let mut tasks = Vec::new();
    for (producer, index) in producers.into_iter().zip(0_u64..) {
        let records_max = match args.records {
            Some(total) => total / args.producers + u64::from(index < total % args.producers),
            None => u64::MAX,
        };
        let plan = SendPlan { begun, schedule, records_max, sample_every: Some(SAMPLE_EVERY) };
        let topic = Arc::from(args.topic.topic.as_str());
        // A random start, so that no other producer and no earlier run used the same keys.
        let first_key = args.unique_keys.then(|| u128::from(rand::random::<u64>()) << 64);
        let sender = Sender::start(producer, counters.clone());
        tasks.push(tokio::spawn(send_all(sender, plan, topic, Payload::new(size), first_key)));
    }

    let progress = draw(out, &counters, args.size, begun, args.duration);
    let mut times = LatencyHistogram::new();
    let mut first_error = None;
    let mut finished = futures::future::join_all(tasks);
    let results = loop {
        tokio::select! {
            biased;
            _ = signals.next() => {
                if counters.stop.swap(true, Relaxed) {
                    return Err(Failure::interrupted("interrupted"));
                }
            }
            results = &mut finished => break results,
        }
    };
    let seconds = begun.elapsed().as_secs_f64();
    for result in results {
        let (sampled, error) = result.map_err(|error| Failure::new(Exit::Failure, error))?;
        times.merge(&sampled);
        first_error = first_error.or(error);
    }
    progress.finish_and_clear();
    let records = counters.acknowledged.load(Relaxed);
    let bytes = records * args.size;
    let report = Report {
        acks: Some(acks_name(args.producer.acks)),
        record_bytes: args.size,
        failed: counters.failed.load(Relaxed),
        latency: BTreeMap::from([("acknowledged", times.quantiles())]),
        ..Report::new("produce", target, records, bytes, seconds, cpu.used_since(&args.cpu, bytes)?)
    };
    report.show(out)?;
    match first_error {
        Some(error) => Err(Failure::from(error).context("not every record was acknowledged")),
        None => Ok(()),
    }
}

/// Sends the records of one producer. Returns the times of the sampled ones and the first error.
async fn send_all(
    mut sender: Sender,
    plan: SendPlan,
    topic: Arc<str>,
    mut payload: Payload,
    first_key: Option<u128>,
) -> (LatencyHistogram, Option<Error>) {
    let sending = sender.send(plan, move |number| {
        let record = Record::to(topic.clone()).value(payload.next());
        match first_key {
            Some(first) => record.key((first + u128::from(number)).to_be_bytes().to_vec()),
            None => record,
        }
    });
    let send_error = sending.await.err();
    let outcome = sender.close().await;
    (outcome.times, send_error.or(outcome.delivery_error).or(outcome.close_error))
}

/// Shows live figures on a terminal.
fn draw(
    out: Output,
    counters: &Arc<Counters>,
    size: u64,
    begun: Instant,
    duration: Duration,
) -> indicatif::ProgressBar {
    let bar = out.progress(None);
    let drawn = bar.clone();
    let counters = counters.clone();
    crate::spawn(async move {
        let mut before = 0;
        let mut at = begun;
        while !drawn.is_finished() {
            tokio::time::sleep(DRAW_EVERY).await;
            let records = counters.acknowledged.load(Relaxed);
            let rate = (records - before) as f64 / at.elapsed().as_secs_f64();
            (before, at) = (records, Instant::now());
            drawn.set_message(format!(
                "of {:.0} s: {} records/s, {}/s",
                duration.as_secs_f64(),
                grouped(rate as u64),
                human_bytes(rate * size as f64)
            ));
        }
    });
    bar
}
