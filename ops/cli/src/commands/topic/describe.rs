//! `strandline topic list` and `strandline topic describe`.

use super::tiers::Tiers;
use crate::commands::bottlenecks::Bottlenecks;
use crate::commands::preview::replica_range;
use crate::exit::Failure;
use crate::output::{Output, grouped};
use crate::table::{facts, list, or_dash, table};
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use strandline_client::{
    Admin, Isolation, ListedOffset, OffsetSpec, PartitionDescription, TopicConfig, TopicDescription,
    TopicPartition,
};
use strandline_metadata::configs::{self, MIN_INSYNC_REPLICAS};
use strandline_node::config::STORED_ONLY;

/// Settings that are listed even with their default value, because they decide which records are kept.
const ALWAYS_LISTED: [&str; 4] = ["cleanup.policy", "min.insync.replicas", "retention.bytes", "retention.ms"];

pub async fn show_all(admin: &Admin, out: Output) -> Result<(), Failure> {
    let topics = admin.list_topics().await?;
    let intended = IntendedReplicas::ask(admin, &[]).await;
    let summaries: Vec<Value> = topics.iter().map(|topic| summary(topic, &intended)).collect();
    out.show(&summaries, || listing(&topics, &intended))
}

pub async fn show(
    name: &str,
    no_offsets: bool,
    defaults: bool,
    admin: &Admin,
    out: Output,
) -> Result<(), Failure> {
    let topic = admin.describe_topic(name).await?;
    let configs = match admin.topic_configs(name).await {
        Err(error) if error.is_access_denied() => {
            out.remark(&format!("the settings are left out: {error}"));
            Vec::new()
        }
        configs => configs?,
    };
    let intended = IntendedReplicas::ask(admin, &[name]).await;
    let offsets = if no_offsets { Offsets::default() } else { Offsets::ask(admin, &topic).await };
    let mut document = document(&topic, &configs, &offsets, &intended);
    // Scripts search the output for any setting.
    let lists_all = defaults || !std::io::stdout().is_terminal();
    let (listed, others): (Vec<_>, Vec<_>) = configs
        .into_iter()
        .partition(|c| lists_all || !c.is_default || ALWAYS_LISTED.contains(&c.name.as_str()));
    let mut page = page(&topic, &listed, &offsets, &intended);
    if !others.is_empty() {
        page += &format!("\n--defaults lists {} more", others.len());
    }
    if !no_offsets && let Some(tiers) = Tiers::ask(admin, &topic).await {
        tiers.add_to(&mut document);
        page += &format!("\n\n{}", tiers.page());
    }
    let bottlenecks = Bottlenecks::receive(admin.topic_bottlenecks(name), out).await;
    document["bottlenecks"] = bottlenecks.document();
    page += &bottlenecks.section();
    out.show(&document, || page)
}

/// How many replicas each partition should have, by topic.
#[derive(Default)]
struct IntendedReplicas(BTreeMap<String, Vec<u32>>);

impl IntendedReplicas {
    /// Nodes of an older release do not know it. The present replicas then count as the intended ones.
    async fn ask(admin: &Admin, topics: &[&str]) -> IntendedReplicas {
        IntendedReplicas(admin.intended_replicas(topics).await.unwrap_or_default())
    }

    fn of(&self, topic: &TopicDescription, partition: &PartitionDescription) -> usize {
        let known = self.0.get(&*topic.name).and_then(|all| all.get(partition.partition as usize));
        known.map_or(partition.replicas.len(), |intended| *intended as usize)
    }

    /// The largest number of replicas that a partition of the topic should have.
    fn largest(&self, topic: &TopicDescription) -> usize {
        topic.partitions.iter().map(|p| self.of(topic, p)).max().unwrap_or(0)
    }
}

/// Log start offset and high watermark of each partition whose leader responded.
#[derive(Default)]
struct Offsets {
    start: BTreeMap<TopicPartition, ListedOffset>,
    end: BTreeMap<TopicPartition, ListedOffset>,
}

impl Offsets {
    /// Asks the leaders. Partitions without a leader, or with one that does not respond, are left out, so that the
    /// others are still shown.
    async fn ask(admin: &Admin, topic: &TopicDescription) -> Offsets {
        let mut led = BTreeMap::<u64, Vec<TopicPartition>>::new();
        for partition in &topic.partitions {
            if let Some(leader) = partition.leader {
                let tp = TopicPartition::new(topic.name.clone(), partition.partition);
                led.entry(leader).or_default().push(tp);
            }
        }
        let led: Vec<Vec<TopicPartition>> = led.into_values().collect();
        let admin = admin.with_isolation(Isolation::Uncommitted);
        let ask = async |spec| {
            let of_leader = |partitions: &Vec<TopicPartition>| {
                admin.list_offsets(partitions.iter().map(|tp| (tp.clone(), spec)).collect::<Vec<_>>())
            };
            join_all(led.iter().map(of_leader)).await.into_iter().flatten().flatten().collect()
        };
        let (start, end) = futures::join!(ask(OffsetSpec::Earliest), ask(OffsetSpec::Latest));
        Offsets { start, end }
    }

