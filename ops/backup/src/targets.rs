//! Compares the topics of a restore with those of the cluster. The result is the table of a dry run, and the reason for
//! a refusal.

use crate::failure::{Cause, Failure};
use crate::format::TopicBackup;
use crate::plan::Plan;
use crate::restore::SET_BY_CLUSTER;
use crate::retention::keeps_less;
use crate::{RETENTION, replicas};
use std::collections::BTreeMap;
use strandline_client::{Admin, Isolation, OffsetSpec, TopicDescription, TopicPartition, shell};
use strandline_metadata::configs;

/// Most topics that a message names.
const NAMES_MAX: usize = 20;

/// A topic that a restore would write to.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its name in the cluster.
    pub name: String,
    /// Its name in the backup or the bucket.
    pub saved_name: String,
    /// Number of partitions that were saved.
    pub partitions: usize,
    /// Number of records in the backup's files, without those of a bucket.
    pub records: u64,
    /// Size of those files.
    pub bytes: u64,
    /// Its present state.
    pub state: TargetState,
}

/// The state of a [`Target`] in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetState {
    /// The restore creates the topic.
    Missing,
    /// The topic has the saved settings and never had a record, as after an interrupted restore. It is filled.
    Empty,
    /// The topic has its records from the bucket, and gets the rest.
    Adopted,
    /// The restore is refused. The text follows the topic's name in a sentence, and begins with "exists".
    Occupied(&'static str),
}

/// Returns a target for each topic, in the same order.
pub(crate) async fn find(
    admin: &Admin,
    topics: &[TopicBackup],
    plan: &Plan<'_>,
) -> Result<Vec<Target>, Failure> {
    let known: BTreeMap<_, _> =
        admin.list_topics().await?.into_iter().map(|topic| (topic.name.to_string(), topic)).collect();
    let mut targets = Vec::new();
    for topic in topics {
        let state = if plan.adopted.contains_key(&topic.name) {
            TargetState::Adopted
        } else if let Some(&why) = plan.occupied.get(&topic.name) {
            TargetState::Occupied(why)
        } else {
            match known.get(&topic.name) {
                None => TargetState::Missing,
                Some(known) if is_untouched(admin, topic, known).await? => TargetState::Empty,
                Some(_) => TargetState::Occupied("exists"),
            }
        };
        targets.push(Target {
            name: topic.name.clone(),
            saved_name: topic.saved_name().to_owned(),
            partitions: topic.partitions.len(),
            records: topic.partitions.iter().map(|partition| partition.records).sum(),
            bytes: topic.partitions.iter().map(|partition| partition.bytes).sum(),
            state,
        });
    }
    Ok(targets)
}

/// Returns the topics that the restore must create.
pub(crate) fn missing<'a>(topics: &'a [TopicBackup], targets: &[Target]) -> Vec<&'a TopicBackup> {
    let missing = topics.iter().zip(targets).filter(|(_, target)| target.state == TargetState::Missing);
    missing.map(|(topic, _)| topic).collect()
}

/// Fails if a topic is occupied. `command` is the restore without a choice of topics, and `named` is the user's choice.
pub(crate) fn must_be_free(targets: &[Target], command: &str, named: &[String]) -> Result<(), Failure> {
    let mut occupied = Vec::new();
    let mut restorable = Vec::new();
    for target in targets {
        match target.state {
            TargetState::Occupied(why) => occupied.push((target.name.as_str(), why)),
            TargetState::Missing => restorable.push(target.name.as_str()),
            TargetState::Empty if target.records > 0 => restorable.push(target.name.as_str()),
            // These may be healthy topics, whose groups a restore would move.
            TargetState::Empty | TargetState::Adopted => {}
        }
    }
    let names: Vec<&str> = occupied.iter().map(|(name, _)| *name).collect();
    let message = match occupied.as_slice() {
        [] => return Ok(()),
        [(name, why)] => format!("topic {name} {why}; nothing was restored"),
        _ => format!("each of the topics {} exists; nothing was restored", list(&names)),
    };
    let failure = Failure::new(Cause::Refused, message);
    if targets.iter().any(|target| target.name != target.saved_name) {
        return Err(failure.hint("give --as a name that no topic has"));
    }
    let chosen = named.iter().map(String::as_str).find(|name| names.contains(name));
    Err(failure.hint(advice(command, &restorable, chosen)))
}

/// Says how to get the records back. `chosen` is an occupied topic that the user has named.
fn advice(command: &str, restorable: &[&str], chosen: Option<&str>) -> String {
    let mut sentences = Vec::new();
    if restorable.len() > NAMES_MAX {
        sentences.push(format!(
            "the cluster lacks {}; --dry-run lists them, and --topic selects them",
            list(restorable)
        ));
    } else if !restorable.is_empty() {
        let options: Vec<String> = restorable.iter().map(|name| shell::option("--topic", name)).collect();
        sentences.push(format!("`{command} {}` restores the missing topics", options.join(" ")));
    }
    let name = chosen.unwrap_or("NAME");
    sentences.push(format!(
        "`{command} {} {}` puts the old records beside an existing topic",
        shell::option("--topic", name),
        shell::option("--as", &format!("{name}.restored"))
    ));
    if chosen.is_some() {
        sentences.push(format!(
            "To replace the topic instead, first see what you would lose: `strandline topic delete --dry-run {}`",
            shell::operand(name)
        ));
    }
    sentences.join(". ")
}

