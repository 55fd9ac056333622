//! The checks of a produced batch that come before the partition's lock, so that a large batch delays neither
//! followers nor consumers.
//!
//! ```text
//!   the request's budget ──► records and schema ids ──► limits and codec of the topic ──► Verdict
//! ```
//!
//! No check responds to the producer. The leader uses the [`Verdict`] only after its own checks, and the log refuses
//! single records only after it has checked the producer's sequence: a retry gets the response of its first copy.

mod budget;
mod intake;
mod schema_ids;

use super::{Acks, Enlistment, Partition};
use crate::context::journal_room::RoomReservation;
use crate::error::ServeError;
use budget::{DecompressionBudget, DecompressionLimit};
use bytes::Bytes;
use schema_ids::{AcceptedIds, CatchUp};
use std::sync::atomic::{AtomicBool, Ordering};
use strandline_limits::{ClientName, offload};
use strandline_metadata::TopicConfigs;
use strandline_metadata::configs::{TopicSettings, checks_schema_ids};
use strandline_record::{BatchHeader, Compression, LeaderEpoch, ProducerStamp, RecordPart, SchemaIdPolicy};
use strandline_storage::lock::Mutex;
use strandline_storage::{AppendError, CheckedBatches};

/// A batch as its producer has sent it.
#[derive(Clone, Copy)]
pub(super) struct IncomingBatch<'a> {
    /// The bytes of its header, as far as it has them.
    pub head: &'a [u8],
    pub batch_bytes: usize,
    pub acks: Acks,
    /// The leader epoch known to the producer.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// Returns the producer of a batch, if that is idempotent.
pub(super) fn producer_of(batch: &[u8]) -> Option<ProducerStamp> {
    BatchHeader::parse(batch).ok()?.producer()
}

/// The outcome of the checks of one batch.
pub(super) enum Verdict {
    /// The batch goes to the log, which may still refuse some of its records.
    Checked(CheckedBatches),
    /// Like `Checked`, but an image that may be outdated has refused a schema id. Unless the log recognizes the batch
    /// as a retry, the producer gets this error and sends it again.
    Doubtful(CheckedBatches, ServeError),
    /// The batch was not checked. The producer gets this error and sends it again.
    Postponed(ServeError),
    /// The log cannot take the batch.
    Refused(AppendError),
}

impl Verdict {
    fn of(checked: Result<CheckedBatches, AppendError>) -> Self {
        match checked {
            Ok(batches) => Verdict::Checked(batches),
            Err(error) => Verdict::Refused(error),
        }
    }

    fn batches(&mut self) -> Option<&mut CheckedBatches> {
        match self {
            Verdict::Checked(batches) | Verdict::Doubtful(batches, _) => Some(batches),
            Verdict::Postponed(_) | Verdict::Refused(_) => None,
        }
    }
}

/// State that the batches of one produce request share.
#[derive(Debug, Default)]
pub struct ProduceScope {
    /// The sender of the request; `None` if the node itself writes.
    pub client: Option<ClientName>,
    /// Whether the sender is known to write to a new leader while its earlier batches wait at the former one.
    pub may_overtake: bool,
    /// Without it, transactional batches are refused.
    pub transaction: Option<Enlistment>,
    /// Whether the log may keep the whole buffer of a batch.
    pub gives_up_buffer: bool,
    /// The request's room in the journal. It is given up before a wait for another node.
    pub room: Option<RoomReservation>,
    is_dead_letter: bool,
    was_accepted: bool,
    catch_up: CatchUp,
    budget: DecompressionBudget,
}

impl ProduceScope {
    /// A scope in which schema ids are not checked: a wrong id may be the reason why a record is dead.
    pub fn for_dead_letters() -> Self {
        ProduceScope { is_dead_letter: true, ..ProduceScope::for_accepted_records() }
    }

    /// A scope without limits of timestamps and sizes, for records that a cluster has accepted earlier.
    pub fn for_accepted_records() -> Self {
        ProduceScope { was_accepted: true, ..ProduceScope::default() }
    }
}

/// The optional checks that a topic asks for. They mirror its settings, so that a batch learns them without the lock.
#[derive(Debug, Default)]
pub(super) struct Admission {
    deduplicates: AtomicBool,
    checks_schema_ids: AtomicBool,
    has_intake_rules: AtomicBool,
    accepted_ids: Mutex<AcceptedIds>,
}

impl Admission {
    /// Takes the topic's effective settings, and its own keys.
    pub fn configure(&self, settings: &TopicSettings, configs: &TopicConfigs) {
        let checks_keys = checks_schema_ids(configs, RecordPart::Key);
        let checks_values = checks_schema_ids(configs, RecordPart::Value);
        self.deduplicates.store(settings.log.dedup.is_some(), Ordering::Relaxed);
        self.has_intake_rules.store(settings.has_intake_rules(), Ordering::Relaxed);
        self.checks_schema_ids.store(checks_keys || checks_values, Ordering::Relaxed);
    }

