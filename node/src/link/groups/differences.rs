//! Names the groups whose newest offsets one side lacks, for the commands that compare both sides.

use super::exchange::{Comparison, Exchange, GROUPS_AT_ONCE, Purpose, SyncError};
use super::remote_offsets::{has_copies, named_groups};
use super::requests;
use crate::error::ServeError;
use crate::link::Links;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::groups::NO_OFFSET;
use strandline_metadata::links::{Link, LinkKind, LinkState};
use strandline_metadata::{CommittedOffset, Image};
use strandline_record::{Offset, TopicPartition};

/// Time between two comparisons, in which the link can copy an offset.
const SETTLE: Duration = Duration::from_millis(1200);

/// A group's offset on one side.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OffsetOf {
    Local(Offset),
    Remote(Offset),
}

/// A sentence for each lack, under the offsets that show it to last if they stay the same. Under `None` is the reason
/// why the offsets are unknown. Each sentence comes with whether only the other side lacks the offset.
type MissingOffsets = BTreeMap<Option<(TopicPartition, OffsetOf)>, (bool, String)>;

/// A group's offset in a partition, and the end of the sentence that says what is wrong with it.
type Lack = (TopicPartition, Offset, &'static str);

/// Lists the groups of both sides afresh, and returns a sentence for each that lacks an offset in these topics (all, if
/// none is named). A group that keeps committing is always a little ahead, so only offsets that stay the same count.
pub fn differences<'a>(
    links: &'a Arc<Links>,
    image: &'a Arc<Image>,
    link: &'a Arc<Link>,
    topics: &'a [String],
) -> BoxFuture<'a, Result<Vec<(bool, String)>, ServeError>> {
    Box::pin(async move {
        if !links.arrivals.has_groups(image, link) {
            return Ok(Vec::new());
        }
        let (mut groups, listing) =
            requests::list(&links.remotes.get(link), |group| link.groups.matches(group)).await;
        listing.map_err(|why| ServeError::OtherCluster(format!("cannot list the groups there: {why}")))?;
        groups
            .extend(image.links.groups_here(&link.name).filter(|group| link.groups.matches(group)).cloned());
        // Some services with Kafka's protocol do not list groups without members.
        if link.kind == LinkKind::Kafka {
            let selected = image.groups_with_offsets().filter(|group| link.groups.matches(group));
            groups.extend(selected.filter(|group| has_copies(image, link, group)).cloned());
            groups.extend(named_groups(image, link).into_iter().cloned());
        }
        let first = compare(links, link, groups, topics).await?;
        if first.is_empty() {
            return Ok(Vec::new());
        }
        tokio::time::sleep(SETTLE).await;
        let second = compare(links, link, first.keys().cloned().collect(), topics).await?;
        let lasting = second.into_iter().filter_map(|(group, lacks)| {
            let before = &first[&group];
            let is_lasting =
                |key: &Option<_>| key.is_none() || before.contains_key(&None) || before.contains_key(key);
            lacks
                .into_iter()
                .filter(|(key, _)| is_lasting(key))
                .min_by_key(|(_, (is_remote, _))| *is_remote)
                .map(|(_, (is_remote, lack))| (is_remote, format!("group '{group}' {lack}")))
        });
        Ok(lasting.collect())
    })
}

async fn compare(
    links: &Arc<Links>,
    link: &Link,
    groups: BTreeSet<Arc<str>>,
    topics: &[String],
) -> Result<BTreeMap<Arc<str>, MissingOffsets>, ServeError> {
    links.context.metadata.linearize().await?;
    let groups = Vec::from_iter(groups);
    let mut found = BTreeMap::new();
    for part in groups.chunks(GROUPS_AT_ONCE) {
        let exchange = Exchange::new(links, &link.name)?;
        for (group, compared) in part.iter().zip(exchange.compare(part, Purpose::Count).await) {
            let lacks = match compared {
                Ok(compared) => lacks(&exchange, &compared, topics).await,
                Err(why) => unreadable(&why),
            };
            found.extend((!lacks.is_empty()).then(|| (group.clone(), lacks)));
        }
    }
    Ok(found)
}

fn unreadable(why: &SyncError) -> MissingOffsets {
    [(None, (false, format!("cannot be compared: {why}")))].into()
}

/// Whether a switch is about to end the copying of a partition.
fn is_switching(Exchange { image, link, .. }: &Exchange<'_>, tp: &TopicPartition) -> bool {
    link.kind == LinkKind::Strandline && image.links.state(tp.topic) == Some(LinkState::Closing)
}

