//! CreateTopic, DeleteTopic, AddPartitions, AlterTopicConfigs.

use super::store::{CommandResult, put_partition};
use super::{election, links, partitions, replication, share, tiers, transactions};
use crate::command::{Rejection, Response};
use crate::configs;
use crate::image::{Delta, Image, Partition, Topic, TopicConfigs};
use crate::version::{DELETED_TOPICS_SINCE, INTENDED_REPLICAS_SINCE};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::{BrokerId, LeaderEpoch, PartitionEpoch, PartitionId, TopicId, TopicPartition};

/// Longest topic name, in bytes (Kafka's limit: a directory name must contain it together with a partition
/// number).
pub const MAX_TOPIC_NAME_BYTES: usize = 249;
/// Most partitions that one topic may have.
pub const MAX_TOPIC_PARTITIONS: usize = 100_000;
/// Number of deleted topics that are remembered. A late proposal is agreed on within seconds, or never.
const DELETED_TOPICS: usize = 128;

/// Creates a topic. A repeated proposal (same id and name) gets the same response as the first one.
pub(super) fn create(
    image: &mut Image,
    id: TopicId,
    name: &Arc<str>,
    assignments: &[Vec<BrokerId>],
    configs: &TopicConfigs,
    wall_ms: i64,
    delta: &mut Delta,
) -> CommandResult {
    if let Some(existing) = image.topics.get(&id) {
        return if existing.name == *name {
            Ok(Response::TopicCreated { id })
        } else {
            Err(Rejection::Invalid("the topic id is in use".to_owned()))
        };
    }
    if image.deleted_topics.contains(&id) {
        return Err(Rejection::Invalid("the topic has already been created and deleted".to_owned()));
    }
    check_topic_name(name).map_err(Rejection::InvalidName)?;
    if image.topic_ids.get(name).is_some() {
        return Err(Rejection::TopicExists(name.clone()));
    }
    configs::validate(configs)?;
    check_supported(image, configs, &BTreeSet::new())?;
    tiers::check_change(image, id, configs)?;
    check_assignments(image, assignments, 0)?;
    if let [first, rest @ ..] = assignments
        && rest.iter().any(|a| a.len() != first.len())
    {
        return Err(Rejection::InvalidReplicas("partitions have different numbers of replicas".to_owned()));
    }
    let topic = Topic {
        id,
        name: name.clone(),
        partitions: count(assignments.len()),
        configs: configs.clone(),
        created_at_ms: wall_ms,
    };
    image.topic_ids.insert_mut(name.clone(), id);
    put_topic(image, topic, delta);
    put_new_partitions(image, id, 0, assignments, delta);
    if image.metadata_version >= INTENDED_REPLICAS_SINCE {
        replication::record_new_topic(image, id, assignments[0].len(), delta);
    }
    Ok(Response::TopicCreated { id })
}

/// Deletes a topic with its partitions and every group's offsets or progress in them. Transactions go on
/// without it.
pub(super) fn delete(image: &mut Image, id: TopicId, delta: &mut Delta) -> CommandResult {
    let topic = image.topics.get(&id).cloned().ok_or(Rejection::UnknownTopic)?;
    for number in 0..topic.partitions {
        let tp = TopicPartition { topic: id, partition: PartitionId(number) };
        image.partitions.remove_mut(&tp);
        image.former_members.remove_mut(&tp);
        image.new_replicas.remove_mut(&tp);
        image.given_up.remove_mut(&tp);
        image.placement_rules.remove_mut(&tp);
        share::remove_partition(image, tp, delta);
        delta.partitions.insert(tp);
    }
    let offsets = image.offsets.keys().filter(|(_, tp)| tp.topic == id);
    let offsets: Vec<_> = offsets.map(|(group, tp)| (group.clone(), *tp)).collect();
    for (group, tp) in offsets {
        image.remove_offset(&group, tp);
        delta.offset(&group, tp);
    }
    transactions::remove_topic(image, id, delta);
    links::remove_topic(image, &topic, delta);
    tiers::end_tier(image, &topic, delta);
    if image.metadata_version >= DELETED_TOPICS_SINCE {
        if image.deleted_topics.len() == DELETED_TOPICS {
            image.deleted_topics.remove(0);
        }
        image.deleted_topics.push(id);
    }
    image.topics.remove_mut(&id);
    image.replication.remove_mut(&id);
    image.inherited_configs.remove_mut(&id);
    image.awaited_replicas.remove_mut(&id);
    image.topic_ids.remove_mut(&topic.name);
    delta.topics.insert(id);
    Ok(Response::Done)
}