fn list(names: &[&str]) -> String {
    if names.len() <= NAMES_MAX {
        return names.join(", ");
    }
    format!("{} and {} more", names[..NAMES_MAX].join(", "), names.len() - NAMES_MAX)
}

/// Gives the only topic of a restore another name.
pub(crate) fn rename(topics: &mut [TopicBackup], new_name: &str) -> Result<(), Failure> {
    let count = topics.len();
    let [topic] = topics else {
        let message = format!("--as names one topic, but {count} are selected; nothing was restored");
        return Err(Failure::new(Cause::Usage, message).hint("choose one with --topic"));
    };
    topic.renamed_from = Some(std::mem::replace(&mut topic.name, new_name.to_owned()));
    Ok(())
}

/// Says which topics a restore has left behind when it failed.
pub(crate) fn incomplete(failure: Failure, targets: &[Target]) -> Failure {
    let names: Vec<&str> = targets.iter().map(|target| target.name.as_str()).collect();
    failure.context(format!(
        "the restore is incomplete, and its topics ({}) may lack records or groups",
        list(&names)
    ))
}

/// Whether a restore of `topic` could have created the topic `known`.
fn is_alike(topic: &TopicBackup, known: &TopicDescription) -> bool {
    let same_value = |(key, value): (&String, &String)| match topic.configs.get(key) {
        own if RETENTION.contains(&&**key) => {
            own.or(topic.retention.get(key)).is_some_and(|old| !keeps_less(value, old))
        }
        // A cluster that is not upgraded yet stores the number in effect.
        Some(expected) => expected == value || configs::in_effect(key, expected) == **value,
        None => SET_BY_CLUSTER.contains(&&**key),
    };
    known.partitions.len() == topic.partitions.len()
        // There may have been too few nodes for all replicas.
        && known.partitions.iter().all(|p| replicas(p) as i32 <= topic.most_replicas())
        && topic.configs.keys().all(|key| known.configs.contains_key(key))
        && known.configs.iter().all(same_value)
}

async fn is_untouched(admin: &Admin, topic: &TopicBackup, known: &TopicDescription) -> Result<bool, Failure> {
    if !is_alike(topic, known) {
        return Ok(false);
    }
    let partitions = known.partitions.iter().map(|p| TopicPartition::new(known.name.clone(), p.partition));
    let partitions: Vec<_> = partitions.map(|tp| (tp, OffsetSpec::Latest)).collect();
    let ends = admin.with_isolation(Isolation::Uncommitted).list_offsets(partitions).await?;
    Ok(ends.values().all(|end| end.offset == Some(0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::PartitionBackup;
    use strandline_client::{PartitionDescription, TopicId};

    #[test]
    fn only_a_topic_that_a_restore_creates_is_alike() {
        let configs = |all: &[(&str, &str)]| -> BTreeMap<String, String> {
            all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        let partition = PartitionBackup { end: 9, records: 9, ..Default::default() };
        let topic = TopicBackup {
            name: "t".to_owned(),
            replication_factor: 2,
            awaited_replicas: None,
            configs: configs(&[("segment.ms", "5")]),
            retention: configs(&[("retention.ms", "-1")]),
            partitions: vec![partition],
            ..Default::default()
        };
        let known = |replicas: &[u64], all: &[(&str, &str)]| TopicDescription {
            name: "t".into(),
            id: TopicId::default(),
            partitions: vec![PartitionDescription {
                partition: 0,
                leader: None,
                leader_epoch: 0,
                partition_epoch: 0,
                replicas: replicas.to_vec(),
                isr: Vec::new(),
                elr: Vec::new(),
                reassignment: Vec::new(),
            }],
            configs: configs(all),
        };
        let own = ("segment.ms", "5");
        assert!(is_alike(&topic, &known(&[1, 2], &[own])));
        let added = [own, ("min.insync.replicas", "2"), ("flush", "os"), ("retention.ms", "-1")];
        assert!(is_alike(&topic, &known(&[1, 2], &added)));
        assert!(is_alike(&topic, &known(&[1], &[own])), "there was one node");
        assert!(!is_alike(&topic, &known(&[1, 2, 3], &[own])));
        assert!(!is_alike(&topic, &known(&[1, 2], &[])));
        assert!(!is_alike(&topic, &known(&[1, 2], &[("segment.ms", "6")])));
        for other in [("cleanup.policy", "compact"), ("retention.ms", "5")] {
            assert!(!is_alike(&topic, &known(&[1, 2], &[own, other])), "{other:?}");
        }
    }
}
