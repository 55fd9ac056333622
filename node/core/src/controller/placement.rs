//! Placement of the replicas of new partitions.
//!
//! Replicas are placed one at a time, each on the best node of the `ranking` that is neither draining nor cordoned, and
//! has not been replaced. Full disks come late. Nodes that are down come last, and never first in a list: they join the ISR
//! when they return. So a topic that is created while a node restarts has as many replicas as any other.

use super::ranking::{NewReplica, NodeIndex, NodeState, Ranking, mix};
use super::restoration::BrokerConditions;
use strandline_metadata::Image;
use strandline_record::{BrokerId, TopicId};

/// Reason why replicas cannot be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error("{wanted} replicas need {wanted} nodes, and the cluster has {available} that take replicas")]
    NotEnoughBrokers { wanted: usize, available: usize },
    #[error("no node that takes replicas is up")]
    NoLiveBroker,
    #[error("partitions and replicas must each be at least 1")]
    Empty,
}

/// Returns replica lists for `partitions` new partitions. `topic` is the topic to which they are added, if it
/// exists; its partitions count as the topic's load. The lists are shorter than `replication` if there are fewer
/// brokers. Equal inputs give equal lists; `seed` only breaks ties.
pub fn place(
    image: &Image,
    topic: Option<TopicId>,
    partitions: usize,
    replication: usize,
    seed: u64,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    place_after(image, &[], topic, partitions, replication, seed)
}

/// Like [`place`], and also counts `pending`: the replica lists of other topics, which the image does not show yet.
pub fn place_after(
    image: &Image,
    pending: &[&[BrokerId]],
    topic: Option<TopicId>,
    partitions: usize,
    replication: usize,
    seed: u64,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    if partitions == 0 || replication == 0 {
        return Err(PlacementError::Empty);
    }
    if !image.brokers.keys().any(|id| image.takes_replicas(*id)) {
        return Err(PlacementError::NoLiveBroker);
    }
    let conditions = BrokerConditions::of(image);
    // A node on standby gets its share of preferred leaders, for the time after it.
    let states = NodeState::letting_all_lead(NodeState::of_all(image, &conditions));
    let mut ranking = Ranking::new(image, states, &conditions.space);
    let allowed =
        image.counted_brokers().filter(|broker| !broker.draining && !image.cordoned.contains(&broker.id));
    let candidates: Vec<NodeIndex> = allowed.filter_map(|broker| ranking.index(broker.id)).collect();
    for replicas in pending {
        let replicas = ranking.indexes(replicas);
        ranking.add_to_nodes(0, &replicas);
    }
    // No topic has the id of all zeros.
    let topic = topic.unwrap_or(TopicId(Default::default()));
    let mut lists = Vec::with_capacity(partitions);
    for number in 0..partitions as u64 {
        let seed = seed ^ mix(number);
        let mut replicas = Vec::with_capacity(replication);
        while replicas.len() < replication {
            let leads = replicas.is_empty();
            let replica =
                NewReplica { topic, bytes: 0, others: &replicas, replicas: replication, leads, seed };
            let Some(next) = ranking.best(replica, candidates.iter().copied()) else { break };
            replicas.push(next);
        }
        ranking.change(topic, 0, &[], &replicas);
        let list = ranking.ids(&replicas);
        assert!(image.is_alive(list[0]), "the preferred leader of the new replicas {list:?} is down");
        lists.push(list);
    }
    Ok(lists)
}

/// Like [`place`], but refuses if there are fewer brokers than replicas.
pub fn place_all(
    image: &Image,
    topic: Option<TopicId>,
    partitions: usize,
    replication: usize,
    seed: u64,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    let lists = place(image, topic, partitions, replication, seed)?;
    require_all(lists, replication)
}

/// Refuses a result of [`place`] whose lists are shorter than `replication`.
pub fn require_all(
    lists: Vec<Vec<BrokerId>>,
    replication: usize,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    let available = lists[0].len();
    if available < replication {
        return Err(PlacementError::NotEnoughBrokers { wanted: replication, available });
    }
    Ok(lists)
}
