//! The node's report about itself, for `cluster status`, `cluster doctor` and the dashboard.

use crate::config::{KEYS, Listener, NodeConfig, without_secrets};
use crate::context::Context;
use crate::net::open_access;
use crate::partition::broker::Broker;
use crate::partition::repair::RangeState;
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_raft::MemberProgress;
use strandline_record::BrokerId;
use strandline_wire::health::REPORT_LIST_MAX;
use strandline_wire::peer::ReportRequest;
use strandline_wire::v1::{
    DamagedRange, LaggingReplica, ListenerReport, MetadataMember, NodeReport, TopicFigures, UnopenedLog,
};

/// Most damaged ranges in one report.
const RANGES_MAX: usize = REPORT_LIST_MAX;
/// Time for another node to report about itself.
const REPORT_DEADLINE: Duration = Duration::from_millis(1500);

/// Returns the report of this node. Figures are optional, because gathering them visits every partition.
pub fn own(broker: &Broker, with_figures: bool) -> NodeReport {
    let context: &Context = broker.context();
    let (open_files, open_files_max) = context.env.open_files().unwrap_or_default();
    NodeReport {
        node_id: context.id.0,
        version: context.env.version(),
        metadata_version_max: context.env.metadata_version_max().0,
        host: context.identity.process.host.to_string(),
        uptime_ms: context.now_ms(),
        disk: Some(context.disk.report(&context.config)),
        wall_clock_ms: context.env.wall_clock_ms(),
        open_files,
        open_files_max,
        config: differing(&context.config),
        same_everywhere: KEYS
            .iter()
            .filter(|key| key.same_everywhere)
            .map(|key| key.name.to_owned())
            .collect(),
        certificates: context.tls.reports(),
        problems: [context.problems.texts(), super::tiers::problems(broker)].concat(),
        open_to_strangers: open_access::is_open(&context.config),
        metadata_members: metadata_members(context),
        figures: if with_figures { super::metrics::figures(broker) } else { BTreeMap::new() },
        listeners: context.config.client_listeners().iter().map(listener).collect(),
        damaged_ranges: damaged_ranges(broker),
        kafka_produce_micros: context.meters.kafka.produce.took.counts().by_micros(),
        grpc_produce_micros: context.meters.grpc.produce.took.counts().by_micros(),
        wiped_nodes: context.wiped_nodes.still_down(&context.image()),
        cut_off: context.contacts.cut_off().is_some(),
        served_kafka: context.meters.kafka.calls().next().is_some(),
        unopened: unopened(broker),
        lagging: if with_figures { lagging(broker) } else { Vec::new() },
        topics: if with_figures { topics(broker) } else { BTreeMap::new() },
        bottlenecks: Vec::new(),
    }
}

/// Asks another node for its report. The error says in words why there is none.
pub async fn of_peer(
    context: &Context,
    id: BrokerId,
    address: &str,
    request: ReportRequest,
) -> Result<NodeReport, String> {
    let ask = async { context.peers.client(id, address)?.report(request).await };
    match tokio::time::timeout(REPORT_DEADLINE, ask).await {
        Ok(Ok(reply)) => NodeReport::decode(reply.into_inner().report)
            .map_err(|error| format!("its report cannot be read: {error}")),
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
            Err(strandline_wire::health::RELEASE_WITHOUT_REPORT.to_owned())
        }
        Ok(Err(status)) => Err(format!("no connection to {address}: {}", status.message())),
        Err(_) => Err(format!("no response from {address} within {} ms", REPORT_DEADLINE.as_millis())),
    }
}

/// Returns the values of the metrics `strandline_topic_…` that count bytes, for all topics on this node.
fn topics(broker: &Broker) -> BTreeMap<String, TopicFigures> {
    let mut topics = BTreeMap::<String, TopicFigures>::new();
    for partition in broker.partitions() {
        let figures = topics.entry(partition.topic().to_string()).or_default();
        figures.size_bytes += partition.size_and_lag().0;
        // The partitions of a topic share their meters.
        figures.produced_bytes = partition.meters().produced.bytes.get();
        figures.fetched_bytes = partition.meters().fetched.bytes.get();
    }
    topics
}

fn unopened(broker: &Broker) -> Vec<UnopenedLog> {
    let image = broker.context().image();
    let logs = broker.unopened().into_iter().filter_map(|tp| {
        Some(UnopenedLog { topic: image.topics.get(&tp.topic)?.name.to_string(), partition: tp.partition.0 })
    });
    logs.take(REPORT_LIST_MAX).collect()
}