pub(super) fn add_partitions(
    image: &mut Image,
    id: TopicId,
    expected: i32,
    assignments: &[Vec<BrokerId>],
    delta: &mut Delta,
) -> CommandResult {
    let topic = image.topics.get(&id).cloned().ok_or(Rejection::UnknownTopic)?;
    if topic.partitions != expected {
        return Err(Rejection::PartitionCountChanged(topic.partitions));
    }
    check_assignments(image, assignments, expected as usize)?;
    let partitions = expected + count(assignments.len());
    put_topic(image, Topic { partitions, ..Topic::clone(&topic) }, delta);
    put_new_partitions(image, id, expected, assignments, delta);
    share::add_partitions(image, id, expected..partitions, delta);
    Ok(Response::Done)
}

/// Changes the configuration of a topic. If the command names `min.insync.replicas`, the partition epoch of
/// every partition of the topic is raised, and the ELR becomes empty where the ISR has the new minimum
/// (`put_partition`).
pub(super) fn alter_configs(
    image: &mut Image,
    id: TopicId,
    set: &BTreeMap<Arc<str>, Arc<str>>,
    unset: &BTreeSet<Arc<str>>,
    delta: &mut Delta,
) -> CommandResult {
    let topic = image.topics.get(&id).cloned().ok_or(Rejection::UnknownTopic)?;
    let next = altered_configs(&topic.configs, set, unset)?;
    check_supported(image, set, unset)?;
    tiers::check_change(image, id, &next)?;
    if !image.links.pulls(id) {
        configs::check_dead_letters(image, &topic, &next)?;
    }
    put_topic(image, Topic { configs: next, ..Topic::clone(&topic) }, delta);
    if let Some(inherited) = image.inherited_configs.get(&id) {
        let is_named = |key: &&Arc<str>| set.contains_key(*key) || unset.contains(*key);
        let rest = inherited.iter().filter(|key| !is_named(key)).cloned().collect();
        put_inherited(image, id, rest);
    }

    let min_insync = configs::MIN_INSYNC_REPLICAS;
    if set.contains_key(min_insync) || unset.contains(min_insync) {
        apply_minimum(image, id, delta);
    }
    Ok(Response::Done)
}

/// Stores each partition of a topic again after a change of its `min.insync.replicas`.
pub(super) fn apply_minimum(image: &mut Image, id: TopicId, delta: &mut Delta) {
    for number in 0..image.topics.get(&id).map_or(0, |topic| topic.partitions) {
        let tp = TopicPartition { topic: id, partition: PartitionId(number) };
        let partition = Partition::clone(image.partitions.get(&tp).expect("a topic has its partitions"));
        put_partition(image, tp, partition, delta);
    }
}

