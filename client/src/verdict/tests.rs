use super::*;
use crate::admin::damage::DamagedRange;
use crate::admin::nodes::{DiskHealth, NodeReport};
use crate::admin::replicas::TopicReplication;
use crate::error::{Error, Reason};
use crate::mock::fixtures::{self, topic};
use strandline_wire::health::{RELEASE_WITHOUT_REPORT, REPORT_LIST_MAX};
use strandline_wire::v1;

const ALL: [u64; 3] = [1, 2, 3];

/// Returns healthy voters in these racks, and the topic `t` with one partition on nodes 1 to 3.
pub(crate) fn cluster(racks: &[&str]) -> Survey {
    let mut status = fixtures::status();
    let first = status.brokers[0].clone();
    let brokers = racks.iter().zip(1..);
    status.brokers =
        brokers.map(|(rack, id)| crate::Broker { id, rack: (*rack).to_owned(), ..first.clone() }).collect();
    status.voters = status.brokers.iter().map(|broker| broker.id).collect();
    let nodes = status.voters.iter().map(|id| NodeStatus {
        id: *id,
        cordoned: false,
        standby: false,
        replacement_suspended: false,
        lacks_listener: false,
        slow: None,
        report: Some(NodeReport::parse(v1::NodeReport::default())),
        unreachable: String::new(),
    });
    Survey {
        nodes: nodes.collect(),
        status,
        topics: vec![topic(&ALL, &ALL)],
        replication: BTreeMap::new(),
        failures: Vec::new(),
    }
}

pub(crate) fn report(survey: &mut Survey, id: u64) -> &mut NodeReport {
    survey.nodes[id as usize - 1].report.as_mut().unwrap()
}

pub(crate) fn damage(survey: &mut Survey, id: u64, is_lost: bool) {
    let partition = TopicPartition::new(survey.topics[0].name.clone(), 0);
    let range = DamagedRange { partition, offsets: 0..9, is_lost, detail: String::new(), in_bucket: false };
    report(survey, id).damaged_ranges.push(range);
}

fn judged(change: impl FnOnce(&mut Survey)) -> Verdict {
    let mut survey = cluster(&["", "", ""]);
    change(&mut survey);
    Verdict::of(&survey)
}

/// Leaves only these nodes in service, and only these responding.
fn keep(survey: &mut Survey, in_service: &[u64], responding: &[u64]) {
    for broker in &mut survey.status.brokers {
        broker.fenced = !in_service.contains(&broker.id);
    }
    for node in survey.nodes.iter_mut().filter(|node| !responding.contains(&node.id)) {
        node.report = None;
    }
}

fn partition() -> Vec<TopicPartition> {
    vec![TopicPartition::new("t", 0)]
}

#[test]
fn a_healthy_cluster_serves_everybody_and_needs_no_single_node() {
    let verdict = judged(|_| {});
    assert!(verdict.is_healthy() && verdict.unserved.is_empty(), "{verdict:?}");
    assert!(ALL.iter().all(|id| verdict.node_losses[id].is_harmless()));
    assert!(verdict.rack_losses.is_empty());
}

#[test]
fn a_partition_is_served_only_if_its_leader_says_so() {
    let cause = |change: fn(&mut Survey)| {
        let verdict = judged(change);
        assert!(!verdict.is_healthy() && verdict.unserved[0].partitions == partition(), "{verdict:?}");
        (verdict.unserved[0].cause, verdict.unserved[0].groups)
    };
    assert_eq!(cause(|survey| report(survey, 1).is_cut_off = true), (NodeFault::CutOff, true));
    assert_eq!(cause(|survey| keep(survey, &ALL, &[2, 3])), (NodeFault::Silent, true));
    assert_eq!(
        cause(|survey| report(survey, 1).disk.health = DiskHealth::Stalled),
        (NodeFault::DiskStalled, true)
    );
    assert_eq!(cause(|survey| report(survey, 1).unopened = partition()), (NodeFault::LogUnusable, false));
    assert_eq!(cause(|survey| damage(survey, 1, false)), (NodeFault::RecordsMissing, false));
    assert_eq!(judged(|survey| report(survey, 1).disk.health = DiskHealth::Full).refuse_writes, partition());
}

