//! Topics that refuse records whose schema id is wrong (`confluent.value.schema.validation`).
//!
//! Ids are compared with this node's image. The producer may have registered its schema a moment ago at another
//! node, so an id is refused only by an image that has caught up with Raft since the request arrived. The request's
//! connection is not read meanwhile, which keeps its batches in order and bounds what waits.

use super::{Partition, RoleState, State};
use crate::error::ServeError;
use crate::registry::key;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::configs::{SubjectNameStrategy, checks_schema_ids};
use strandline_metadata::registry::{DEFAULT_CONTEXT, Registry, SchemaKey, SchemaKind, Subject};
use strandline_metadata::{Image, Topic};
use strandline_record::{
    BatchHeader, LeaderEpoch, ProducerEpoch, ProducerId, ProducerStamp, RecordPart, SchemaId, SchemaIdJudge,
};
use strandline_storage::{AppendError, CheckedBatches};

/// Longest time for which a request, and with it its connection, waits for the image to catch up.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(1);
/// Most ids of keys, and of values, that a partition remembers as accepted.
const ACCEPTED_MAX: usize = 256;
/// Most producers whose postponed batch a leader remembers.
const POSTPONED_MAX: usize = 1024;

/// Whether the image has caught up since a produce request arrived. Its batches share one attempt.
#[derive(Debug, Default)]
pub struct CatchUp(Option<Result<(), ServeError>>);

/// Ids that the image with `index` accepts, by [`RecordPart`].
#[derive(Debug, Default)]
pub(super) struct AcceptedIds {
    index: u64,
    ids: [BTreeSet<SchemaId>; 2],
}

/// Whether a topic checks the ids of keys or of values.
pub(super) fn checks_any(topic: &Topic) -> bool {
    [RecordPart::Key, RecordPart::Value].into_iter().any(|part| checks_schema_ids(&topic.configs, part))
}

impl Partition {
    /// Checks a batch with its schema ids. Also returns an error if an id was refused by an image that may be
    /// outdated. That error takes the place of the refusal, unless the log recognizes the batch as a retry.
    pub(super) async fn check_with_schema_ids(
        &self,
        batch: &Bytes,
        leader_epoch: Option<LeaderEpoch>,
        catch_up: &mut CatchUp,
        effort_bytes: Option<usize>,
    ) -> (Result<CheckedBatches, AppendError>, Option<ServeError>) {
        let (checked, met_unknown_id) = self.check_by_image(batch, &self.context.image(), effort_bytes);
        if !met_unknown_id || checked.is_err() {
            return (checked, None);
        }
        if let Some(caught_up) = &catch_up.0 {
            return (checked, caught_up.clone().err());
        }
        if let Some(error) = self.leading(&mut self.state.lock(), leader_epoch).err() {
            return (checked, Some(error));
        }
        // Boxed, so that the usual request does not carry this future.
        let reading = Box::pin(
            self.context.metadata.unless_no_majority(CATCH_UP_DEADLINE, self.context.registry.catch_up()),
        );
        let caught_up = reading.await.and_then(Result::ok).ok_or_else(|| {
            let why = "a schema id is unknown here, and this node cannot ask for the latest schemas; nothing was \
                appended, try again";
            ServeError::ClusterNotReady(why.to_owned())
        });
        let failure = catch_up.0.insert(caught_up).clone().err();
        // The schema may have arrived even if the attempt failed.
        let (checked, met_unknown_id) = self.check_by_image(batch, &self.context.image(), effort_bytes);
        let doubt = failure.filter(|_| met_unknown_id && checked.is_ok());
        (checked, doubt)
    }

