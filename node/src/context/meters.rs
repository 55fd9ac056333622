//! Counters of a node: relaxed atomics, incremented where events happen and read when metrics are scraped.

use super::transaction_meters::TransactionMeters;
use crate::net::Connections;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metrics::{Counter, Histogram, HistogramReading, LATENCY, Latency, LatencyCounts};
use strandline_record::{BatchHeader, BatchIter};
use strandline_wire::v1::ErrorCode;

/// All counters of one node.
#[derive(Debug, Default)]
pub struct Meters {
    pub grpc: GrpcMeters,
    pub kafka: KafkaMeters,
    pub partitions: RoleMeters,
    pub transactions: TransactionMeters,
    /// Batches that were refused because their partition remembers no more producers.
    pub refused_producers: Counter,
    /// Responses that the gateway in this process has dropped within their window.
    pub evicted_responses: Counter,
    topics: Mutex<BTreeMap<Arc<str>, Arc<TopicMeters>>>,
    listeners: Mutex<Vec<Connections>>,
}

/// Counters for all partitions of this node.
#[derive(Debug, Default)]
pub struct RoleMeters {
    /// Times that this node became leader of a partition.
    pub led: Counter,
    /// Times that this node began to follow a leader.
    pub followed: Counter,
    pub damage_found: Counter,
    pub damage_repaired: Counter,
}

/// Counters of one topic, for the partitions led here.
#[derive(Debug, Default)]
pub struct TopicMeters {
    pub produced: Volume,
    pub fetched: Volume,
}

/// Records and their stored size.
#[derive(Debug, Default)]
pub struct Volume {
    pub records: Counter,
    pub bytes: Counter,
}

impl Volume {
    pub fn add(&self, records: u64, bytes: usize) {
        self.records.add(records);
        self.bytes.add(bytes as u64);
    }
}

/// Returns the number of records in whole batches.
pub fn records_in(batches: &[u8]) -> u64 {
    BatchIter::new(batches)
        .map_while(Result::ok)
        .map(|(header, _)| u64::try_from(header.count()).unwrap_or(0))
        .sum()
}

/// Records and bytes that a producer sent for one partition, according to the batch header. They count once
/// the batch is acknowledged.
#[derive(Clone, Copy, Debug, Default)]
pub struct SentVolume {
    records: u64,
    bytes: usize,
}

impl SentVolume {
    pub fn of(batch: &[u8]) -> Self {
        let records =
            BatchHeader::parse(batch).map_or(0, |header| u64::try_from(header.count()).unwrap_or(0));
        SentVolume { records, bytes: batch.len() }
    }
}

/// Durations in two histograms, because the bounds of the exported metric fall inside the finer buckets.
#[derive(Debug)]
pub struct Durations {
    exported: Histogram,
    fine: Latency,
}

impl Default for Durations {
    fn default() -> Self {
        Durations { exported: Histogram::new(LATENCY), fine: Latency::default() }
    }
}

impl Durations {
    pub fn record(&self, took: Duration) {
        self.exported.record(took);
        self.fine.record(took);
    }

    /// The exact counts for the bounds of the metric.
    pub fn reading(&self) -> HistogramReading {
        self.exported.reading()
    }

    /// The counts for the dashboard's percentiles.
    pub fn counts(&self) -> LatencyCounts {
        self.fine.counts()
    }
}

/// Counters of produce or fetch requests in one protocol.
#[derive(Debug, Default)]
pub struct RequestMeters {
    /// Time from reading a request to its response. For a fetch this includes waiting for records.
    pub took: Durations,
    pub volume: Volume,
    pub throttled: Counter,
    throttled_micros: Counter,
}

impl RequestMeters {
    /// Counts an acknowledged batch, without its `deduplicated` records, which had been appended before.
    pub fn produced(&self, sent: SentVolume, deduplicated: usize) {
        self.volume.add(sent.records.saturating_sub(deduplicated as u64), sent.bytes);
    }

    /// Counts a request whose client is throttled for this time.
    pub fn throttle(&self, held_back: Duration) {
        if !held_back.is_zero() {
            self.throttled.inc();
            self.throttled_micros.add(u64::try_from(held_back.as_micros()).unwrap_or(u64::MAX));
        }
    }

    pub fn throttled_seconds(&self) -> f64 {
        self.throttled_micros.get() as f64 / 1e6
    }
}

/// Codes below this have their own counter; all others share the first one, which is `unknown`.
const CODES: usize = 160;

/// Counters with small numbers as keys.
#[derive(Debug)]
struct NumberedCounters(Box<[Counter]>);

impl Default for NumberedCounters {
    fn default() -> Self {
        NumberedCounters((0..CODES).map(|_| Counter::new()).collect())
    }
}

impl NumberedCounters {
    fn inc(&self, number: i32) {
        let at = usize::try_from(number).ok().filter(|at| *at < CODES).unwrap_or(0);
        self.0[at].inc();
    }

    /// Returns the counters that are not zero.
    fn counted(&self) -> impl Iterator<Item = (i32, u64)> {
        self.0.iter().enumerate().map(|(at, count)| (at as i32, count.get())).filter(|(_, count)| *count > 0)
    }
}

/// Counters of the SDK's protocol.
#[derive(Debug, Default)]
pub struct GrpcMeters {
    pub produce: RequestMeters,
    pub fetch: RequestMeters,
    calls: Mutex<BTreeMap<&'static str, u64>>,
    errors: NumberedCounters,
}

impl GrpcMeters {
    /// Counts a call of a method, except for the two streams, whose requests are counted individually.
    pub fn called(&self, method: &'static str) {
        if !matches!(method, "Produce" | "Fetch") {
            *self.calls.lock().entry(method).or_default() += 1;
        }
    }

