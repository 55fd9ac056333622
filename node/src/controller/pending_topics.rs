//! The topics that this node has placed and is still creating.
//!
//! Concurrent requests see the same image. If each counted only that image, all would choose the same emptiest node.

use crate::context::Context;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use strandline_core::controller::placement::{self, PlacementError};
use strandline_record::BrokerId;

/// The replica lists of those topics, by name. Each entry belongs to a running request.
#[derive(Debug, Default)]
pub(super) struct PendingTopics(Mutex<BTreeMap<String, Vec<Vec<BrokerId>>>>);

impl PendingTopics {
    /// Begins the creation of a topic.
    pub fn begin<'a>(&'a self, name: &'a str) -> PendingTopic<'a> {
        PendingTopic { all: self, name }
    }
}

/// A topic whose replicas count for the placement of others until this is dropped.
pub(super) struct PendingTopic<'a> {
    all: &'a PendingTopics,
    name: &'a str,
}

impl PendingTopic<'_> {
    /// Returns the topic's replica lists, as [`placement::place`] does.
    pub fn place(
        &self,
        context: &Context,
        partitions: usize,
        replication: usize,
    ) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
        let mut topics = self.all.0.lock();
        // Read under the lock, so that a topic which has left the map is in the image.
        let image = context.image();
        topics.retain(|name, _| name != self.name && image.topic_by_name(name).is_none());
        let pending: Vec<&[BrokerId]> = topics.values().flatten().map(Vec::as_slice).collect();
        let lists =
            placement::place_after(&image, &pending, None, partitions, replication, context.random_u64())?;
        topics.insert(self.name.to_owned(), lists.clone());
        Ok(lists)
    }
}

impl Drop for PendingTopic<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(self.name);
    }
}