/// The offsets that the link has yet to copy.
async fn not_copied_yet(exchange: &Exchange<'_>, compared: &Comparison) -> Vec<Lack> {
    let mut offsets = compared.copy.offsets(0);
    // A group that is running moves by itself later, unless a switch is about to end the copying.
    offsets.retain(|(tp, _)| !compared.has_remote_members() || is_switching(exchange, tp));
    let mut lacks = Vec::new();
    for (tp, offset) in within_remote_logs(exchange, offsets).await {
        if exchange.image.position(&compared.group, tp).is_none_or(|local| local.offset != offset) {
            lacks.push((tp, offset, "on the other cluster, but not on this one"));
        }
    }
    lacks
}

/// The higher remote offsets that local members keep out. Dead members do that too.
async fn kept_out(exchange: &Exchange<'_>, compared: &Comparison) -> Vec<Lack> {
    const PLACE: &str = "on the other cluster, and does not get it while it has members or an open transaction here; \
                         stop its consumers here, and wait until their sessions have ended";
    let (Exchange { image, link, .. }, Comparison { group, merge, copy, .. }) = (exchange, compared);
    // A migration goes on copying, so a running group gets its offsets when it moves.
    if link.kind == LinkKind::Kafka && compared.has_remote_members() {
        return Vec::new();
    }
    let mut offsets = copy.offsets(0);
    if image.links.runs_here(&link.name, group) {
        offsets.retain(|(tp, _)| merge.newer_remote.contains(tp));
    }
    let mut lacks = Vec::new();
    for (tp, remote) in within_remote_logs(exchange, offsets).await {
        if local_offset(image, group, tp) < remote {
            lacks.push((tp, remote, PLACE));
        }
    }
    lacks
}

fn local_offset(image: &Image, group: &Arc<str>, tp: TopicPartition) -> Offset {
    image.position(group, tp).map_or(NO_OFFSET, |local| local.offset)
}

/// An offset beyond the end of the log is copied as that end.
async fn within_remote_logs(
    exchange: &Exchange<'_>,
    offsets: Vec<(TopicPartition, CommittedOffset)>,
) -> Vec<(TopicPartition, Offset)> {
    let partitions: Vec<_> = offsets.iter().map(|(tp, _)| *tp).collect();
    let ends = exchange.remote_ends(&partitions).await;
    let pairs = offsets.into_iter().zip(ends);
    pairs.map(|((tp, wanted), end)| (tp, end.map_or(wanted.offset, |end| wanted.offset.min(end)))).collect()
}

async fn lacks(exchange: &Exchange<'_>, compared: &Comparison, topics: &[String]) -> MissingOffsets {
    let (Exchange { image, link, .. }, Comparison { group, merge, .. }) = (exchange, compared);
    let mut all = match exchange.may_copy(compared) {
        true => not_copied_yet(exchange, compared).await,
        false => kept_out(exchange, compared).await,
    };
    let lacking_locally = all.len();
    // Remote members refuse the offsets, also dead ones. That matters once the applications are to go back.
    let goes_back = |tp: &TopicPartition| {
        let topic = image.links.topic(tp.topic).filter(|_| link.kind == LinkKind::Kafka);
        topic.is_some_and(|topic| topic.state != LinkState::Open && !topic.opened_at.is_empty())
    };
    let has_members = compared.has_remote_members();
    let place = match has_members {
        true => "on this cluster; the other one takes it when the sessions of its members there have ended",
        false => "on this cluster, but not on the other one",
    };
    let due: BTreeSet<_> = merge
        .sends
        .keys()
        .copied()
        .filter(|tp| !is_switching(exchange, tp) && (!has_members || goes_back(tp)))
        .collect();
    let ends = exchange.local_ends(due.clone()).await;
    for tp in due {
        let (local, remote) = &merge.sends[&tp];
        if local.offset <= *remote || ends.get(&tp) != Some(remote) {
            all.push((tp, local.offset, place));
        }
    }
    if !image.is_group_in_use(group) {
        let held = merge.held.iter().filter(|(tp, _)| goes_back(tp));
        let advice =
            "after a reset on this cluster; `strandline migrate group NAME --back` resets it there too";
        all.extend(held.map(|(tp, (local, _))| (*tp, local.offset, advice)));
    }
    let mut missing = MissingOffsets::new();
    for (index, (tp, offset, place)) in all.into_iter().enumerate() {
        let (topic, number) = exchange.name_of(tp);
        if !topics.is_empty() && !topics.iter().any(|name| name == topic) {
            continue;
        }
        let has = if offset < Offset::ZERO { "no offset".to_owned() } else { format!("offset {offset}") };
        let sentence = format!("has {has} in {topic}-{number} {place}");
        if index < lacking_locally {
            // A local offset that stands still falls further behind one that moves.
            let local = OffsetOf::Local(local_offset(image, group, tp));
            missing.insert(Some((tp, local)), (false, sentence.clone()));
            missing.insert(Some((tp, OffsetOf::Remote(offset))), (false, sentence));
        } else {
            missing.entry(Some((tp, OffsetOf::Local(offset)))).or_insert((true, sentence));
        }
    }
    missing
}
