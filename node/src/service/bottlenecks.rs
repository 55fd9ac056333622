//! The bottlenecks of the cluster, as one client may see them.
//!
//! A client sees those of the topics and groups that it may describe. It learns the names of other users' clients only if
//! it may describe the cluster.

use super::Caller;
use crate::access::Resource;
use crate::context::Context;
use crate::error::ServeError;
use crate::health::{bottlenecks, report};
use std::collections::BTreeSet;
use strandline_limits::Limit;
use strandline_metadata::AclOperation::Describe;
use strandline_metadata::{Broker, Image};
use strandline_record::{PartitionId, TopicPartition};
use strandline_wire::health::REPORT_LIST_MAX;
use strandline_wire::peer::ReportRequest;
use strandline_wire::v1::{Bottleneck, BottleneckOwner, DescribeBottlenecksResponse};

/// Age from which an open transaction is a bottleneck.
const LONG_TRANSACTION_MS: u64 = 10_000;

impl Caller {
    /// Asks the nodes for the limits that hold back the clients of `topics`, or the `group` that reads them. Without
    /// either, it returns all that the client may see. Topics and groups that the client may not describe have none.
    ///
    /// # Errors
    /// If this node is still starting.
    pub async fn describe_bottlenecks(
        &self,
        topics: &[String],
        group: Option<&str>,
    ) -> Result<DescribeBottlenecksResponse, ServeError> {
        self.service.ready()?;
        let context = self.context();
        let image = context.image();
        let selection = Selection::new(self, &image, topics, group);
        let in_service: Vec<&Broker> =
            image.brokers.values().map(|broker| &**broker).filter(|broker| !broker.fenced).collect();
        let reports = futures::future::join_all(in_service.iter().map(|broker| ask(context, broker))).await;

        let mut response = DescribeBottlenecksResponse::default();
        let mut selected = long_transactions(&image, context.clock.wall_ms(), &selection);
        for (broker, report) in in_service.iter().zip(reports) {
            match report {
                Some(report) => selected.extend(report.into_iter().filter(|it| selection.includes(it))),
                None => response.silent_nodes.push(broker.id.0),
            }
        }
        response.bottlenecks = selected.into_iter().filter_map(|it| self.visible_part(it)).collect();
        bottlenecks::keep_worst(&mut response.bottlenecks);
        Ok(response)
    }

    /// Returns the part of a bottleneck that the client may see.
    fn visible_part(&self, mut bottleneck: Bottleneck) -> Option<Bottleneck> {
        if bottleneck.topic.as_ref().is_some_and(|topic| !self.sees_topic(topic)) {
            return None;
        }
        if bottleneck.group.as_ref().is_some_and(|group| !self.sees(Describe, Resource::Group(group))) {
            return None;
        }
        if bottleneck.owner.as_ref().is_none_or(|owner| self.sees_owner(owner)) {
            return Some(bottleneck);
        }
        if !is_shared(&bottleneck) {
            return None;
        }
        bottleneck.owner = Some(BottleneckOwner { hidden: true, ..Default::default() });
        Some(bottleneck)
    }

    fn sees_owner(&self, owner: &BottleneckOwner) -> bool {
        if !owner.transactional_id.is_empty() {
            return self.sees(Describe, Resource::TransactionalId(&owner.transactional_id));
        }
        let who = self.identity();
        let is_same_user = !who.is_anonymous() && *who.principal == owner.principal;
        owner.node_id.is_some() || is_same_user || self.sees(Describe, Resource::Cluster)
    }
}

/// Returns the bottlenecks of a node, or `None` if it does not respond.
async fn ask(context: &Context, broker: &Broker) -> Option<Vec<Bottleneck>> {
    if broker.id == context.id {
        return Some(bottlenecks::own(context));
    }
    let request = ReportRequest { figures: false, only_bottlenecks: true };
    let report = report::of_peer(context, broker.id, &broker.endpoints.peer, request).await.ok()?;
    Some(report.bottlenecks)
}