    /// Whether the topic has a `dedup.key`.
    pub fn deduplicates(&self) -> bool {
        self.deduplicates.load(Ordering::Relaxed)
    }

    /// Whether the schema ids of a request's keys or values are checked.
    fn checks_schema_ids(&self, scope: &ProduceScope) -> bool {
        self.checks_schema_ids.load(Ordering::Relaxed) && !scope.is_dead_letter
    }

    /// Whether the topic compresses batches or limits their records.
    fn has_intake_rules(&self) -> bool {
        self.has_intake_rules.load(Ordering::Relaxed)
    }
}

/// The checks of one batch.
pub(super) struct BatchCheck<'a> {
    partition: &'a Partition,
    batch: &'a Bytes,
    incoming: IncomingBatch<'a>,
    is_compressed: bool,
}

impl<'a> BatchCheck<'a> {
    pub fn new(partition: &'a Partition, batch: &'a Bytes, incoming: IncomingBatch<'a>) -> Self {
        let header = BatchHeader::parse(batch);
        let is_compressed = header.is_ok_and(|header| header.compression() != Compression::None);
        BatchCheck { partition, batch, incoming, is_compressed }
    }

    /// Runs all checks. Waits only for a schema id that this node does not know, and for compression.
    pub async fn run(&self, scope: &mut ProduceScope) -> Verdict {
        if self.is_compressed
            && let Err(retry) = scope.budget.check(self.incoming.acks, self.partition.context.now_ms())
        {
            return Verdict::Postponed(retry);
        }
        let mut verdict = self.attempt(DecompressionLimit::Quick, scope).await;
        if matches!(verdict, Verdict::Refused(AppendError::Unchecked)) {
            verdict = self.attempt(DecompressionLimit::Full, scope).await;
        }
        let Some(batches) = verdict.batches() else { return verdict };
        if !scope.was_accepted {
            batches.limit_headers();
        }
        if self.partition.admission.has_intake_rules() {
            // Boxed, so that the usual request does not carry this future.
            return Box::pin(self.apply_intake_rules(verdict, scope)).await;
        }
        verdict
    }

    /// Checks the records, off the runtime's workers if the batch or its request decompresses to much.
    async fn attempt(&self, decompression_limit: DecompressionLimit, scope: &mut ProduceScope) -> Verdict {
        if self.is_compressed && scope.budget.is_costly(decompression_limit) {
            offload::begin().await;
            scope.budget.begin_costly_work(self.partition.context.now_ms());
        }
        let mut verdict = if self.partition.admission.checks_schema_ids(scope) {
            self.check_with_schema_ids(decompression_limit, scope).await
        } else {
            Verdict::of(self.check_records(None, decompression_limit))
        };
        if self.is_compressed {
            match verdict.batches() {
                Some(batches) => scope.budget.spend(batches.records_bytes()),
                None => scope.budget.spend_all_of(decompression_limit),
            }
        }
        verdict
    }

    fn check_records(
        &self,
        policy: Option<&mut dyn SchemaIdPolicy>,
        decompression_limit: DecompressionLimit,
    ) -> Result<CheckedBatches, AppendError> {
        let batch = self.batch;
        // Two batches could need two responses: the first a duplicate, the second missing.
        if BatchHeader::parse(batch).is_ok_and(|header| header.size_in_bytes() < batch.len()) {
            let why = "a produce request may carry only one batch per partition";
            return Err(AppendError::Invalid(why.to_owned()));
        }
        self.partition.log.check_batches_with(batch, policy, decompression_limit.limit_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configure(admission: &Admission, keys: &[(&str, &str)]) {
        let configs: TopicConfigs = keys.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        admission.configure(&TopicSettings::from_configs(&configs, 1), &configs);
    }

    #[test]
    fn optional_checks_begin_and_end_with_the_keys_of_the_topic() {
        let admission = Admission::default();
        let scope = ProduceScope::default();
        configure(&admission, &[("compression.type", "zstd"), ("confluent.key.schema.validation", "true")]);
        assert!(admission.has_intake_rules());
        assert!(admission.checks_schema_ids(&scope));
        assert!(!admission.deduplicates());

        configure(&admission, &[("dedup.key", "key")]);
        assert!(admission.deduplicates());

        configure(&admission, &[]);
        assert!(!admission.deduplicates());
        assert!(!admission.has_intake_rules());
        assert!(!admission.checks_schema_ids(&scope));
    }

    #[test]
    fn only_dead_letters_may_have_any_schema_id() {
        let admission = Admission::default();
        configure(&admission, &[("confluent.value.schema.validation", "true")]);
        assert!(admission.checks_schema_ids(&ProduceScope::for_accepted_records()));
        assert!(!admission.checks_schema_ids(&ProduceScope::for_dead_letters()));
    }
}
