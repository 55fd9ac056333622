//! The permissions of one connection, cached until the ACLs change. Produce and Fetch check the same few
//! topics thousands of times a second.

use super::{Access, Identity, RequestDetails, Resource};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::AclOperation;

/// Maximum topics cached for one connection. Further topics are checked on each request.
const MAX_TOPICS: usize = 10_000;

/// A client's identity and its cached permissions on topics.
#[derive(Debug)]
pub struct Permissions {
    identity: Identity,
    known: Mutex<DecisionCache>,
}

#[derive(Debug, Default)]
struct DecisionCache {
    /// `Image::access_changed_at` when the decisions were made.
    changed_at: u64,
    topics: BTreeMap<Arc<str>, [Option<bool>; 2]>,
}

impl Permissions {
    pub fn new(identity: Identity) -> Arc<Self> {
        Arc::new(Permissions { identity, known: Mutex::default() })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether the client may write records to a topic. Audited once for each topic, until the rules change.
    pub fn may_write(&self, access: &Access, topic: &str) -> bool {
        self.of_topic(access, topic, AclOperation::Write)
    }

    /// Whether the client may read records of a topic. Audited like writing.
    pub fn may_read(&self, access: &Access, topic: &str) -> bool {
        self.of_topic(access, topic, AclOperation::Read)
    }

    fn of_topic(&self, access: &Access, topic: &str, operation: AclOperation) -> bool {
        if !access.rules_apply() {
            return true;
        }
        let index = usize::from(operation == AclOperation::Write);
        let changed_at = access.metadata.image().access_changed_at;
        {
            let mut known = self.known.lock();
            if known.changed_at != changed_at {
                *known = DecisionCache { changed_at, topics: BTreeMap::new() };
            }
            if let Some(allowed) = known.topics.get(topic).and_then(|decisions| decisions[index]) {
                return allowed;
            }
        }
        let details =
            RequestDetails::named(if operation == AclOperation::Write { "Produce" } else { "Fetch" });
        let allowed = access.allows(&self.identity, details, operation, Resource::Topic(topic));
        // A client can make up any number of long names.
        if access.metadata.image().topic_by_name(topic).is_none() {
            return allowed;
        }
        let mut known = self.known.lock();
        let is_current = known.changed_at == changed_at;
        if is_current && (known.topics.len() < MAX_TOPICS || known.topics.contains_key(topic)) {
            known.topics.entry(topic.into()).or_default()[index] = Some(allowed);
        }
        allowed
    }
}
