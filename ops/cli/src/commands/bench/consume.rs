//! `strandline bench consume`.

use super::cpu::CpuTime;
use super::report::{LatencyHistogram, Report};
use super::{ConsumeArgs, DRAW_EVERY, Target};
use crate::cli::Global;
use crate::commands::{connect, lost_progress};
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use crate::signals::Signals;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, Consumer, TopicPartition};
use tokio::time::Instant;

/// Maximum number of records of one poll.
const RECORDS_AT_ONCE: usize = 4096;
/// Time to wait for records before the positions are compared with the end offsets.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

pub async fn run(args: &ConsumeArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let client = connect(global).await?;
    let admin = client.admin();
    let target = Target::find(&admin, &args.topic).await?;
    let mut ends = target.end_offsets(&admin).await?;
    ends.retain(|_, end| *end > 0);
    if ends.is_empty() {
        return Err(Failure::new(Exit::NotFound, format_args!("topic {} has no records", args.topic))
            .hint("`strandline bench produce` writes some"));
    }
    let mut consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).build()?;
    consumer.assign(target.all_partitions())?;

    let mut reading = ConsumeRun { ends, records: 0, bytes: 0, waits: LatencyHistogram::new() };
    let cpu = CpuTime::now(&args.cpu)?;
    let begun = Instant::now();
    tokio::select! {
        biased;
        // The figures up to the interruption are still reported.
        _ = signals.next() => {}
        read = reading.run(&mut consumer, begun, args.duration, out) => read?,
    }
    let seconds = begun.elapsed().as_secs_f64();
    lost_progress::report(&consumer, out);
    consumer.close().await?;
    let ConsumeRun { records, bytes, waits, .. } = reading;
    let report = Report {
        latency: BTreeMap::from([("waited", waits.quantiles())]),
        ..Report::new("consume", target, records, bytes, seconds, cpu.used_since(&args.cpu, bytes)?)
    };
    report.show(out)
}

struct ConsumeRun {
    /// End offsets of the partitions that have not reached them yet.
    ends: BTreeMap<TopicPartition, i64>,
    records: u64,
    bytes: u64,
    /// Durations of the polls.
    waits: LatencyHistogram,
}

impl ConsumeRun {
    async fn run(
        &mut self,
        consumer: &mut Consumer,
        begun: Instant,
        duration: Duration,
        out: Output,
    ) -> Result<(), Failure> {
        let bar = out.progress(None);
        let mut drawn = begun;
        let mut before = 0;
        while !self.ends.is_empty() && begun.elapsed() < duration {
            let asked = Instant::now();
            let records = consumer.poll(RECORDS_AT_ONCE, POLL_TIMEOUT).await?;
            self.waits.record(asked.elapsed());
            for record in &records {
                let length =
                    |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
                self.bytes += length(&record.key) + length(&record.value);
            }
            self.records += records.len() as u64;
            match records.last() {
                Some(last) => {
                    let tp = last.topic_partition();
                    if self.ends.get(&tp).is_some_and(|end| last.offset + 1 >= *end) {
                        self.ends.remove(&tp);
                    }
                }
                None => {
                    self.ends.retain(|tp, end| consumer.position(tp).is_none_or(|position| position < *end))
                }
            }
            if drawn.elapsed() >= DRAW_EVERY {
                let rate = (self.bytes - before) as f64 / drawn.elapsed().as_secs_f64();
                bar.set_message(format!("{} records, {}/s", grouped(self.records), human_bytes(rate)));
                (drawn, before) = (Instant::now(), self.bytes);
            }
        }
        bar.finish_and_clear();
        Ok(())
    }
}