#[test]
fn a_node_without_kafka_is_unhealthy_once_kafka_clients_have_come() {
    let mixed = |has_clients| {
        judged(|survey| {
            survey.status.brokers[1].kafka = "h2:9092".to_owned();
            survey.status.brokers[2].kafka = "h3:9092".to_owned();
            report(survey, 2).has_served_kafka = has_clients;
        })
    };
    assert!(mixed(false).is_healthy() && mixed(false).fault(1) == Some(NodeFault::NoKafkaListener));
    assert_eq!(
        mixed(true).reasons(),
        ["node 1 has no Kafka listener (1 partition and its groups are affected)"]
    );
    assert!(mixed(true).node_losses[&2].is_harmless(), "it still replicates and votes");
}

#[test]
fn a_node_without_kafka_is_healthy_while_others_do_its_work() {
    for (lacking, reasons) in [(0, vec!["node 1 has no Kafka listener (1 partition affected)"]), (2, vec![])]
    {
        let verdict = judged(|survey| {
            survey.status.brokers.iter_mut().for_each(|broker| broker.kafka = "h:9092".to_owned());
            survey.status.brokers[lacking].kafka.clear();
            survey.nodes[lacking].lacks_listener = true;
            report(survey, 2).has_served_kafka = true;
        });
        assert_eq!(verdict.reasons(), reasons);
    }
}

#[test]
fn a_replica_that_lacks_records_is_not_whole_whatever_the_isr_says() {
    let verdict = judged(|survey| damage(survey, 3, false));
    assert_eq!(verdict.reasons(), ["1 partition under-replicated"]);
    assert_eq!(verdict.node_losses[&2].too_few_whole, partition());
    assert!(verdict.node_losses[&3].is_harmless());

    let verdict = judged(|survey| {
        survey.topics = vec![topic(&ALL, &[1, 2])];
        (1..=2).for_each(|id| damage(survey, id, false));
    });
    assert_eq!(verdict.node_losses[&3].too_few_whole, partition(), "it may have the only good copy");

    let verdict = judged(|survey| {
        (0..REPORT_LIST_MAX).for_each(|_| damage(survey, 3, false));
        survey.topics[0].name = "unlisted".into();
    });
    assert_eq!(verdict.under_replicated.len(), 1);
}

#[test]
fn lost_records_are_unhealthy_but_forbid_no_stop() {
    let verdict = judged(|survey| (1..=3).for_each(|id| damage(survey, id, true)));
    assert_eq!(verdict.reasons(), ["1 partition with lost records"]);
    assert!(verdict.node_losses[&1].is_harmless());
}

#[test]
fn nodes_that_report_less_are_not_called_sick() {
    let old = judged(|survey| {
        survey.nodes[0].report = None;
        survey.nodes[0].unreachable = RELEASE_WITHOUT_REPORT.to_owned();
    });
    assert!(old.is_healthy(), "{old:?}");
    let unasked = |error: Error| {
        judged(|survey| {
            survey.nodes.clear();
            survey.failures.push(("nodes", error));
        })
    };
    assert!(unasked(Error::invalid("no such call").with_reason(Reason::Unsupported)).is_healthy());
    assert!(!unasked(Error::protocol("an unreadable response")).is_healthy());
    let late = unasked(Error::timed_out("no response"));
    assert!(!late.is_healthy() && late.node_losses.is_empty(), "{late:?}");
}

#[test]
fn partitions_that_the_user_may_not_describe_count_by_the_metadata() {
    let verdict = judged(|survey| {
        survey.status.partitions = 4;
        survey.status.under_replicated = 2;
    });
    assert_eq!(verdict.reasons(), ["2 partitions under-replicated"]);
    assert!(verdict.node_losses.is_empty(), "a hidden partition may need any node");
    assert!(judged(|survey| survey.status.partitions = 4).is_healthy());
}

#[test]
fn the_loss_of_a_rack_stops_what_it_has_too_much_of() {
    let verdict = Verdict::of(&cluster(&["a", "a", "b", "a", "c"]));
    let expected = StopCheck { refuse_writes: partition(), loses_majority: true, ..StopCheck::default() };
    assert_eq!(verdict.rack_losses["a"], expected);
    assert!(verdict.rack_losses["b"].is_harmless() && verdict.rack_losses["c"].is_harmless());
    assert!(verdict.is_healthy() && verdict.node_losses.values().all(StopCheck::is_harmless));
    assert_eq!(Verdict::of(&cluster(&["a", "a", "a", "b", "c"])).rack_losses["a"].lose_leader, partition());
}