/// Whether other clients than the owner are held back. A limit of a newer release counts as shared.
fn is_shared(bottleneck: &Bottleneck) -> bool {
    Limit::from_name(&bottleneck.limit).is_none_or(Limit::is_shared)
}

/// The topics and the group that a request asks about.
struct Selection<'a> {
    is_everything: bool,
    topics: BTreeSet<&'a str>,
    group: Option<&'a str>,
    /// The nodes that lead a partition of the topics, or coordinate the group.
    nodes: BTreeSet<u64>,
}

impl<'a> Selection<'a> {
    fn new(caller: &Caller, image: &Image, topics: &'a [String], group: Option<&'a str>) -> Self {
        let is_everything = topics.is_empty() && group.is_none();
        let topics: BTreeSet<&str> = topics.iter().map(String::as_str).collect();
        let mut nodes = BTreeSet::new();
        let known = topics.iter().filter_map(|name| image.topic_by_name(name));
        for topic in known.filter(|topic| caller.sees_topic(&topic.name)) {
            for number in 0..topic.partitions {
                let tp = TopicPartition { topic: topic.id, partition: PartitionId(number) };
                if let Some(leader) = image.partition(tp).and_then(|partition| partition.leader) {
                    nodes.insert(leader.0);
                }
            }
        }
        if let Some(coordinator) = group.and_then(|group| image.coordinator(group)) {
            nodes.insert(coordinator.0);
        }
        Selection { is_everything, topics, group, nodes }
    }

    fn includes(&self, bottleneck: &Bottleneck) -> bool {
        if self.is_everything {
            return true;
        }
        if let Some(group) = &bottleneck.group {
            return self.group == Some(group.as_str());
        }
        let concerns_readers = Limit::from_name(&bottleneck.limit).is_none_or(Limit::concerns_readers);
        if self.group.is_some() && !concerns_readers {
            return false;
        }
        match &bottleneck.topic {
            Some(topic) => self.topics.contains(topic.as_str()),
            None => is_shared(bottleneck) && self.nodes.contains(&bottleneck.node_id),
        }
    }
}

/// Returns an entry for each partition and each group that a long transaction holds back. Readers of committed records
/// stop at its first record, and a group's new members wait for its offsets.
fn long_transactions(image: &Image, wall_ms: i64, selection: &Selection<'_>) -> Vec<Bottleneck> {
    let mut found = Vec::new();
    for (id, _, open) in image.transactions.open() {
        let age_ms = u64::try_from(wall_ms.saturating_sub(open.started_at_ms)).unwrap_or(0);
        if age_ms < LONG_TRANSACTION_MS {
            continue;
        }
        let transaction = Bottleneck {
            limit: Limit::OpenTransaction.name().to_owned(),
            description: Limit::OpenTransaction.description().to_owned(),
            owner: Some(BottleneckOwner { transactional_id: id.to_string(), ..Default::default() }),
            total_wait_ms: age_ms,
            longest_wait_ms: age_ms,
            ..Default::default()
        };
        let partitions = open.partitions.iter().filter_map(|tp| {
            Some(Bottleneck {
                node_id: image.partition(*tp)?.leader?.0,
                topic: Some(image.topics.get(&tp.topic)?.name.to_string()),
                partition: Some(tp.partition.0),
                ..transaction.clone()
            })
        });
        let groups: BTreeSet<&str> = open.offsets.keys().map(|(group, _)| &**group).collect();
        let groups = groups.into_iter().filter_map(|group| {
            let node_id = image.coordinator(group)?.0;
            Some(Bottleneck { node_id, group: Some(group.to_owned()), ..transaction.clone() })
        });
        let room = REPORT_LIST_MAX - found.len();
        found.extend(partitions.chain(groups).filter(|it| selection.includes(it)).take(room));
    }
    found
}
