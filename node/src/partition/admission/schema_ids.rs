//! Topics that refuse records whose schema id is wrong (`confluent.value.schema.validation`).
//!
//! Ids are compared with this node's image. The producer may have registered its schema a moment ago at another
//! node, so an id is refused only by an image that has caught up with Raft since the request arrived. The request's
//! connection is not read meanwhile, which keeps its batches in order and bounds what waits.

use super::budget::DecompressionLimit;
use super::{BatchCheck, ProduceScope, Verdict};
use crate::error::ServeError;
use crate::registry::key;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Topic;
use strandline_metadata::configs::{SubjectNameStrategy, checks_schema_ids};
use strandline_metadata::registry::{DEFAULT_CONTEXT, Registry, SchemaKey, SchemaKind, Subject};
use strandline_record::{RecordPart, SchemaId, SchemaIdPolicy};
use strandline_storage::CheckedBatches;

/// Longest time for which a request, and with it its connection, waits for the image to catch up.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(1);
/// Most ids of keys, and of values, that a partition remembers as accepted.
const ACCEPTED_MAX: usize = 256;

/// Whether the image has caught up since a produce request arrived. Its batches share one attempt.
#[derive(Debug, Default)]
pub(super) enum CatchUp {
    #[default]
    NotTried,
    Done,
    Failed(ServeError),
}

/// Ids that the image with `index` accepts, by [`RecordPart`].
#[derive(Debug, Default)]
pub(super) struct AcceptedIds {
    index: u64,
    ids: [BTreeSet<SchemaId>; 2],
}

/// The outcome of a check with the schemas of one image.
enum ImageCheck {
    /// No newer image would change it.
    Final(Verdict),
    /// An id was refused that a newer image might accept.
    UnknownId(CheckedBatches),
}

impl BatchCheck<'_> {
    /// Checks the records with their schema ids. At an unknown id it lets the image catch up, and checks them again.
    pub(super) async fn check_with_schema_ids(
        &self,
        decompression_limit: DecompressionLimit,
        scope: &mut ProduceScope,
    ) -> Verdict {
        loop {
            let batches = match self.check_by_image(decompression_limit) {
                ImageCheck::Final(verdict) => return verdict,
                ImageCheck::UnknownId(batches) => batches,
            };
            match &scope.catch_up {
                CatchUp::Done => return Verdict::Checked(batches),
                CatchUp::Failed(retry) => return Verdict::Doubtful(batches, retry.clone()),
                CatchUp::NotTried => {}
            }
            if let Err(retry) = self.partition.check_leads(self.incoming.leader_epoch) {
                return Verdict::Doubtful(batches, retry);
            }
            scope.room = None;
            // The schema may arrive even if this fails.
            scope.catch_up = self.catch_up().await;
        }
    }

    async fn catch_up(&self) -> CatchUp {
        let context = &self.partition.context;
        // Boxed, so that the usual request does not carry this future.
        let reading =
            Box::pin(context.metadata.unless_no_majority(CATCH_UP_DEADLINE, context.registry.catch_up()));
        if let Some(Ok(())) = reading.await {
            return CatchUp::Done;
        }
        let why = "a schema id is unknown here, and this node cannot ask for the latest schemas; nothing was \
            appended, try again";
        CatchUp::Failed(ServeError::ClusterNotReady(why.to_owned()))
    }

    fn check_by_image(&self, decompression_limit: DecompressionLimit) -> ImageCheck {
        let image = self.partition.context.image();
        let Some(topic) = image.topics.get(&self.partition.tp.topic) else {
            return ImageCheck::Final(Verdict::of(self.check_records(None, decompression_limit)));
        };
        let accepted_ids = &self.partition.admission.accepted_ids;
        // Taken rather than locked, so that a large batch delays no other.
        let mut accepted = std::mem::take(&mut *accepted_ids.lock());
        if accepted.index != image.index {
            accepted = AcceptedIds { index: image.index, ..AcceptedIds::default() };
        }
        let mut validator =
            SchemaIdValidator { registry: &image.registry, topic, accepted, refused: BTreeMap::new() };
        let checked = self.check_records(Some(&mut validator), decompression_limit);
        *accepted_ids.lock() = validator.accepted;
        let met_unknown_id = !validator.refused.is_empty();
        match checked {
            Ok(batches) if met_unknown_id => ImageCheck::UnknownId(batches),
            checked => ImageCheck::Final(Verdict::of(checked)),
        }
    }
}

/// Validates the schema ids of one batch.
struct SchemaIdValidator<'a> {
    registry: &'a Registry,
    topic: &'a Topic,
    accepted: AcceptedIds,
    /// The reasons by part and id. A batch asks for a bounded number of refusals.
    refused: BTreeMap<(usize, SchemaId), String>,
}

impl SchemaIdPolicy for SchemaIdValidator<'_> {
    fn checks(&self, part: RecordPart) -> bool {
        checks_schema_ids(&self.topic.configs, part)
    }

    fn validate(&mut self, part: RecordPart, id: SchemaId) -> Result<(), String> {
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

impl SchemaIdValidator<'_> {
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
        // The producer may have no permission to see the schema, so the reason tells nothing about it.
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