#[test]
fn a_stop_is_harmless_while_enough_others_are_in_sync() {
    let nothing = StopCheck::default();
    let refuses = StopCheck { refuse_writes: partition(), ..StopCheck::default() };
    let leaderless = StopCheck { lose_leader: partition(), ..StopCheck::default() };
    let single = StopCheck { only_replica: partition(), ..StopCheck::default() };
    for (replicas, isr, minimum, expected) in [
        (&[1, 2, 3][..], &[1, 2, 3][..], 2, &nothing),
        (&[1, 2, 3], &[1, 3], 2, &refuses),
        (&[1, 2, 3], &[1, 2], 2, &nothing),
        (&[1, 3], &[1, 3], 1, &nothing),
        (&[1, 3], &[3], 1, &leaderless),
        (&[3], &[3], 1, &single),
    ] {
        let verdict = judged(|survey| {
            let known = TopicReplication { minimums: vec![minimum], ..TopicReplication::default() };
            survey.replication.insert("t".to_owned(), known);
            survey.topics = vec![topic(replicas, isr)];
        });
        assert_eq!(&verdict.node_losses[&3], expected, "{replicas:?} {isr:?}");
    }
}

#[test]
fn the_last_spare_voter_must_not_stop_and_a_node_that_is_down_may() {
    let loses = |in_service: &[u64], responding: &[u64]| {
        judged(|survey| keep(survey, in_service, responding)).node_losses[&3].loses_majority
    };
    assert!(!loses(&ALL, &ALL) && !loses(&[1, 2], &[1, 2]));
    assert!(!loses(&[1], &[1, 2]), "node 3 is down, and node 2 starts");
    assert!(loses(&[1, 3], &[1, 3]));
    assert!(loses(&[1], &[1, 3]), "node 3 starts, and its vote is needed");
}

#[test]
fn a_replica_that_hangs_or_is_cut_off_or_has_no_room_does_not_count() {
    let check = |change: fn(&mut Survey)| {
        let verdict = judged(change);
        (verdict.node_losses[&3].refuse_writes.len(), verdict.node_losses[&3].loses_majority)
    };
    assert_eq!(check(|survey| report(survey, 2).disk.health = DiskHealth::Slow), (0, false));
    assert_eq!(check(|survey| report(survey, 2).disk.health = DiskHealth::Full), (1, false));
    assert_eq!(check(|survey| report(survey, 2).disk.health = DiskHealth::Stalled), (1, true));
    assert_eq!(check(|survey| report(survey, 2).is_cut_off = true), (1, true));
    assert_eq!(check(|survey| keep(survey, &ALL, &[1, 3])), (1, true));
}

#[test]
fn the_minimum_holds_although_an_older_node_does_not_name_it() {
    let refuses = |isr: &[u64], own: Option<&str>| {
        let verdict = judged(|survey| {
            survey.topics = vec![topic(&ALL, isr)];
            survey.topics[0]
                .configs
                .extend(own.map(|value| (MIN_INSYNC_REPLICAS.to_owned(), value.to_owned())));
        });
        !verdict.node_losses[&3].refuse_writes.is_empty()
    };
    assert!(refuses(&[1, 3], None) && refuses(&ALL, Some("3")));
    assert!(!refuses(&ALL, None) && !refuses(&[1, 3], Some("1")));
}

#[test]
fn a_node_that_starts_must_not_stop_if_a_partition_waits_for_it() {
    let check = |responding: &[u64]| {
        let mut verdict = judged(|survey| {
            survey.topics = vec![topic(&[1, 3], &[])];
            survey.topics[0].partitions[0].elr = vec![3];
            keep(survey, &[1, 2], responding);
        });
        verdict.node_losses.remove(&3).unwrap()
    };
    assert_eq!(check(&ALL).lose_leader.len(), 1);
    assert!(check(&[1, 2]).is_harmless());
}
