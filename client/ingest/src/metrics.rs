//! Metrics of the pipeline. Label values are outcomes and the pipeline's own partitions, so the number of time series
//! is bounded.

use crate::archive::metrics as archive;
use crate::pipeline::{Ingest, Stage};
use crate::webhooks::metrics as webhooks;
use strandline_metrics::{Labels, Metric, Page};

const EVENTS: Metric = Metric::counter(
    "strandline_ingest_events_total",
    &["outcome"],
    "Events that this gateway wrote to the store, including duplicates",
);
const DEAD_LETTERS: Metric =
    Metric::counter("strandline_ingest_dead_letters_total", &[], "Events sent to the dead-letter topic");
const STORE_ERRORS: Metric = Metric::counter(
    "strandline_ingest_store_errors_total",
    &[],
    "Failed writes to the store; each is retried or ends in a failed event",
);
const STORE_WRITE: Metric = Metric::histogram(
    "strandline_ingest_store_write_duration_seconds",
    &[],
    "Duration of a transaction of the store",
);
const STORE_UP: Metric = Metric::gauge(
    "strandline_ingest_store_up",
    &[],
    "1 while the store is open and accepts writes; absent before the first event, and while it waits for a restore or a link",
);
const ENQUEUE: Metric = Metric::histogram(
    "strandline_ingest_enqueue_duration_seconds",
    &[],
    "Time from the arrival of events until they are durable in the log",
);
const OFFSET: Metric = Metric::gauge(
    "strandline_ingest_next_offset",
    &["topic", "partition"],
    "Next offset that this gateway writes to the store; the distance to the high watermark is the lag",
);
const STREAMS: Metric = Metric::gauge("strandline_ingest_streams", &[], "Open streams of processed events");

/// All metrics of the pipeline, in the order of the documentation page.
pub const METRICS: &[&Metric] = &[
    &EVENTS,
    &DEAD_LETTERS,
    &STORE_ERRORS,
    &STORE_WRITE,
    &STORE_UP,
    &ENQUEUE,
    &OFFSET,
    &STREAMS,
    &webhooks::ATTEMPTS,
    &webhooks::MESSAGES,
    &webhooks::UP,
    &archive::UP,
    &archive::FAILURES,
    &archive::RECORDS,
    &archive::BYTES,
];

pub(crate) fn gather(ingest: &Ingest, page: &mut Page) {
    ingest.webhooks.gather(page, ingest.client.now_ms());
    let counts = &ingest.health.counts;
    let outcomes =
        [("processed", &counts.processed), ("rejected", &counts.rejected), ("failed", &counts.failed)];
    for (outcome, count) in outcomes {
        page.add(&EVENTS, &[&outcome], count.get());
    }
    page.add(&DEAD_LETTERS, &[], counts.dead_letters.get());
    page.add(&STORE_ERRORS, &[], counts.store_errors.get());
    page.add(&STORE_WRITE, &[], counts.store_write.reading());
    let is_waiting = matches!(ingest.stage(), Stage::Waiting(_));
    if let Some(up) = ingest.store_is_up().filter(|_| !is_waiting) {
        page.add(&STORE_UP, &[], up);
    }
    page.add(&STREAMS, &[], ingest.streams.count());
    archive::gather(&ingest.archive, page);
    page.add(&ENQUEUE, &[], ingest.enqueued.reading());
    for ((topic, partition), next) in &*counts.offsets.lock() {
        page.family(&OFFSET).add(Labels::new(&[topic, partition]), *next);
    }
}
