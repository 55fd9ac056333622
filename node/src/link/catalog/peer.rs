//! The state that Kafka's protocol has no request for. A Strandline cluster asks for it in a tagged field of an empty
//! DescribeConfigs request. The answer comes from a linearizable read, and needs Alter on the cluster.
//!
//! Questions and answers are postcard, and clusters of several releases exchange them: add a question, and change none.
//! A node leaves an unknown question unanswered.

use super::describe::is_usable;
use super::tags::STATE_TAG;
use super::{Failure, Round, selects};
use crate::link::remote::{RemoteError, Target};
use bytes::Bytes;
use kafka_protocol::messages::DescribeConfigsRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::access::{UserCredentials, is_reserved};
use strandline_metadata::links::{LinkNote, LinkRole};
use strandline_metadata::quotas::{QuotaEntity, QuotaValues};
use strandline_metadata::registry::{Digest, SchemaKey, StoredSchema};
use strandline_metadata::{Acl, Image};

/// An answer with texts of schemas ends with the one that passes this size.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// Most schemas in one question.
pub(super) const TEXTS_MAX: usize = 1000;
/// Longest question: that many schemas in contexts with the longest name.
const QUESTION_BYTES_MAX: usize = 2 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum Question {
    /// Answered with a [`Side`]. Its users, rules and quotas are empty without `with_access`.
    Side { with_access: bool },
    /// Answered with the registry, whose schemas have empty texts.
    Registry,
    /// Answered with the texts of the first few of these schemas. The list ends before one that has changed.
    Texts(Vec<(SchemaKey, Digest)>),
    /// Answered with those of these topics that the link to the asker neither has nor selects.
    Unwanted(Vec<String>),
}

/// One cluster's side of a link, from a single image.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Side {
    /// The node that has this image.
    pub node: i32,
    pub role: Option<LinkRole>,
    /// Number of topics that the cluster is copying.
    pub copies: usize,
    pub notes: BTreeSet<LinkNote>,
    pub rules: BTreeMap<Acl, ()>,
    pub quotas: BTreeMap<QuotaEntity, QuotaValues>,
    pub users: BTreeMap<Arc<str>, UserCredentials>,
}

impl Side {
    pub fn of(image: &Image, link: &str, with_access: bool) -> Self {
        let is_shared = |note: &&LinkNote| match note {
            LinkNote::Rule(_) | LinkNote::Quota(_) | LinkNote::User(_) => with_access,
            LinkNote::Context(_) | LinkNote::SkippedIds { .. } | LinkNote::DeletedHere { .. } => true,
            _ => false,
        };
        let mut side = Side {
            role: image.links.role(link),
            copies: image.links.count_copies(link),
            notes: image.links.notes_of(link).filter(is_shared).cloned().collect(),
            ..Side::default()
        };
        if with_access {
            let users = image.users.iter().filter(|(name, _)| !is_reserved(name));
            side.users = users.map(|(name, keys)| (name.clone(), (**keys).clone())).collect();
            // An unusable rule is left from an earlier release, and matches nothing.
            side.rules =
                image.acls.iter().filter(|rule| is_usable(rule)).map(|rule| (rule.clone(), ())).collect();
            side.quotas =
                image.quotas.iter().map(|(entity, rates)| (entity.clone(), (**rates).clone())).collect();
        }
        side
    }
}

/// Asks the other cluster. Returns `None` if its release does not know the question.
pub(super) async fn ask<A: DeserializeOwned>(
    round: &Round<'_>,
    question: Question,
) -> Result<Option<A>, Failure> {
    let Some(answer) = exchange(round, question).await? else { return Ok(None) };
    let answer = postcard::from_bytes(&answer);
    answer
        .map(Some)
        .map_err(|error| Failure::Lasting(format!("the other cluster's response is not valid: {error}")))
}

async fn exchange(round: &Round<'_>, question: Question) -> Result<Option<Bytes>, RemoteError> {
    let asker = round.image.cluster_id.map(|id| id.to_string()).unwrap_or_default();
    let question = postcard::to_stdvec(&(asker, question)).expect("a question can be encoded");
    let request = DescribeConfigsRequest::default().with_unknown_tagged_field(STATE_TAG, question.into());
    let mut response = round.remote.call(Target::Any, 4..=4, &request).await?;
    let code = response.results.first().map_or(0, |result| result.error_code);
    // A node that is cut off from its majority must not get the next question too.
    RemoteError::check(code).inspect_err(|_| round.remote.forget(Target::Any))?;
    Ok(response.unknown_tagged_fields.remove(&STATE_TAG))
}

/// Answers another cluster's question at the node with this id.
pub fn answer(image: &Image, node: i32, question: &[u8]) -> Option<Bytes> {
    let question = Some(question).filter(|question| question.len() <= QUESTION_BYTES_MAX)?;
    let (asker, question): (&str, Question) = postcard::from_bytes(question).ok()?;
    let answer = match question {
        Question::Side { with_access } => {
            let link =
                image.links.iter().find(|link| *link.cluster_id == *asker).map_or("", |link| &*link.name);
            postcard::to_stdvec(&Side { node, ..Side::of(image, link, with_access) })
        }
        Question::Unwanted(mut names) => {
            let link = image.links.iter().find(|link| *link.cluster_id == *asker)?;
            names.retain(|name| {
                let linked = image.topic_by_name(name).and_then(|topic| image.links.topic(topic.id));
                !selects(link, name) && linked.is_none_or(|linked| linked.link != link.name)
            });
            postcard::to_stdvec(&names)
        }
        Question::Registry => {
            let (registry, text) = (&image.registry, Arc::<[u8]>::default());
            let without_text = |schema: &StoredSchema| StoredSchema { text: text.clone(), ..schema.clone() };
            let schemas: BTreeMap<_, _> =
                registry.schemas().iter().map(|(key, schema)| (key, without_text(schema))).collect();
            // The encoding of a `Registry`, without building its indexes.
            postcard::to_stdvec(&(schemas, registry.subjects(), registry.contexts()))
        }
        Question::Texts(wanted) => {
            let mut bytes = 0;
            let texts = wanted.iter().take(TEXTS_MAX).map_while(|(key, digest)| {
                let schema = image.registry.schemas().get(key);
                let schema = schema.filter(|schema| schema.digest == *digest && bytes < TEXT_BYTES_MAX)?;
                bytes += schema.text.len();
                Some(&schema.text)
            });
            postcard::to_stdvec(&texts.collect::<Vec<_>>())
        }
    };
    answer.ok().map(Bytes::from)
}
