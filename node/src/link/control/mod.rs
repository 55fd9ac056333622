//! Controls links: carries out an operator's orders, gathers the status, and completes changes of direction.
//!
//! * `orders`, `settings`: the orders that change a link or its topics
//! * `status`, `check`, `records`: the calls to which several nodes, or a partition's leader, contribute; `nodes` asks
//!   them
//! * `direction`: opens closing topics and lets returning ones copy, in a link to Kafka
//! * `mirror`: the open side of a link between two Strandline clusters

pub mod check;
mod direction;
mod mirror;
pub mod nodes;
pub mod orders;
pub mod records;
mod settings;
pub mod status;

use super::Links;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_metadata::links::LinkKind;
use strandline_record::{PartitionId, TopicId, TopicPartition};

/// Runs on every node as long as the link exists.
pub async fn run(links: Arc<Links>, name: Arc<str>) {
    let kind = links.context.image().links.get(&name).map(|link| link.kind);
    match kind {
        Some(LinkKind::Kafka) => direction::run(&links, &name).await,
        Some(LinkKind::Strandline) => {
            futures::future::join(mirror::adopt_topics(&links, &name), mirror::watch_copy(&links, &name))
                .await;
        }
        None => {}
    }
}

pub fn partitions_of(image: &Image, topic: TopicId) -> impl Iterator<Item = TopicPartition> + use<> {
    let count = image.topics.get(&topic).map_or(0, |topic| topic.partitions);
    (0..count).map(move |number| TopicPartition { topic, partition: PartitionId(number) })
}
