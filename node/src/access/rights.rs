//! The rights of one connection, remembered until the rules change. Produce and Fetch ask for the same few
//! topics thousands of times a second.

use super::{Access, Asked, Identity, Resource};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::AclOperation;

/// Maximum topics remembered for one connection. Further ones are decided each time.
const MAX_TOPICS: usize = 10_000;

/// A client and what it may do.
#[derive(Debug)]
pub struct Rights {
    identity: Identity,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// `Image::access_changed_at` when the decisions were made.
    changed_at: u64,
    topics: BTreeMap<Arc<str>, [Option<bool>; 2]>,
}

impl Rights {
    pub fn new(identity: Identity) -> Arc<Self> {
        Arc::new(Rights { identity, known: Mutex::default() })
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
        let place = usize::from(operation == AclOperation::Write);
        let changed_at = access.metadata.image().access_changed_at;
        {
            let mut known = self.known.lock();
            if known.changed_at != changed_at {
                *known = Known { changed_at, topics: BTreeMap::new() };
            }
            if let Some(allowed) = known.topics.get(topic).and_then(|decisions| decisions[place]) {
                return allowed;
            }
        }
        let asked = Asked::by(if operation == AclOperation::Write { "Produce" } else { "Fetch" });
        let allowed = access.allows(&self.identity, asked, operation, Resource::Topic(topic));
        // A client can make up any number of long names.
        if access.metadata.image().topic_by_name(topic).is_none() {
            return allowed;
        }
        let mut known = self.known.lock();
        let is_current = known.changed_at == changed_at;
        if is_current && (known.topics.len() < MAX_TOPICS || known.topics.contains_key(topic)) {
            known.topics.entry(topic.into()).or_default()[place] = Some(allowed);
        }
        allowed
    }
}