/// Returns the replicas outside the ISR of the partitions that this node leads, on nodes that are in service.
fn lagging(broker: &Broker) -> Vec<LaggingReplica> {
    let image = broker.context().image();
    let mut lagging = Vec::new();
    for partition in broker.partitions() {
        let Some(agreed) = image.partition(partition.tp()) else { continue };
        if agreed.isr.len() == agreed.replicas.len() {
            continue;
        }
        let metrics = partition.metrics();
        for (id, lag) in metrics.leading.iter().flat_map(|leading| &leading.followers) {
            if !agreed.isr.contains(id) && image.broker(*id).is_some_and(|follower| !follower.fenced) {
                lagging.push(LaggingReplica {
                    topic: metrics.topic.to_string(),
                    partition: metrics.tp.partition.0,
                    node_id: id.0,
                    leader_end: metrics.log_end.0,
                    lag: lag.unwrap_or(metrics.log_end.0 - metrics.log_start.0),
                    fetches: lag.is_some(),
                });
            }
        }
    }
    lagging.truncate(REPORT_LIST_MAX);
    lagging
}

/// If there are too many, a range that is being repaired comes first for each partition: it shows that the replica is not
/// whole.
fn damaged_ranges(broker: &Broker) -> Vec<DamagedRange> {
    let mut firsts = Vec::new();
    let mut others = Vec::new();
    for partition in broker.context().store.suspect_logs().into_iter().filter_map(|tp| broker.partition(tp)) {
        let ranges = partition.damaged_ranges();
        let first = ranges.iter().position(|range| range.state != RangeState::Lost);
        for (index, range) in ranges.into_iter().enumerate() {
            let list = if Some(index) == first { &mut firsts } else { &mut others };
            if list.len() < RANGES_MAX {
                list.push(DamagedRange {
                    topic: partition.topic().to_string(),
                    partition: partition.tp().partition.0,
                    from: range.offsets.start.0,
                    to: range.offsets.end.0,
                    lost: range.state == RangeState::Lost,
                    detail: range.state.to_string(),
                    in_bucket: false,
                });
            }
        }
    }
    let mut ranges: Vec<_> = firsts.into_iter().chain(others).take(RANGES_MAX).collect();
    ranges.sort_by(|a, b| (&a.topic, a.partition, a.from).cmp(&(&b.topic, b.partition, b.from)));
    ranges.into_iter().chain(super::tiers::lost(broker)).take(RANGES_MAX).collect()
}

fn listener(listener: &Listener) -> ListenerReport {
    ListenerReport {
        name: listener.name.to_string(),
        protocol: listener.protocol.name().to_owned(),
        security_protocol: listener.security_protocol().to_string(),
        bound: listener.bound.to_string(),
        advertised: listener.advertised.to_string(),
    }
}

/// Returns how far the members have copied the metadata log, if this node leads it.
pub fn metadata_members(context: &Context) -> Vec<MetadataMember> {
    let members = context.raft.progress().unwrap_or_default().into_iter();
    let member = |(node_id, member): (u64, MemberProgress)| MetadataMember {
        node_id,
        log_end: member.log_end,
        silent_ms: member.silent_for.map(|silent| silent.as_millis() as u64),
    };
    members.map(member).collect()
}

/// Returns the configuration values that differ from the defaults, without secrets.
fn differing(config: &NodeConfig) -> BTreeMap<String, String> {
    let defaults = NodeConfig::default();
    let changed = KEYS.iter().filter_map(|key| {
        let value = key.get(config);
        (value != key.get(&defaults)).then(|| (key.name.to_owned(), without_secrets(key.name, &value)))
    });
    changed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_the_changed_configuration_without_passwords() {
        let mut config = NodeConfig::new(BrokerId(1), "/data");
        for (key, value) in [
            ("ingest.store", "postgres://me:pass@db/events"),
            ("num.partitions", "12"),
            ("super.user.password.file", "/etc/password"),
        ] {
            crate::config::key(key).unwrap().set(&mut config, value).unwrap();
        }
        let report = differing(&config);
        assert_eq!(report["ingest.store"], "postgres://(hidden)@db/events");
        assert_eq!((report["num.partitions"].as_str(), report["data.dir"].as_str()), ("12", "/data"));
        assert!(!report.contains_key("log.retention.ms") && !format!("{report:?}").contains("pass@"));
        assert_eq!(without_secrets("some.token", "x"), "(hidden)");
    }
}
