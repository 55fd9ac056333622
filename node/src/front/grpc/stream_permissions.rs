//! The permissions of a long stream: each topic is checked once, until users or rules change.

use super::convert;
use super::login::Login;
use crate::error::ServeError;
use crate::service::TopicRef;
use std::collections::BTreeMap;
use strandline_metadata::AclOperation;
use strandline_record::{TopicId, TopicPartition};
use tonic::Status;

/// Most topics of one stream whose decisions are cached.
const MAX_TOPICS: usize = 10_000;

pub struct StreamPermissions {
    pub login: Login,
    operation: AclOperation,
    checked: BTreeMap<TopicId, Result<(), ServeError>>,
}

impl StreamPermissions {
    pub fn new(login: Login, operation: AclOperation) -> Self {
        StreamPermissions { login, operation, checked: BTreeMap::new() }
    }

    /// Prepares for the next request. An error ends the stream: its user was removed or has a new password.
    pub async fn renew(&mut self) -> Result<(), Status> {
        if self.login.renew().await? {
            self.checked.clear();
        }
        Ok(())
    }

    /// Returns the partition if the client has the stream's permission on its topic.
    pub fn partition(&mut self, topic_id: &[u8], number: i32) -> Result<TopicPartition, ServeError> {
        let tp = convert::topic_partition(topic_id, number)?;
        if !self.login.is_checked {
            return Ok(tp);
        }
        if let Some(known) = self.checked.get(&tp.topic) {
            return known.clone().map(|()| tp);
        }
        let caller = &self.login.caller;
        let decision =
            caller.topic(&caller.context().image(), self.operation, TopicRef::Id(tp.topic)).map(drop);
        // An unknown topic may be known at the next request.
        if matches!(decision, Ok(()) | Err(ServeError::Denied { .. })) {
            if self.checked.len() >= MAX_TOPICS {
                self.checked.clear();
            }
            self.checked.insert(tp.topic, decision.clone());
        }
        decision.map(|()| tp)
    }
}