/// Marks settings as inherited from the nodes' configuration.
pub(super) fn inherit_configs(
    image: &mut Image,
    id: TopicId,
    keys: &BTreeSet<Arc<str>>,
    delta: &mut Delta,
) -> CommandResult {
    let topic = image.topics.get(&id).ok_or(Rejection::UnknownTopic)?;
    if let Some(key) = keys.iter().find(|key| !topic.configs.contains_key(*key)) {
        let reason = "the topic has no value for it".to_owned();
        return Err(Rejection::InvalidConfig { key: key.to_string(), reason });
    }
    let topic = topic.clone();
    let followed = image.followed_minimum(&topic).cloned();
    let known = image.inherited_configs.get(&id).into_iter().flatten();
    let all = known.chain(keys).cloned().collect();
    put_inherited(image, id, all);
    if image.followed_minimum(&topic) != followed.as_ref() {
        apply_minimum(image, id, delta);
    }
    delta.topics.insert(id);
    Ok(Response::Done)
}

fn put_inherited(image: &mut Image, id: TopicId, keys: BTreeSet<Arc<str>>) {
    match keys.is_empty() {
        true => drop(image.inherited_configs.remove_mut(&id)),
        false => image.inherited_configs.insert_mut(id, keys),
    }
}

/// Rejects keys and values that are newer than the cluster's metadata version. Nodes of earlier releases do not know
/// them and reject the whole command, and all nodes must decide the same.
fn check_supported(image: &Image, set: &TopicConfigs, unset: &BTreeSet<Arc<str>>) -> Result<(), Rejection> {
    let set = set.iter().map(|(key, value)| (key, configs::since(key, Some(value))));
    let unset = unset.iter().map(|key| (key, configs::since(key, None)));
    let newer = set.chain(unset).find(|(_, since)| *since > image.metadata_version);
    match newer {
        None => Ok(()),
        Some((key, since)) => Err(Rejection::InvalidConfig {
            key: key.to_string(),
            reason: format!(
                "the setting needs metadata version {since}; leave it out, or run `strandline cluster upgrade` when \
                 all nodes run this release"
            ),
        }),
    }
}

/// Applies the limit of `min.insync.replicas` to topics with their own value, when the cluster begins to use
/// [`configs::MIN_INSYNC_LIMITED_SINCE`]. Where the ISR has the lower minimum, the ELR becomes empty
/// (`put_partition`), because the high watermark may then pass what its members hold.
pub(super) fn limit_min_insync(image: &mut Image, delta: &mut Delta) {
    let is_lowered = |tp: &TopicPartition, partition: &Partition| {
        let own = image.topics.get(&tp.topic)?.configs.get(configs::MIN_INSYNC_REPLICAS)?;
        Some(own.parse::<usize>().ok()? > image.counted_replicas(*tp, partition))
    };
    let lowered = image.partitions.iter().filter(|(tp, partition)| is_lowered(tp, partition) == Some(true));
    let lowered: Vec<_> = lowered.map(|(tp, partition)| (*tp, Partition::clone(partition))).collect();
    for (tp, partition) in lowered {
        put_partition(image, tp, partition, delta);
    }
}

/// Sets the built-in retention on every topic that does not set one, since that has applied to it so far.
/// From metadata version 2 on, topics without a value use their nodes' retention, which may be shorter.
pub(super) fn pin_retention(image: &mut Image, delta: &mut Delta) {
    let topics: Vec<Arc<Topic>> = image.topics.values().cloned().collect();
    for topic in topics {
        let mut next = Topic::clone(&topic);
        for key in [configs::RETENTION_MS, configs::RETENTION_BYTES] {
            let builtin = configs::find(key).expect("a key of the table").default;
            next.configs.entry(key.into()).or_insert_with(|| builtin.into());
        }
        if next.configs != topic.configs {
            put_topic(image, next, delta);
        }
    }
}

/// Returns a topic's configuration after a change.
pub fn altered_configs(
    configs: &TopicConfigs,
    set: &BTreeMap<Arc<str>, Arc<str>>,
    unset: &BTreeSet<Arc<str>>,
) -> Result<TopicConfigs, Rejection> {
    for key in unset {
        crate::configs::find(key)?;
        if set.contains_key(key) {
            return Err(Rejection::InvalidConfig {
                key: key.to_string(),
                reason: "the key is both set and unset".to_owned(),
            });
        }
    }
    let mut next = configs.clone();
    next.retain(|key, _| !unset.contains(key));
    next.extend(set.iter().map(|(k, v)| (k.clone(), v.clone())));
    crate::configs::validate(&next)?;
    check_flush_change(configs, &next)?;
    crate::configs::check_delay_change(configs, &next)?;
    Ok(next)
}

