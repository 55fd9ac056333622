//! Keeps the controller from removing a replica that may have the only good copy of a damaged range.

use crate::context::Context;
use futures::future::join_all;
use prost::Message;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_metadata::{Command, Image};
use strandline_record::{BrokerId, PartitionId, TopicPartition};
use strandline_wire::peer::ReportRequest;
use strandline_wire::v1::NodeReport;

/// Time for a node to report its ranges. A node that does not respond holds up no removal.
const DEADLINE: Duration = Duration::from_millis(500);

/// Leaves out the removals from partitions in which a replica that stays waits for a copy. The controller proposes
/// them again later. `None`: nothing is left.
pub async fn without_risky_removals(context: &Context, command: Command) -> Option<Command> {
    let image = &*context.image();
    let parts = match &command {
        Command::Batch(parts) => &parts[..],
        single => std::slice::from_ref(single),
    };
    let mut staying = BTreeSet::<BrokerId>::new();
    for part in parts {
        if let Some((_, ids)) = removal(image, part) {
            staying.extend(ids);
        }
    }
    let asked: Vec<_> = staying.into_iter().map(|id| repairs_of(context, image, id)).collect();
    let repairs: BTreeSet<_> = join_all(asked).await.into_iter().flatten().flatten().collect();
    match command {
        Command::Batch(mut parts) => {
            parts.retain(|part| !is_risky(image, part, &repairs));
            if parts.is_empty() { None } else { Some(Command::Batch(parts)) }
        }
        single if is_risky(image, &single, &repairs) => None,
        single => Some(single),
    }
}

/// Whether the command removes a replica while one that stays is among the `repairs`.
fn is_risky(image: &Image, command: &Command, repairs: &BTreeSet<(TopicPartition, BrokerId)>) -> bool {
    let Some((tp, staying)) = removal(image, command) else { return false };
    staying.iter().any(|id| repairs.contains(&(tp, *id)))
}

/// Returns the partition from which a command removes a replica, and the replicas that stay. A node that is down and
/// being drained does not count: an operator has declared it lost, and a repair would wait for it forever.
fn removal<'a>(image: &Image, command: &'a Command) -> Option<(TopicPartition, &'a [BrokerId])> {
    let Command::SetReplicas { tp, replicas, .. } = command else { return None };
    for id in &image.partition(*tp)?.replicas {
        let may_respond = image.broker(*id).is_some_and(|it| !(it.fenced && it.draining));
        if may_respond && !replicas.contains(id) {
            return Some((*tp, &replicas[..]));
        }
    }
    None
}

async fn repairs_of(
    context: &Context,
    image: &Image,
    id: BrokerId,
) -> Option<Vec<(TopicPartition, BrokerId)>> {
    let broker = image.broker(id).filter(|broker| !broker.fenced)?;
    let mut peer = context.peers.client(id, &broker.endpoints.peer).ok()?;
    let reply = tokio::time::timeout(DEADLINE, peer.report(ReportRequest::default())).await.ok()?.ok()?;
    let ranges = NodeReport::decode(reply.into_inner().report).ok()?.damaged_ranges;
    let mut repairs = Vec::new();
    for range in ranges {
        if !range.lost
            && let Some(topic) = image.topic_by_name(&range.topic)
        {
            repairs.push((TopicPartition { topic: topic.id, partition: PartitionId(range.partition) }, id));
        }
    }
    Some(repairs)
}
