//! The rights of a long stream: each topic is checked once, until users or rules change.

use super::convert;
use super::login::Caller;
use crate::context::Context;
use crate::error::ServeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_record::TopicId;
use tonic::Status;

/// Most topics of one stream whose answers are remembered.
const MAX_TOPICS: usize = 10_000;

pub struct StreamRights {
    context: Arc<Context>,
    caller: Caller,
    checked: BTreeMap<TopicId, Result<(), ServeError>>,
}

impl StreamRights {
    pub fn new(context: Arc<Context>, caller: Caller) -> Self {
        StreamRights { context, caller, checked: BTreeMap::new() }
    }

    /// Prepares for the next request. An error ends the stream: its user was removed or has a new password.
    pub async fn renew(&mut self) -> Result<(), Status> {
        if self.caller.renew().await? {
            self.checked.clear();
        }
        Ok(())
    }

    /// Checks the right of this stream's method on a topic. An unknown topic is left to the method.
    pub fn topic(&mut self, id: &[u8]) -> Result<(), ServeError> {
        if !self.caller.is_limited() {
            return Ok(());
        }
        let Ok(id) = convert::topic_id_of(id) else { return Ok(()) };
        if let Some(known) = self.checked.get(&id) {
            return known.clone();
        }
        let image = self.context.image();
        let Some(topic) = image.topics.get(&id) else { return Ok(()) };
        let answer = self.caller.topic(&topic.name);
        if self.checked.len() >= MAX_TOPICS {
            self.checked.clear();
        }
        self.checked.insert(id, answer.clone());
        answer
    }
}