    /// Counts an error in a response, one per partition.
    pub fn failed(&self, code: ErrorCode) {
        self.errors.inc(code as i32);
    }

    pub fn calls(&self) -> impl Iterator<Item = (String, u64)> {
        let calls = self.calls.lock().clone();
        calls.into_iter().map(|(method, count)| (snake(method), count))
    }

    pub fn errors(&self) -> impl Iterator<Item = (String, u64)> {
        self.errors.counted().map(|(code, count)| {
            let name = ErrorCode::try_from(code).map_or("unknown", |code| code.as_str_name());
            (name.trim_start_matches("ERROR_CODE_").to_ascii_lowercase(), count)
        })
    }
}

/// Counters of Kafka's protocol.
#[derive(Debug, Default)]
pub struct KafkaMeters {
    pub produce: RequestMeters,
    pub fetch: RequestMeters,
    calls: NumberedCounters,
    errors: NumberedCounters,
}

impl KafkaMeters {
    /// Counts a request other than Produce and Fetch.
    pub fn called(&self, key: ApiKey) {
        self.calls.inc(i32::from(key as i16));
    }

    /// Counts the error code of one partition in a produce or fetch response; 0 means no error.
    pub fn count_code(&self, code: i16) {
        if code != 0 {
            self.errors.inc(i32::from(code));
        }
    }

    pub fn calls(&self) -> impl Iterator<Item = (String, u64)> {
        self.calls.counted().map(|(key, count)| {
            let key = i16::try_from(key).ok().and_then(|key| ApiKey::try_from(key).ok());
            (key.map_or_else(|| "unknown".to_owned(), |key| snake(&format!("{key:?}"))), count)
        })
    }

    pub fn errors(&self) -> impl Iterator<Item = (String, u64)> {
        self.errors.counted().map(|(code, count)| {
            let known = i16::try_from(code).ok().and_then(ResponseError::try_from_code);
            let name = match known {
                Some(ResponseError::Unknown(_)) | None => "unknown".to_owned(),
                Some(error) => snake(&format!("{error:?}")),
            };
            (name, count)
        })
    }
}

/// Converts `OffsetCommit` to `offset_commit`.
fn snake(name: &str) -> String {
    let mut snake = String::with_capacity(name.len() + 4);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

impl Meters {
    /// Returns the counters of a topic, which its partitions on this node share.
    pub fn topic(&self, name: &Arc<str>) -> Arc<TopicMeters> {
        let mut topics = self.topics.lock();
        if !topics.contains_key(name) {
            // Removes topics without partitions here, even if metrics are never scraped.
            topics.retain(|_, meters| Arc::strong_count(meters) > 1);
        }
        topics.entry(name.clone()).or_default().clone()
    }

    /// Returns the counters of topics with a partition here, by name, and removes the others.
    pub fn topics(&self) -> Vec<(Arc<str>, Arc<TopicMeters>)> {
        let mut topics = self.topics.lock();
        topics.retain(|_, meters| Arc::strong_count(meters) > 1);
        topics.iter().map(|(name, meters)| (name.clone(), meters.clone())).collect()
    }

    /// Adds the connection counts of a listener.
    pub fn add_listener(&self, connections: Connections) {
        self.listeners.lock().push(connections);
    }

    pub fn listeners(&self) -> Vec<Connections> {
        self.listeners.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{BatchBuilder, Compression};

    #[test]
    fn calls_are_counted_by_method_except_for_streams() {
        let grpc = GrpcMeters::default();
        grpc.called("OffsetCommit");
        grpc.called("Produce");
        assert_eq!(grpc.calls().collect::<Vec<_>>(), [("offset_commit".to_owned(), 1)]);
    }

    #[test]
    fn errors_have_the_names_of_their_protocol() {
        let grpc = GrpcMeters::default();
        let kafka = KafkaMeters::default();
        grpc.failed(ErrorCode::NotLeader);
        [0, 6, 6, -1, 30_000].into_iter().for_each(|code| kafka.count_code(code));
        assert_eq!(grpc.errors().collect::<Vec<_>>(), [("not_leader".to_owned(), 1)]);
        let expected = [("unknown".to_owned(), 2), ("not_leader_or_follower".to_owned(), 2)];
        assert_eq!(kafka.errors().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_duration_at_a_bound_counts_in_the_bucket_of_that_bound() {
        let took = Durations::default();
        for micros in LATENCY.upper {
            took.record(Duration::from_micros(*micros));
        }
        assert!(took.reading().buckets.iter().all(|(bound, count)| *count == u64::from(bound.is_finite())));
        assert_eq!(took.counts().by_micros().len(), LATENCY.upper.len());
    }

    #[test]
    fn a_topic_without_partitions_is_forgotten() {
        let meters = Meters::default();
        let kept = meters.topic(&"kept".into());
        drop(meters.topic(&"gone".into()));
        kept.produced.add(3, 100);
        let names: Vec<_> = meters.topics().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["kept".into()]);
        assert_eq!(meters.topic(&"kept".into()).produced.records.get(), 3);
    }

    #[test]
    fn records_are_counted_by_their_batches_headers() {
        let batch = |records: usize| {
            let mut built = BatchBuilder::new(Compression::None);
            (0..records).for_each(|_| {
                built.append(1, None, Some(b"value"), &[]);
            });
            built.build()
        };
        let two = [&batch(3)[..], &batch(4)[..]].concat();
        assert_eq!(records_in(&two), 7);
        assert_eq!(records_in(&two[..two.len() - 1]), 3);
        assert_eq!(records_in(b""), 0);
    }
}