/// Rejects a change to `flush=ack` from another mode. Records acknowledged under `interval` or `os` may be
/// missing after an unclean restart, so such a restart removes a replica from the ELR. Under `ack` it does
/// not, so the topic would promise a durability that its old records never had.
fn check_flush_change(now: &TopicConfigs, next: &TopicConfigs) -> Result<(), Rejection> {
    let is_ack = |configs| configs::effective(configs, configs::FLUSH) == Some("ack");
    if is_ack(next) && !is_ack(now) {
        return Err(Rejection::InvalidConfig {
            key: configs::FLUSH.to_owned(),
            reason: "a topic cannot be changed to flush=ack, because its older records may not be on every \
                     disk; create another topic with flush=ack and copy them"
                .to_owned(),
        });
    }
    Ok(())
}

/// Checks Kafka's rule: 1 to 249 characters of `a-z A-Z 0-9 . _ -`, and neither `.` nor `..`.
pub fn check_topic_name(name: &str) -> Result<(), String> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    if name.is_empty() {
        Err("it is empty".to_owned())
    } else if name == "." || name == ".." {
        Err(format!("'{name}' is not a topic name"))
    } else if name.len() > MAX_TOPIC_NAME_BYTES {
        Err(format!("it is longer than {MAX_TOPIC_NAME_BYTES} characters"))
    } else if !name.bytes().all(allowed) {
        Err("only ASCII letters, digits, '.', '_' and '-' are allowed".to_owned())
    } else {
        Ok(())
    }
}

fn check_assignments(image: &Image, assignments: &[Vec<BrokerId>], present: usize) -> Result<(), Rejection> {
    if assignments.is_empty() {
        return Err(Rejection::Invalid("at least one partition is needed".to_owned()));
    }
    if present + assignments.len() > MAX_TOPIC_PARTITIONS {
        return Err(Rejection::Invalid(format!("a topic has at most {MAX_TOPIC_PARTITIONS} partitions")));
    }
    for replicas in assignments {
        partitions::check_replicas(image, replicas, &[])?;
        if replicas.iter().all(|b| image.brokers.get(b).is_none_or(|b| b.fenced)) {
            return Err(Rejection::NoEligibleReplica);
        }
    }
    Ok(())
}

/// Adds new partitions. They are empty, so every live replica is in sync.
fn put_new_partitions(
    image: &mut Image,
    topic: TopicId,
    first: i32,
    assignments: &[Vec<BrokerId>],
    delta: &mut Delta,
) {
    for (number, replicas) in (first..).zip(assignments) {
        let alive = |b: &&BrokerId| image.brokers.get(*b).is_some_and(|b| !b.fenced);
        let mut partition = Partition {
            isr: replicas.iter().filter(alive).copied().collect(),
            replicas: replicas.clone(),
            leader: None,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(1),
            elr: BTreeSet::new(),
            unclean_epoch: LeaderEpoch(0),
            reassignment: None,
            damage_reports: BTreeMap::new(),
        };
        let tp = TopicPartition { topic, partition: PartitionId(number) };
        election::elect(image, tp, &mut partition);
        put_partition(image, tp, partition, delta);
    }
}

fn put_topic(image: &mut Image, topic: Topic, delta: &mut Delta) {
    tiers::follow_topic(image, &topic, delta);
    delta.topics.insert(topic.id);
    image.topics.insert_mut(topic.id, Arc::new(topic));
}

fn count(partitions: usize) -> i32 {
    i32::try_from(partitions).expect("bounded by MAX_TOPIC_PARTITIONS")
}
