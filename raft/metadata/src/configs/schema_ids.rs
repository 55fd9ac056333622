//! The keys of topics that check schema ids, with Confluent's names and values.

use super::effective;
use crate::image::TopicConfigs;
use strandline_record::RecordPart;

pub const KEY_SCHEMA_VALIDATION: &str = "confluent.key.schema.validation";
pub const KEY_SUBJECT_NAME_STRATEGY: &str = "confluent.key.subject.name.strategy";
pub const VALUE_SCHEMA_VALIDATION: &str = "confluent.value.schema.validation";
pub const VALUE_SUBJECT_NAME_STRATEGY: &str = "confluent.value.subject.name.strategy";

pub const TOPIC_NAME: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
const RECORD_NAME: &str = "io.confluent.kafka.serializers.subject.RecordNameStrategy";
const TOPIC_RECORD_NAME: &str = "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy";
pub const STRATEGIES: &[&str] = &[TOPIC_NAME, RECORD_NAME, TOPIC_RECORD_NAME];

/// Whether a topic refuses records whose key or value has no registered schema id.
pub fn checks_schema_ids(configs: &TopicConfigs, part: RecordPart) -> bool {
    let key = match part {
        RecordPart::Key => KEY_SCHEMA_VALIDATION,
        RecordPart::Value => VALUE_SCHEMA_VALIDATION,
    };
    configs.get(key).is_some_and(|value| &**value == "true")
}

/// The subject under which the schema of a key or value must be registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubjectNameStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// The full name of the schema's record.
    Record,
    /// `TOPIC-` and the full name of the schema's record.
    TopicAndRecord,
}

impl SubjectNameStrategy {
    /// A topic's strategy for keys or values.
    pub fn of(configs: &TopicConfigs, part: RecordPart) -> Self {
        let key = match part {
            RecordPart::Key => KEY_SUBJECT_NAME_STRATEGY,
            RecordPart::Value => VALUE_SUBJECT_NAME_STRATEGY,
        };
        match effective(configs, key) {
            Some(RECORD_NAME) => SubjectNameStrategy::Record,
            Some(TOPIC_RECORD_NAME) => SubjectNameStrategy::TopicAndRecord,
            _ => SubjectNameStrategy::Topic,
        }
    }
}
