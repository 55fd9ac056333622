//! This node's share of the verdict on health: the rules of `cluster status`, applied to the metadata and its own report.
//!
//! Each partition is counted by the node that knows of its trouble, so the sums over all nodes are the verdict's figures.

use super::table::*;
use crate::config::{Listener, ListenerProtocol};
use crate::context::Context;
use crate::partition::PartitionMetrics;
use crate::partition::broker::Broker;
use crate::partition::repair::RangeState;
use std::collections::BTreeMap;
use strandline_metadata::{Image, Partition as AgreedPartition};
use strandline_metrics::Page;
use strandline_record::{BrokerId, TopicPartition};
use strandline_wire::health::{Cluster, Node, NodeFault, Partition, Report, Response};
use strandline_wire::v1::DiskHealth;

/// A replica of this node.
struct OwnReplica {
    tp: TopicPartition,
    /// The in-sync replicas that writes need; known only to the leader.
    minimum: Option<usize>,
    is_incomplete: bool,
    is_unopened: bool,
}

/// Numbers of partitions.
#[derive(Default)]
struct Counts {
    unserved: usize,
    refusing: usize,
    at_minimum: usize,
    under_replicated: usize,
    needing_one_rack: usize,
}

pub(super) fn gather(broker: &Broker, partitions: &[PartitionMetrics], page: &mut Page) {
    let context: &Context = broker.context();
    let image = context.image();
    let voters: Vec<u64> = context.raft.voters().into_keys().collect();
    let cluster = Cluster::new(nodes(context, &image), &voters);
    let opened = partitions.iter().map(|partition| OwnReplica {
        tp: partition.tp,
        minimum: partition.leading.as_ref().map(|leading| leading.min_insync),
        is_incomplete: partition.damaged_ranges.iter().any(|range| range.state != RangeState::Lost),
        is_unopened: false,
    });
    let unopened = broker.unopened().into_iter();
    let unopened =
        unopened.map(|tp| OwnReplica { tp, minimum: None, is_incomplete: false, is_unopened: true });
    let mut counts = Counts::default();
    for replica in opened.chain(unopened) {
        if let Some(agreed) = image.partition(replica.tp) {
            counts.add(context.id, &cluster, &replica, agreed, image.intended_replicas(replica.tp));
        }
    }
    page.add(&UNSERVED, &[], counts.unserved);
    page.add(&UNDER_MIN_ISR, &[], counts.refusing);
    page.add(&AT_MIN_ISR, &[], counts.at_minimum);
    page.add(&UNDER_REPLICATED, &[], counts.under_replicated);
    page.add(&NEEDING_ONE_RACK, &[], counts.needing_one_rack);
    page.add(&RACKS, &[], cluster.racks().len());
    page.add(&RAFT_NEEDS_ONE_RACK, &[], !cluster.racks_needed_by_voters().is_empty());
    page.add(&RAFT_SPARE_VOTERS, &[], cluster.spare_voters());
    page.add(&KAFKA_LISTENER_MISSING, &[], cluster.fault(context.id.0) == Some(NodeFault::NoKafkaListener));
    let listeners = context.config.client_listeners();
    page.add(&ADDRESS_SHARED, &[], listeners.iter().any(|listener| is_shared(context.id, listener, &image)));
}

/// Whether another node in service advertises the address of one of this node's listeners.
fn is_shared(id: BrokerId, listener: &Listener, image: &Image) -> bool {
    let Listener { bound, advertised, protocol, .. } = listener;
    // Gateways may stand behind one load balancer, and each machine may have the same listener on its loopback interface.
    let is_own_host = advertised.host == bound.host || advertised.host.eq_ignore_ascii_case("localhost");
    let is_private = bound.is_loopback() && is_own_host && advertised.port == bound.port;
    if *protocol == ListenerProtocol::Http || is_private {
        return false;
    }
    let address = advertised.to_string();
    let mut others = image.brokers.values().filter(|broker| broker.id != id && !broker.fenced);
    others.any(|broker| match image.listeners.get(&broker.id) {
        Some(published) => published
            .iter()
            .any(|other| other.name == listener.name && other.address.eq_ignore_ascii_case(&address)),
        None => broker.endpoints.of(*protocol).is_some_and(|other| other.eq_ignore_ascii_case(&address)),
    })
}

fn nodes<'a>(context: &Context, image: &'a Image) -> BTreeMap<u64, Node<'a>> {
    let disk = context.disk.report(&context.config).health();
    let own = Report {
        is_cut_off: context.contacts.cut_off().is_some(),
        is_stalled: disk == DiskHealth::DiskStalled,
        is_full: disk == DiskHealth::DiskFull,
        has_unlisted_damage: false,
    };
    let nodes = image.counted_brokers().map(|broker| {
        let node = Node {
            rack: broker.rack.as_deref(),
            is_fenced: broker.fenced,
            has_kafka: broker.endpoints.kafka.is_some(),
            response: if broker.id == context.id { Response::Report(own) } else { Response::Unknown },
        };
        (broker.id.0, node)
    });
    nodes.collect()
}

impl Counts {
    fn add(
        &mut self,
        id: BrokerId,
        cluster: &Cluster<'_>,
        replica: &OwnReplica,
        agreed: &AgreedPartition,
        intended: usize,
    ) {
        let own = [id.0];
        let replicas = ids(&agreed.replicas);
        let isr = ids(&agreed.isr);
        let partition = Partition {
            leader: agreed.leader.map(|leader| leader.0),
            replicas: &replicas,
            isr: &isr,
            elr: &[],
            intended,
            minimum: replica.minimum.unwrap_or(1),
            incomplete: if replica.is_incomplete { &own } else { &[] },
            unopened: if replica.is_unopened { &own } else { &[] },
        };
        let health = cluster.partition(&partition);
        if agreed.leader != Some(id) {
            // The leader counts what the metadata shows.
            let seems_whole = isr.len() >= intended && isr.contains(&id.0);
            let lacks_records = replica.is_incomplete || replica.is_unopened;
            self.under_replicated += usize::from(seems_whole && lacks_records && health.is_under_replicated);
            return;
        }
        // A missing listener has its own metric, because it may affect no client.
        self.unserved +=
            usize::from(health.unserved.is_some_and(|fault| fault != NodeFault::NoKafkaListener));
        self.refusing += usize::from(health.refuses_writes);
        self.at_minimum += usize::from(health.is_at_minimum);
        self.under_replicated += usize::from(health.is_under_replicated);
        if agreed.reassignment.is_none() {
            self.needing_one_rack +=
                usize::from(!cluster.racks_needed(&replicas, partition.minimum).is_empty());
        }
    }
}

fn ids<'a>(nodes: impl IntoIterator<Item = &'a BrokerId>) -> Vec<u64> {
    nodes.into_iter().map(|id| id.0).collect()
}
