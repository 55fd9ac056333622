//! Tells the controller which replicas lack records, so that complete replicas lead meanwhile.

use crate::partition::broker::Broker;
use std::collections::BTreeSet;
use strandline_record::{PartitionId, TopicId, TopicPartition};
use strandline_wire::peer::{PartitionName, SessionBeat};
use uuid::Uuid;

/// Most replicas that a heartbeat names. Further ones follow when these are repaired.
const REPLICAS_MAX: usize = 10_000;

/// Lists this node's replicas whose logs cannot be opened, and those with a lasting damaged range that another replica or
/// the bucket may supply.
pub fn replicas_lacking_records(broker: &Broker) -> Vec<PartitionName> {
    let mut lacking = broker.unopened();
    for tp in broker.context().store.suspect_logs() {
        if broker.partition(tp).is_some_and(|partition| partition.lacks_records()) {
            lacking.push(tp);
        }
    }
    let names = lacking.into_iter().map(|tp| PartitionName {
        topic_id: tp.topic.0.as_bytes().to_vec().into(),
        partition: tp.partition.0,
    });
    names.take(REPLICAS_MAX).collect()
}

/// Reads that list from a heartbeat.
pub fn reported_replicas(beat: &SessionBeat) -> BTreeSet<TopicPartition> {
    let replicas = beat.lacking_records.iter().filter_map(|name| {
        let topic = TopicId(Uuid::from_slice(&name.topic_id).ok()?);
        Some(TopicPartition { topic, partition: PartitionId(name.partition) })
    });
    replicas.collect()
}