    fn of(&self, topic: &TopicDescription, partition: i32) -> (Option<i64>, Option<i64>) {
        let tp = TopicPartition::new(topic.name.clone(), partition);
        let offset = |found: &BTreeMap<_, ListedOffset>| found.get(&tp).and_then(|listed| listed.offset);
        (offset(&self.start), offset(&self.end))
    }
}

fn replication(topic: &TopicDescription) -> usize {
    topic.partitions.first().map_or(0, |p| p.replicas.len())
}

/// Formats the lowest and the highest number of replicas among the partitions.
fn range(topic: &TopicDescription, replicas: impl Fn(&PartitionDescription) -> usize) -> String {
    let lowest = topic.partitions.iter().map(&replicas).min().unwrap_or(0);
    let highest = topic.partitions.iter().map(&replicas).max().unwrap_or(0);
    replica_range(lowest, highest)
}

fn under_replicated(topic: &TopicDescription, intended: &IntendedReplicas) -> usize {
    topic.partitions.iter().filter(|p| p.isr.len() < intended.of(topic, p)).count()
}

fn leaderless(topic: &TopicDescription) -> usize {
    topic.partitions.iter().filter(|p| p.leader.is_none()).count()
}

fn summary(topic: &TopicDescription, intended: &IntendedReplicas) -> Value {
    json!({
        "name": &*topic.name, "id": topic.id.to_string(), "partitions": topic.partitions.len(),
        "replication_factor": replication(topic), "intended_replicas": intended.largest(topic),
        "under_replicated": under_replicated(topic, intended),
        "leaderless": leaderless(topic), "configs": topic.configs,
    })
}

fn listing(topics: &[TopicDescription], intended: &IntendedReplicas) -> String {
    let rows = topics.iter().map(|topic| {
        [
            topic.name.to_string(),
            topic.partitions.len().to_string(),
            replication(topic).to_string(),
            under_replicated(topic, intended).to_string(),
            leaderless(topic).to_string(),
            list(topic.configs.iter().map(|(key, value)| format!("{key}={value}"))),
        ]
    });
    table(["topic", "partitions", "replicas", "under-replicated", "without leader", "configs"], rows)
}

fn document(
    topic: &TopicDescription,
    configs: &[TopicConfig],
    offsets: &Offsets,
    intended: &IntendedReplicas,
) -> Value {
    let partitions: Vec<Value> = topic
        .partitions
        .iter()
        .map(|p| {
            let (start, end) = offsets.of(topic, p.partition);
            json!({
                "partition": p.partition, "leader": p.leader, "leader_epoch": p.leader_epoch,
                "partition_epoch": p.partition_epoch, "replicas": p.replicas, "isr": p.isr, "elr": p.elr,
                "reassignment": p.reassignment, "intended_replicas": intended.of(topic, p), "log_start_offset": start, "high_watermark": end,
            })
        })
        .collect();
    let configs: Vec<Value> = configs
        .iter()
        .map(|c| {
            json!({
                "name": c.name, "value": c.value, "default": c.is_default, "has_effect": has_effect(c),
                "in_effect": in_effect(c, topic), "type": c.value_type,
                "documentation": c.documentation,
            })
        })
        .collect();
    json!({ "name": &*topic.name, "id": topic.id.to_string(), "partitions": partitions, "configs": configs })
}

/// Whether the key changes anything. The node only stores some of Kafka's keys, and says so at the beginning
/// of their documentation.
fn has_effect(config: &TopicConfig) -> bool {
    !config.documentation.starts_with(STORED_ONLY)
}

/// Returns the value with which the nodes work. It differs from the declared one if that is beyond the key's limits.
fn in_effect(config: &TopicConfig, topic: &TopicDescription) -> String {
    let limited = configs::in_effect(&config.name, &config.value);
    let replicas = topic.partitions.iter().map(|p| p.replicas.len()).max().unwrap_or(usize::MAX);
    if config.name == MIN_INSYNC_REPLICAS && limited.parse().is_ok_and(|minimum: usize| minimum > replicas) {
        return replicas.to_string();
    }
    limited.into_owned()
}

