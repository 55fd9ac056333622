//! The status of links: the agreed state, with the progress that each node reports of the partitions that it leads and
//! the groups that it coordinates.

use super::nodes::{self, Kind};
use super::{partitions_of, settings};
use crate::link::catalog::some_of;
use crate::link::tracker::{Counters, GroupProgress};
use crate::link::{Links, losses};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_metadata::Image;
use strandline_metadata::links::{Link, LinkKind, LinkNote, LinkState, LinkedTopic};
use strandline_record::{BrokerId, Offset, TopicId, TopicPartition};
use strandline_wire::v1;

/// Most open transactions that are named for one topic.
const TRANSACTIONS_MAX: usize = 100;

/// Returns the links of `image` with their progress: all, or the named one.
pub async fn gather(links: &Arc<Links>, image: &Image, link: &str) -> Vec<v1::LinkInfo> {
    if image.links.is_empty() {
        return Vec::new();
    }
    let request = v1::LinkStatusRequest { link: link.to_owned(), confirmed: false };
    let (mut responses, silent) =
        nodes::ask_all::<v1::LinkStatusResponse>(links, image, Kind::Status, &request).await;
    let merge_link = |link: &Arc<Link>| {
        let parts = responses.iter_mut().filter_map(|(node, response)| {
            let at = response.links.iter().position(|part| part.cluster_id_there == *link.cluster_id)?;
            Some((*node, response.links.swap_remove(at)))
        });
        v1::LinkInfo { silent_nodes: silent.clone(), ..merge(image, link, parts.collect()) }
    };
    selected(image, link).map(merge_link).collect()
}

/// Names the transactions that are open in each topic.
pub fn add_transactions(image: &Image, links: &mut [v1::LinkInfo]) {
    let mut ids: BTreeMap<TopicId, BTreeSet<&Arc<str>>> = BTreeMap::new();
    for (id, _, open) in image.transactions.open() {
        for tp in open.partitions.iter() {
            ids.entry(tp.topic).or_default().insert(id);
        }
    }
    for topic in links.iter_mut().flat_map(|link| &mut link.topics) {
        let open =
            image.topic_by_name(&topic.name).and_then(|topic| ids.remove(&topic.id)).unwrap_or_default();
        topic.open_transactions = open.into_iter().take(TRANSACTIONS_MAX).map(ToString::to_string).collect();
    }
}

fn selected<'a>(image: &'a Image, name: &'a str) -> impl Iterator<Item = &'a Arc<Link>> {
    image.links.iter().filter(move |link| name.is_empty() || *link.name == *name)
}

fn merge(image: &Image, link: &Link, parts: Vec<(BrokerId, v1::LinkInfo)>) -> v1::LinkInfo {
    let mut reported = BTreeMap::new();
    let mut groups = BTreeMap::new();
    let mut total = v1::LinkCounters::default();
    let mut problems = BTreeSet::new();
    let mut writers = BTreeMap::new();
    for (node, part) in parts {
        for topic in part.topics {
            for partition in topic.partitions {
                let id = topic.topic_id.clone();
                let number = partition.partition;
                match partition.leader {
                    Some(_) => drop(reported.insert((id, number, node), partition)),
                    None => drop(writers.insert((id, number), partition.writers_there)),
                }
            }
        }
        groups.extend(part.groups.into_iter().map(|group| (group.name.clone(), group)));
        problems.extend(part.problems);
        let own = part.counters.unwrap_or_default();
        total = v1::LinkCounters {
            bytes_in: total.bytes_in.saturating_add(own.bytes_in),
            bytes_out: total.bytes_out.saturating_add(own.bytes_out),
            cut_records: total.cut_records.saturating_add(own.cut_records),
            missed_records: total.missed_records.saturating_add(own.missed_records),
            stray_writes: total.stray_writes.saturating_add(own.stray_writes),
        };
    }
    for name in image.links.groups_here(&link.name) {
        let unreported = || v1::LinkGroupInfo { name: name.to_string(), ..Default::default() };
        groups.entry(name.to_string()).or_insert_with(unreported).runs_here = true;
    }
    let mut topics = Vec::new();
    let mut missed = losses::missed(image, &link.name);
    for (id, linked) in image.links.topics_of(&link.name) {
        let mut topic = describe_topic(image, id, linked);
        let lost = missed.remove(&id).into_iter().flatten().map(|(_, text)| text);
        let notes: Vec<_> = std::iter::once(topic.note).filter(|note| !note.is_empty()).chain(lost).collect();
        topic.note = some_of(&notes);
        for tp in partitions_of(image, id) {
            let Some(agreed) = image.partition(tp) else { continue };
            // A report counts only for the epoch, and so the state, that this image has.
            let report = agreed
                .leader
                .and_then(|node| reported.remove(&(topic.topic_id.clone(), tp.partition.0, node)));
            let report = report.filter(|report| report.leader_epoch == agreed.leader_epoch.0);
            let opened_at = linked.opened_at.get(tp.partition.0 as usize).map(|end| end.0);
            let partition = tp.partition.0;
            let remote_writers = writers.remove(&(topic.topic_id.clone(), partition)).unwrap_or_default();
            topic.partitions.push(v1::LinkPartitionInfo {
                partition,
                opened_at,
                writers_there: remote_writers,
                ..report.unwrap_or_default()
            });
        }
        topics.push(topic);
    }
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    if !link.is_listed {
        problems.insert("the topics of the other cluster have not been listed yet".to_owned());
    }
    v1::LinkInfo {
        topics,
        groups: groups.into_values().collect(),
        problems: problems.into_iter().collect(),
        counters: Some(total),
        ..settings::describe(link)
    }
}

