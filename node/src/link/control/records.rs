//! The calls about records. Each goes to the node that has them: a partition's leader, or the node that has cut them.

use super::nodes::{self, Kind};
use super::orders;
use crate::error::ServeError;
use crate::link::push::strays;
use crate::link::{Links, verify};
use prost::Message;
use std::io;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_record::{BrokerId, Offset, PartitionId, TopicId, TopicPartition};
use strandline_storage::{LostRange, Store};
use strandline_wire::v1;

pub async fn verify(
    links: &Arc<Links>,
    request: v1::VerifyLinkRequest,
) -> Result<v1::VerifyLinkResponse, ServeError> {
    ask_leader(links, (&request.link, &request.topic, request.partition), Kind::Verify, &request).await
}

pub(super) async fn verify_locally(
    links: &Links,
    image: &Image,
    request: v1::VerifyLinkRequest,
) -> Result<v1::VerifyLinkResponse, ServeError> {
    let tp = find(image, (&request.link, &request.topic, request.partition))?;
    verify::step(links, tp, request.all, &request.cursor).await
}

pub async fn read_strays(
    links: &Arc<Links>,
    request: v1::ReadStraysRequest,
) -> Result<v1::LinkRecordsResponse, ServeError> {
    ask_leader(links, (&request.link, &request.topic, request.partition), Kind::ReadStrays, &request).await
}

pub(super) async fn read_strays_locally(
    links: &Links,
    image: &Image,
    request: v1::ReadStraysRequest,
) -> Result<v1::LinkRecordsResponse, ServeError> {
    let tp = find(image, (&request.link, &request.topic, request.partition))?;
    strays::read(links, image, tp, request.offset.map(Offset)).await
}

pub async fn add_strays(
    links: &Arc<Links>,
    request: v1::AddStraysRequest,
) -> Result<v1::AddStraysResponse, ServeError> {
    ask_leader(links, (&request.link, &request.topic, request.partition), Kind::AddStrays, &request).await
}

pub(super) async fn add_strays_locally(
    links: &Links,
    image: &Image,
    request: v1::AddStraysRequest,
) -> Result<v1::AddStraysResponse, ServeError> {
    let tp = find(image, (&request.link, &request.topic, request.partition))?;
    strays::add(links, image, tp).await
}

async fn ask_leader<A: Message + Default>(
    links: &Arc<Links>,
    partition: (&str, &str, i32),
    kind: Kind,
    request: &impl Message,
) -> Result<A, ServeError> {
    let image = links.newest_image().await?;
    let agreed = image.partition(find(&image, partition)?).ok_or(ServeError::UnknownPartition)?;
    let leader = agreed.leader.ok_or(ServeError::NotLeader { leader: None, epoch: agreed.leader_epoch })?;
    nodes::ask(links, &image, leader, kind, request).await
}

fn find(image: &Image, (link, topic, partition): (&str, &str, i32)) -> Result<TopicPartition, ServeError> {
    let (topic, _) = orders::member(image, orders::find(image, link)?, topic)?;
    orders::check_partition(topic, partition)?;
    Ok(TopicPartition { topic: topic.id, partition: PartitionId(partition) })
}

pub async fn list_lost(
    links: &Arc<Links>,
    request: v1::ListLostRequest,
) -> Result<v1::ListLostResponse, ServeError> {
    let image = links.newest_image().await?;
    if !request.link.is_empty() {
        image.links.find(&request.link)?;
    }
    let (responses, silent_nodes) =
        nodes::ask_all::<v1::ListLostResponse>(links, &image, Kind::ListLost, &request).await;
    let mut ranges: Vec<_> = responses.into_iter().flat_map(|(_, response)| response.ranges).collect();
    // Several nodes may keep the records of one rewind, under the same id. The longest range has them all.
    ranges.sort_by(|a, b| (&a.id, b.end_offset).cmp(&(&b.id, a.end_offset)));
    ranges.dedup_by(|later, first| later.id == first.id && later.first_offset >= first.first_offset);
    ranges.sort_by(|a, b| {
        (&a.topic, a.partition, a.first_offset).cmp(&(&b.topic, b.partition, b.first_offset))
    });
    Ok(v1::ListLostResponse { error: None, ranges, silent_nodes })
}

pub(super) async fn list_lost_locally(
    links: &Links,
    image: &Image,
    request: v1::ListLostRequest,
) -> Result<v1::ListLostResponse, ServeError> {
    // A topic that has left its link, or was deleted, is listed with every link.
    let is_asked = |range: &LostRange| {
        request.link.is_empty()
            || image.links.topic(range.tp.topic).is_none_or(|it| *it.link == *request.link)
    };
    // Spare records are back, or on their way, unless the partition has begun another history since.
    let is_copied_again = |range: &LostRange| {
        range.is_spare
            && image.partition(range.tp).is_some_and(|agreed| agreed.unclean_epoch == range.leader_epoch)
            && (image.links.pulls(range.tp.topic) || image.links.rewind(range.tp).is_none())
    };
    let describe = |range: LostRange| v1::LostRange {
        node_id: links.context.id.0,
        id: range.id,
        topic: name_of(image, range.tp.topic),
        partition: range.tp.partition.0,
        first_offset: range.start.0,
        end_offset: range.end.0,
        bytes: range.bytes,
    };
    let ranges = on_disk(links, Store::lost_ranges).await?.into_iter();
    let ranges = ranges.filter(|range| is_asked(range) && !is_copied_again(range)).map(describe).collect();
    Ok(v1::ListLostResponse { ranges, ..Default::default() })
}

pub async fn read_lost(
    links: &Arc<Links>,
    request: v1::ReadLostRequest,
) -> Result<v1::LinkRecordsResponse, ServeError> {
    let image = links.newest_image().await?;
    let node = BrokerId(request.range.as_ref().map_or(0, |range| range.node_id));
    if image.broker(node).is_none() {
        return Err(ServeError::LinkRefused(format!("the cluster has no node {node}")));
    }
    nodes::ask(links, &image, node, Kind::ReadLost, &request).await
}

pub(super) async fn read_lost_locally(
    links: &Links,
    image: &Image,
    request: v1::ReadLostRequest,
) -> Result<v1::LinkRecordsResponse, ServeError> {
    let asked = request.range.unwrap_or_default();
    let from = Offset(request.offset);
    // The client's permission was checked for the name in the request.
    let is_asked = |range: &LostRange| range.id == asked.id && name_of(image, range.tp.topic) == asked.topic;
    let Some(range) = on_disk(links, Store::lost_ranges).await?.into_iter().find(is_asked) else {
        return Err(ServeError::LinkRefused(format!("node {} keeps no such records", links.context.id)));
    };
    let read = on_disk(links, move |store| store.read_lost(&range.id, from)).await?;
    Ok(v1::LinkRecordsResponse {
        error: None,
        batches: read.batches,
        next_offset: read.next_offset.map(|next| next.0),
    })
}

/// The name of a topic, or its id if it was deleted.
fn name_of(image: &Image, id: TopicId) -> String {
    image.topics.get(&id).map_or_else(|| id.to_string(), |topic| topic.name.to_string())
}

async fn on_disk<T: Send + 'static>(
    links: &Links,
    read: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
) -> Result<T, ServeError> {
    let store = links.context.store.clone();
    let read = links.context.reads.run(move || read(&store)).await.ok_or(ServeError::ShuttingDown)?;
    read.map_err(|error| ServeError::Storage(error.to_string()))
}