    /// Also returns whether an id was refused that a newer image might accept.
    fn check_by_image(
        &self,
        batch: &Bytes,
        image: &Image,
        effort_bytes: Option<usize>,
    ) -> (Result<CheckedBatches, AppendError>, bool) {
        let Some(topic) = image.topics.get(&self.tp.topic) else {
            return (self.check_batch(batch, None, effort_bytes), false);
        };
        // Taken rather than locked, so that a large batch delays no other.
        let mut accepted = std::mem::take(&mut *self.accepted_ids.lock());
        if accepted.index != image.index {
            accepted = AcceptedIds { index: image.index, ..AcceptedIds::default() };
        }
        let mut judge = Judge { registry: &image.registry, topic, accepted, refused: BTreeMap::new() };
        let checked = self.check_batch(batch, Some(&mut judge), effort_bytes);
        *self.accepted_ids.lock() = judge.accepted;
        (checked, !judge.refused.is_empty())
    }
}

/// Judges the ids of one batch.
struct Judge<'a> {
    registry: &'a Registry,
    topic: &'a Topic,
    accepted: AcceptedIds,
    /// The reasons by part and id. A batch asks for a bounded number of refusals.
    refused: BTreeMap<(usize, SchemaId), String>,
}

impl SchemaIdJudge for Judge<'_> {
    fn checks(&self, part: RecordPart) -> bool {
        checks_schema_ids(&self.topic.configs, part)
    }

    fn judge(&mut self, part: RecordPart, id: SchemaId) -> Result<(), String> {
        if self.accepted.ids[part as usize].contains(&id) {
            return Ok(());
        }
        if let Some(reason) = self.refused.get(&(part as usize, id)) {
            return Err(reason.clone());
        }
        let verdict = self.look_up(part, id);
        let accepted = &mut self.accepted.ids[part as usize];
        match &verdict {
            Ok(()) if accepted.len() < ACCEPTED_MAX => drop(accepted.insert(id)),
            Ok(()) => {}
            Err(reason) => drop(self.refused.insert((part as usize, id), reason.clone())),
        }
        verdict
    }
}

impl Judge<'_> {
    fn look_up(&self, part: RecordPart, id: SchemaId) -> Result<(), String> {
        let topic = &self.topic.name;
        let name = part.as_str();
        let strategy = SubjectNameStrategy::of(&self.topic.configs, part);
        let is_accepted = |id: u32| match strategy {
            SubjectNameStrategy::Topic => self.is_under(&format!("{topic}-{name}"), id),
            SubjectNameStrategy::Record => self.is_under_its_name("", id),
            SubjectNameStrategy::TopicAndRecord => self.is_under_its_name(&format!("{topic}-"), id),
        };
        let accepted = match id {
            SchemaId::Id(id) => is_accepted(id),
            SchemaId::Guid(guid) => {
                let mut keys = self.registry.schemas_of_guid(guid);
                keys.any(|key| &*key.context == DEFAULT_CONTEXT && is_accepted(key.id))
            }
        };
        // The producer may have no right to see the schema, so the reason tells nothing about it.
        let subject = match strategy {
            _ if accepted => return Ok(()),
            SubjectNameStrategy::Topic => format!("subject '{topic}-{name}'"),
            SubjectNameStrategy::Record => "the full name of its record".to_owned(),
            SubjectNameStrategy::TopicAndRecord => format!("'{topic}-' and the full name of its record"),
        };
        Err(format!("has a {name} with {id}, which is not registered under {subject}"))
    }

    /// Whether a subject, or the one that it is an alias of, has the schema. Versions that are marked as deleted
    /// count: consumers can still read their ids, and running producers still use them.
    fn is_under(&self, subject: &str, id: u32) -> bool {
        let has = |subject: &Subject| self.registry.versions_with(subject, id).next().is_some();
        let subject = Subject::new(DEFAULT_CONTEXT, subject);
        let alias = || Some(Subject::parse(self.registry.scope(&subject)?.settings.get(key::ALIAS)?));
        has(&subject) || alias().is_some_and(|target| target.in_default_context() && has(&target))
    }

    /// Whether the schema is registered under `prefix` and the name of its record. A Protobuf file is registered
    /// under the name of the message that is written, which need not be its first; any name in its package counts.
    fn is_under_its_name(&self, prefix: &str, id: u32) -> bool {
        let Some(schema) = self.registry.schema(DEFAULT_CONTEXT, id) else { return false };
        let Some(name) = &schema.record_name else { return false };
        if self.is_under(&format!("{prefix}{name}"), id) {
            return true;
        }
        let package = &name[..name.rfind('.').map_or(0, |dot| dot + 1)];
        let is_message = |subject: &Arc<str>| {
            let message = subject.strip_prefix(prefix).and_then(|rest| rest.strip_prefix(package));
            message.is_some_and(|name| {
                name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte))
            })
        };
        schema.kind == SchemaKind::Protobuf
            && self
                .registry
                .holders(&SchemaKey::new(DEFAULT_CONTEXT, id))
                .any(|(held, ..)| is_message(&held.name))
    }
}