fn describe_topic(image: &Image, id: TopicId, linked: &LinkedTopic) -> v1::LinkTopicInfo {
    let mark = linked.mark.as_ref().map(ToString::to_string).unwrap_or_default();
    let (stopped, note) = if linked.is_stopped() { (mark, String::new()) } else { (String::new(), mark) };
    let name: Arc<str> = image.topics.get(&id).map_or_else(|| "".into(), |topic| topic.name.clone());
    v1::LinkTopicInfo {
        name: name.to_string(),
        topic_id: id.0.as_bytes().to_vec().into(),
        state: settings::wire_state(linked.state).into(),
        version: linked.changed,
        promoted: linked.is_promoted,
        stopped,
        note,
        partitions: Vec::new(),
        open_transactions: Vec::new(),
        fenced_there: image.links.has_note(&linked.link, &LinkNote::Fence { topic: name }),
    }
}

/// Returns this node's part of the status. `image` must be older than the call.
pub async fn own(links: &Links, image: &Image, request: &v1::LinkStatusRequest) -> v1::LinkStatusResponse {
    let open = image.transactions.open().flat_map(|(_, _, open)| open.partitions.iter().copied());
    let awaits_marker: BTreeSet<_> = open.chain(image.transactions.all_closing().map(|(tp, _)| tp)).collect();
    let mut parts = Vec::new();
    for link in selected(image, &request.link) {
        let mut topics = Vec::new();
        let mut writers = links.tracker.writers(&link.name);
        for (id, linked) in image.links.topics_of(&link.name) {
            let led = partitions_of(image, id).filter_map(|tp| {
                let report = report_partition(links, image, link, linked, tp)?;
                Some(v1::LinkPartitionInfo {
                    settled: report.settled && !awaits_marker.contains(&tp),
                    ..report
                })
            });
            // The node that watches a cutover reports them in entries without a leader.
            let written = partitions_of(image, id).filter_map(|tp| {
                let remote_writers = writers.remove(&tp).filter(|_| linked.state == LinkState::Closing)?;
                Some(v1::LinkPartitionInfo {
                    partition: tp.partition.0,
                    writers_there: remote_writers,
                    ..Default::default()
                })
            });
            let topic_id = id.0.as_bytes().to_vec().into();
            let partitions = led.chain(written).collect();
            topics.push(v1::LinkTopicInfo { topic_id, partitions, ..Default::default() });
        }
        topics.retain(|topic| !topic.partitions.is_empty());
        let groups = links.tracker.groups(&link.name).into_iter();
        parts.push(v1::LinkInfo {
            cluster_id_there: link.cluster_id.to_string(),
            topics,
            groups: groups.map(|(name, group)| report_group(links, &name, group)).collect(),
            problems: links.tracker.problems(&link.name),
            counters: Some(report_counters(&links.tracker.counters(&link.name))),
            ..Default::default()
        });
    }
    v1::LinkStatusResponse { links: parts, ..Default::default() }
}

