//! Translates a survey into the terms of the rules, with presumptions for what earlier releases do not say. Pure.

use super::Survey;
use crate::admin::nodes::{DiskHealth, NodeReport};
use crate::metadata::{Broker, PartitionDescription, TopicDescription};
use crate::types::TopicPartition;
use std::collections::BTreeMap;
use strandline_wire::health::{
    Cluster, Node, Partition, RELEASE_WITHOUT_REPORT, REPORT_LIST_MAX, Report, Response,
};

pub(crate) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
/// `min.insync.replicas` of a topic without its own value. Another default of the nodes becomes the topic's own.
const DEFAULT_MINIMUM: usize = 2;

/// The input of the rules.
pub(crate) struct Evidence<'a> {
    survey: &'a Survey,
    pub cluster: Cluster<'a>,
    /// The nodes that the loss of each rack may include.
    pub possible_members: BTreeMap<&'a str, Vec<u64>>,
    pub incomplete: BTreeMap<TopicPartition, Vec<u64>>,
    unopened: BTreeMap<TopicPartition, Vec<u64>>,
}

impl<'a> Evidence<'a> {
    pub fn new(survey: &'a Survey) -> Self {
        let mut incomplete: BTreeMap<TopicPartition, Vec<u64>> = BTreeMap::new();
        let mut unopened: BTreeMap<TopicPartition, Vec<u64>> = BTreeMap::new();
        for node in &survey.nodes {
            let Some(report) = &node.report else { continue };
            // Lost offsets are missing on all replicas alike.
            for range in report.damaged_ranges.iter().filter(|range| !range.is_lost) {
                let replicas = incomplete.entry(range.partition.clone()).or_default();
                if !replicas.contains(&node.id) {
                    replicas.push(node.id);
                }
            }
            for partition in &report.unopened {
                unopened.entry(partition.clone()).or_default().push(node.id);
            }
        }
        let nodes = survey.counted_brokers().map(|broker| (broker.id, node_facts(survey, broker)));
        let cluster = Cluster::new(nodes.collect(), &survey.status.voters);
        let possible_members =
            cluster.racks().keys().map(|rack| (*rack, cluster.possible_members(rack))).collect();
        Evidence { survey, cluster, possible_members, incomplete, unopened }
    }

    pub fn partition<'p>(
        &'p self,
        topic: &TopicDescription,
        description: &'p PartitionDescription,
    ) -> Partition<'p> {
        let name = TopicPartition::new(topic.name.clone(), description.partition);
        let at = description.partition as usize;
        let replication = self.survey.replication.get(&*topic.name);
        let intended = replication.and_then(|known| known.intended.get(at));
        let minimum = replication.and_then(|known| known.minimums.get(at));
        Partition {
            leader: description.leader,
            replicas: &description.replicas,
            isr: &description.isr,
            elr: &description.elr,
            intended: intended.map_or(description.replicas.len(), |number| *number as usize),
            minimum: minimum.map_or_else(|| presumed_minimum(topic, description), |number| *number as usize),
            incomplete: self.incomplete.get(&name).map_or(&[], Vec::as_slice),
            unopened: self.unopened.get(&name).map_or(&[], Vec::as_slice),
        }
    }
}

pub(crate) fn node_facts<'a>(survey: &Survey, broker: &'a Broker) -> Node<'a> {
    let status = survey.nodes.iter().find(|node| node.id == broker.id);
    let report = status.and_then(|status| status.report.as_ref());
    let response = match (status, report) {
        (_, Some(report)) => Response::Report(own_word(report)),
        // The report of a slow node may be late. If it had stopped, a working majority would fence it.
        (Some(status), None) if status.slow.is_some() && survey.status.confirmed => Response::Unknown,
        (Some(status), None) if status.unreachable != RELEASE_WITHOUT_REPORT => Response::Missing,
        _ => Response::Unknown,
    };
    // The metadata shows only the Kafka address that is meant for the network of this client.
    let reports_kafka =
        report.is_some_and(|report| report.listeners.iter().any(|listener| listener.protocol == "kafka"));
    Node {
        rack: Some(broker.rack.as_str()).filter(|rack| !rack.is_empty()),
        is_fenced: broker.fenced,
        has_kafka: reports_kafka || !broker.kafka.is_empty(),
        response,
    }
}

fn own_word(report: &NodeReport) -> Report {
    let open_ranges = report.damaged_ranges.iter().filter(|range| !range.is_lost).count();
    Report {
        is_cut_off: report.is_cut_off,
        is_stalled: report.disk.health == DiskHealth::Stalled,
        is_full: report.disk.health == DiskHealth::Full,
        has_unlisted_damage: open_ranges.max(report.unopened.len()) >= REPORT_LIST_MAX,
    }
}

/// The topic's `min.insync.replicas`, which may be more than it has replicas.
pub(crate) fn configured_minimum(topic: &TopicDescription) -> usize {
    topic.configs.get(MIN_INSYNC_REPLICAS).and_then(|value| value.parse().ok()).unwrap_or(DEFAULT_MINIMUM)
}

/// The minimum of a partition if the cluster has not named it: the node that responded runs an older release, or the
/// topic is new.
fn presumed_minimum(topic: &TopicDescription, partition: &PartitionDescription) -> usize {
    // A replica that is still copying for the first time does not raise the minimum.
    let copying = partition.reassignment.iter().filter(|id| !partition.isr.contains(id));
    let copying = copying.filter(|id| partition.replicas.contains(id)).count();
    configured_minimum(topic).min(partition.replicas.len() - copying).max(1)
}