/// Idempotent producers that must send a batch again because it could not be judged.
///
/// The log accepts any sequence from a producer that it does not know. If the postponed batch was the producer's
/// first, the next one would be appended ahead of it.
///
/// Only a batch that the log would take next is postponed. A late copy of one that the log has must not be: its
/// producer may have the answer already, and would never send it again.
#[derive(Debug, Default)]
pub(super) struct Postponed(BTreeMap<ProducerId, (ProducerEpoch, i32)>);

impl Postponed {
    /// Refuses a batch that follows a postponed one. Otherwise notes whether this one is postponed.
    pub(super) fn admit(&mut self, stamp: ProducerStamp, is_postponed: bool) -> Result<(), ServeError> {
        match self.0.get(&stamp.id).copied() {
            Some((epoch, _)) if stamp.epoch < epoch => return Ok(()),
            Some((epoch, first)) if stamp.epoch == epoch && stamp.base_sequence > first => {
                let producer = stamp.id.get();
                let found = stamp.base_sequence;
                let gap = AppendError::OutOfOrderSequence { producer, expected: first, found };
                return Err(ServeError::OutOfOrderSequence(gap.to_string()));
            }
            _ => self.0.remove(&stamp.id),
        };
        if is_postponed {
            if self.0.len() >= POSTPONED_MAX {
                // Producer ids rise, so this is the oldest producer.
                self.0.pop_first();
            }
            self.0.insert(stamp.id, (stamp.epoch, stamp.base_sequence));
        }
        Ok(())
    }
}

impl State {
    /// Keeps the batches of an idempotent producer in order, see [`Postponed`].
    pub(super) fn keep_order(&mut self, batch: &Bytes, is_postponed: bool) -> Result<(), ServeError> {
        if let RoleState::Leader(leading) = &mut self.role
            && (is_postponed || !leading.postponed.0.is_empty())
            && let Some(stamp) = BatchHeader::parse(batch).ok().and_then(|header| header.producer())
        {
            return leading.postponed.admit(stamp, is_postponed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(id: i64, epoch: i16, base_sequence: i32) -> ProducerStamp {
        ProducerStamp { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence }
    }

    #[test]
    fn later_batches_are_refused_until_the_postponed_one_is_judged_or_the_epoch_changes() {
        let mut postponed = Postponed::default();
        for (batch, is_postponed, admitted) in [
            (stamp(1, 0, 0), true, true),
            (stamp(1, 0, 5), false, false),
            (stamp(1, 0, 9), true, false),
            (stamp(2, 0, 5), false, true),
            (stamp(1, 0, 0), false, true),
            (stamp(1, 0, 5), true, true),
            (stamp(1, 0, 9), false, false),
            (stamp(1, 1, 0), false, true),
            (stamp(1, 1, 9), false, true),
        ] {
            assert_eq!(postponed.admit(batch, is_postponed).is_ok(), admitted, "{batch:?}");
        }
        assert!(postponed.0.is_empty());
    }

    #[test]
    fn the_number_of_remembered_producers_is_bounded() {
        let mut postponed = Postponed::default();
        (0..2 * POSTPONED_MAX as i64).for_each(|id| postponed.admit(stamp(id, 0, 0), true).unwrap());
        assert_eq!(postponed.0.len(), POSTPONED_MAX);
    }
}