/// Returns the progress of a partition, if this node leads it in the epoch that `image` has.
pub fn report_partition(
    links: &Links,
    image: &Image,
    link: &Link,
    linked: &LinkedTopic,
    tp: TopicPartition,
) -> Option<v1::LinkPartitionInfo> {
    let own = links.context.id;
    let state = linked.state;
    let epoch = image.partition(tp).filter(|agreed| agreed.leader == Some(own))?.leader_epoch;
    let ends = links.broker.partition(tp)?.copy_ends().ok().filter(|ends| ends.leader_epoch == epoch)?;
    let progress = links.tracker.progress(tp, epoch, state);
    let local_end = ends.high_watermark;
    let remote_end = progress.remote_end;
    let distance = |from: Offset, to: Offset| to.0.saturating_sub(from.0).max(0) as u64;
    let now_ms = links.context.now_ms() as i64;
    let mut behind_ms = progress.complete_at_ms.map(|at_ms| now_ms.saturating_sub(at_ms));
    let (safe_offset, records_behind) = if state.pulls() {
        // A cut below its offset has removed records of any age, which the other side has.
        let owed = image.links.rewind(tp).map(|rewind| rewind.offset).filter(|offset| local_end < *offset);
        behind_ms = behind_ms.filter(|_| owed.is_none());
        (Some(local_end), remote_end.max(owed).map(|remote_end| distance(local_end, remote_end)))
    } else if link.kind == LinkKind::Strandline || image.links.pushes(tp.topic) {
        let opening = opening(image, linked, tp)
            .filter(|(end, _)| remote_end.is_none_or(|remote_end| remote_end >= *end));
        let remote_end = remote_end.or(opening.map(|(end, _)| end));
        behind_ms =
            behind_ms.or(opening.map(|(_, at_ms)| links.context.clock.wall_ms().saturating_sub(at_ms)));
        (
            remote_end.map(|remote_end| remote_end.min(local_end)),
            remote_end.map(|remote_end| distance(remote_end, local_end)),
        )
    } else {
        (None, None)
    };
    let age_ms = links.context.clock.wall_ms().saturating_sub(image.topics.get(&tp.topic)?.created_at_ms);
    let lacks_records = state.pulls() && records_behind.is_some_and(|records| records > 0);
    let in_first_pass = lacks_records && behind_ms.is_none_or(|behind_ms| behind_ms > age_ms);
    Some(v1::LinkPartitionInfo {
        partition: tp.partition.0,
        leader: Some(own.0),
        leader_epoch: epoch.0,
        log_start: ends.log_start.0,
        log_end: ends.log_end.0,
        high_watermark: local_end.0,
        settled: ends.link_state == Some(state) && ends.is_settled && local_end == ends.log_end,
        joined: progress.joined,
        end_there: remote_end.map(|end| end.0),
        safe_offset: safe_offset.map(|end| end.0),
        records_behind,
        behind_ms: behind_ms.map(|behind_ms| behind_ms.max(0) as u64),
        stopped: progress.stopped.unwrap_or_default(),
        waiting: progress.waiting.unwrap_or_default(),
        verified_offsets: progress.verified,
        opened_at: None,
        stable_end: ends.stable_end.map(|end| end.0),
        in_first_pass,
        writers_there: Vec::new(),
    })
}

/// The log end and the wall clock at which an open partition began to take writes locally. The other side had every
/// record then, which bounds the lag until this leader has reached it.
fn opening(image: &Image, linked: &LinkedTopic, tp: TopicPartition) -> Option<(Offset, i64)> {
    match linked.opened_at.get(tp.partition.0 as usize) {
        Some(end) if linked.state == LinkState::Open && *end >= Offset::ZERO => {
            Some((*end, linked.state_since_ms))
        }
        _ => Some((Offset::ZERO, image.topics.get(&tp.topic)?.created_at_ms)),
    }
}

fn report_group(links: &Links, name: &str, group: GroupProgress) -> v1::LinkGroupInfo {
    v1::LinkGroupInfo {
        name: name.to_owned(),
        runs_here: false,
        members_here: group.local_members,
        members_there: group.remote_members,
        synced_ms_ago: group.synced_at_ms.map(|at_ms| links.context.now_ms().saturating_sub(at_ms)),
        problem: group.problem.unwrap_or_default(),
    }
}

fn report_counters(counters: &Counters) -> v1::LinkCounters {
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    v1::LinkCounters {
        bytes_in: read(&counters.bytes_in),
        bytes_out: read(&counters.bytes_out),
        cut_records: read(&counters.cut_records),
        missed_records: read(&counters.missed_records),
        stray_writes: read(&counters.stray_writes),
    }
}
