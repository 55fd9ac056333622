//! `strandline bench latency`: sends records one by one, and times their acknowledgement and their arrival at
//! a consumer.

use super::cpu::CpuTime;
use super::pace::{Rate, Schedule};
use super::report::{LatencyHistogram, Report};
use super::sender::{Counters, Payload, SendPlan, Sender};
use super::{DRAW_EVERY, LatencyArgs, Target, acks_name};
use crate::cli::Global;
use crate::commands::{connect, lost_progress};
use crate::exit::{Exit, Failure};
use crate::output::{Output, human_ms};
use crate::signals::Signals;
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, Consumer, OffsetSpec, Record};
use tokio::time::Instant;

/// Bytes at the start of a value that hold the record's number.
const NUMBER_BYTES: usize = 8;
/// Time for acknowledged records to arrive after the last one was sent.
const ARRIVE_WITHIN: Duration = Duration::from_secs(10);

pub async fn run(args: &LatencyArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let size = usize::try_from(args.size).ok().filter(|size| *size >= NUMBER_BYTES);
    let size = size.ok_or_else(|| Failure::usage(format_args!("--size must be at least {NUMBER_BYTES}")))?;
    let mut signals = Signals::listen()?;
    let client = connect(global).await?;
    let target = Target::prepare(&client.admin(), &args.topic).await?;
    let producer = client.producer().acks(args.acks).linger(Duration::ZERO).build()?;
    let consumer = at_the_end(&client, &target).await?;

    let counters = Arc::new(Counters::default());
    let cpu = CpuTime::now(&args.cpu)?;
    let begun = Instant::now();
    let rate = Rate::PerSecond(args.rate as f64);
    let mut sender = Sender::start(producer, counters.clone());
    let arrivals = Arrivals { begun, rate, counters: counters.clone(), times: LatencyHistogram::new() };
    let receiving = tokio::spawn(arrivals.run(consumer, out));
    let schedule = Schedule { rate, end: args.duration };
    let plan = SendPlan { begun, schedule, records_max: u64::MAX, sample_every: None };
    let topic: Arc<str> = args.topic.topic.as_str().into();
    let partitions = target.partitions as u64;
    let mut payload = Payload::new(size - NUMBER_BYTES);
    let sending = sender.send(plan, move |number| {
        // All partitions in turn, so that the figures include every leader and its followers.
        let partition = (number % partitions) as i32;
        Record::to(topic.clone()).partition(partition).value(numbered(number, &payload.next()))
    });
    let sent = tokio::select! {
        biased;
        // The figures up to the interruption are still reported.
        _ = signals.next() => Ok(()),
        sent = sending => sent,
    };
    let outcome = sender.close().await;
    if let Some(error) = outcome.close_error {
        return Err(error.into());
    }
    let seconds = begun.elapsed().as_secs_f64();
    counters.stop.store(true, Relaxed);
    let arrived = receiving.await.map_err(|error| Failure::new(Exit::Failure, error))??;
    sent?;
    let records = counters.acknowledged.load(Relaxed);
    let bytes = records * args.size;
    let report = Report {
        acks: Some(acks_name(args.acks)),
        record_bytes: args.size,
        failed: counters.failed.load(Relaxed),
        latency: BTreeMap::from([
            ("acknowledged", outcome.times.quantiles()),
            ("arrived", arrived.quantiles()),
        ]),
        ..Report::new("latency", target, records, bytes, seconds, cpu.used_since(&args.cpu, bytes)?)
    };
    report.show(out)?;
    outcome.delivery_error.map_or(Ok(()), |error| Err(error.into()))
}

/// Creates a consumer that reads every record produced from now on.
async fn at_the_end(client: &strandline_client::Client, target: &Target) -> Result<Consumer, Failure> {
    let ends = target.end_offsets(&client.admin()).await?;
    let consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Latest).build()?;
    consumer.assign(target.all_partitions())?;
    for (tp, end) in ends {
        consumer.seek(&tp, OffsetSpec::Offset(end))?;
    }
    Ok(consumer)
}

fn numbered(number: u64, rest: &[u8]) -> Bytes {
    let mut value = BytesMut::with_capacity(NUMBER_BYTES + rest.len());
    value.put_u64(number);
    value.put_slice(rest);
    value.freeze()
}

/// Times arriving records. A record holds its number, which says when it was due.
struct Arrivals {
    begun: Instant,
    rate: Rate,
    counters: Arc<Counters>,
    times: LatencyHistogram,
}

impl Arrivals {
    /// Runs until sending has stopped and every acknowledged record has arrived, or [`ARRIVE_WITHIN`] has
    /// passed.
    async fn run(mut self, mut consumer: Consumer, out: Output) -> Result<LatencyHistogram, Failure> {
        let bar = out.progress(None);
        let mut drawn = self.begun;
        let mut arrived = 0;
        let mut give_up = None;
        loop {
            for record in consumer.poll(1024, Duration::from_millis(50)).await? {
                let now = self.begun.elapsed();
                let number = record.value.as_deref().and_then(|value| value.first_chunk::<NUMBER_BYTES>());
                let Some(number) = number.map(|bytes| u64::from_be_bytes(*bytes)) else { continue };
                self.times.record(now.saturating_sub(self.rate.due(number, now)));
                arrived += 1;
            }
            if drawn.elapsed() >= DRAW_EVERY {
                drawn = Instant::now();
                if let Some(q) = self.times.quantiles() {
                    bar.set_message(format!(
                        "arrived: p50 {}, p99 {}",
                        human_ms(q.p50_ms),
                        human_ms(q.p99_ms)
                    ));
                }
            }
            if self.counters.stop.load(Relaxed) {
                let give_up = *give_up.get_or_insert_with(|| Instant::now() + ARRIVE_WITHIN);
                if arrived >= self.counters.acknowledged.load(Relaxed) || Instant::now() >= give_up {
                    break;
                }
            }
        }
        bar.finish_and_clear();
        lost_progress::report(&consumer, out);
        consumer.close().await?;
        Ok(self.times)
    }
}