fn page(
    topic: &TopicDescription,
    configs: &[TopicConfig],
    offsets: &Offsets,
    intended: &IntendedReplicas,
) -> String {
    let counts: Vec<Option<i64>> = topic
        .partitions
        .iter()
        .map(|p| match offsets.of(topic, p.partition) {
            (Some(start), Some(end)) => Some(end - start),
            _ => None,
        })
        .collect();
    let records = counts.iter().copied().sum::<Option<i64>>();
    let summary = facts([
        ("topic", topic.name.to_string()),
        ("id", topic.id.to_string()),
        ("partitions", topic.partitions.len().to_string()),
        ("replicas", range(topic, |partition| partition.replicas.len())),
        ("intended replicas", range(topic, |partition| intended.of(topic, partition))),
        ("under-replicated", under_replicated(topic, intended).to_string()),
        ("offsets in log", records.map_or_else(|| "-".to_owned(), |n| grouped(n.max(0) as u64))),
    ]);
    let rows = topic.partitions.iter().map(|p| {
        let (start, end) = offsets.of(topic, p.partition);
        [
            p.partition.to_string(),
            or_dash(p.leader),
            p.leader_epoch.to_string(),
            list(&p.replicas),
            list(&p.isr),
            list(&p.elr),
            or_dash(start),
            or_dash(end),
        ]
    });
    let partitions = table(
        ["partition", "leader", "epoch", "replicas", "isr", "elr", "log start", "high watermark"],
        rows,
    );
    if configs.is_empty() {
        return format!("{summary}\n{partitions}");
    }
    let rows = configs.iter().map(|c| {
        let from = match (c.is_default, has_effect(c)) {
            (true, _) => "default",
            (false, true) => "topic",
            (false, false) => "topic, without effect",
        };
        let mut from = from.to_owned();
        let in_effect = in_effect(c, topic);
        if in_effect != c.value {
            from += &format!(", acts as {in_effect}");
        }
        [c.name.clone(), c.value.clone(), from]
    });
    format!("{summary}\n{partitions}\n\n{}", table(["config", "value", "from"], rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_client::PartitionDescription;

    #[test]
    fn unknown_leaders_and_offsets_of_a_topic_are_shown_as_dashes() {
        let partition = |partition, leader: Option<u64>, isr: &[u64]| PartitionDescription {
            partition,
            leader,
            leader_epoch: 4,
            partition_epoch: 9,
            replicas: vec![1, 2, 3],
            isr: isr.to_vec(),
            elr: vec![],
            reassignment: vec![],
        };
        let topic = TopicDescription {
            name: "orders".into(),
            id: strandline_client::TopicId::default(),
            partitions: vec![partition(0, Some(1), &[1, 2, 3]), partition(1, None, &[])],
            configs: BTreeMap::from([("flush".into(), "os".into())]),
        };
        let listed = |offset| ListedOffset { offset: Some(offset), timestamp_ms: None, leader_epoch: None };
        let offsets = Offsets {
            start: BTreeMap::from([(TopicPartition::new("orders", 0), listed(10))]),
            end: BTreeMap::from([(TopicPartition::new("orders", 0), listed(25))]),
        };
        let config = |name: &str, documentation: &str| TopicConfig {
            name: name.to_owned(),
            value: "1".to_owned(),
            is_default: false,
            documentation: documentation.to_owned(),
            value_type: "number".to_owned(),
        };
        let stored = format!("{STORED_ONLY}, for tools that set it.");
        let configs = [config("segment.ms", "Closes segments."), config("flush.messages", &stored)];
        let none = IntendedReplicas::default();
        let text = page(&topic, &configs, &offsets, &none);
        let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(rows.contains(&vec!["0", "1", "4", "1,2,3", "1,2,3", "-", "10", "25"]), "{text}");
        assert!(rows.contains(&vec!["1", "-", "4", "1,2,3", "-", "-", "-", "-"]), "{text}");
        assert!(rows.contains(&vec!["under-replicated", "1"]), "{text}");
        assert!(rows.contains(&vec!["segment.ms", "1", "topic"]), "{text}");
        assert!(rows.contains(&vec!["flush.messages", "1", "topic,", "without", "effect"]), "{text}");
        assert!(rows.contains(&vec!["offsets", "in", "log", "-"]), "one partition is unknown: {text}");
        let document = document(&topic, &[], &offsets, &none);
        assert_eq!(document["partitions"][0]["high_watermark"], 25);
        assert_eq!(document["partitions"][1]["leader"], Value::Null);
        assert_eq!(summary(&topic, &none)["leaderless"], 1);
        assert!(listing(&[topic], &none).contains("flush=os"));
    }

    #[test]
    fn a_partition_is_under_replicated_by_the_number_that_it_is_to_have() {
        let partition = PartitionDescription {
            partition: 0,
            leader: Some(1),
            leader_epoch: 1,
            partition_epoch: 1,
            replicas: vec![1, 2],
            isr: vec![1, 2],
            elr: vec![],
            reassignment: vec![],
        };
        let topic = TopicDescription {
            name: "t".into(),
            id: strandline_client::TopicId::default(),
            partitions: vec![partition],
            configs: BTreeMap::new(),
        };
        assert_eq!(under_replicated(&topic, &IntendedReplicas::default()), 0);
        let intended = IntendedReplicas([("t".to_owned(), vec![3])].into());
        assert_eq!((under_replicated(&topic, &intended), intended.largest(&topic)), (1, 3));
    }
}
