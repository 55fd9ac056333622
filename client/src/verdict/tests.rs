use super::*;
use crate::admin::damage::DamagedRange;
use crate::admin::nodes::{CertificateReport, DiskHealth, ListenerReport, NodeReport};
use crate::admin::replicas::TopicReplication;
use crate::doctor::FINDING_KINDS;
use crate::doctor::listeners::ListenerResponse;
use crate::error::{Error, Reason};
use crate::mock::fixtures::{self, topic};
use strandline_wire::health::{RELEASE_WITHOUT_REPORT, REPORT_LIST_MAX};
use strandline_wire::introduction::Introduction;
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
        state: Some(NodeState::Up),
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
        shortfalls: Vec::new(),
        addresses: BTreeMap::new(),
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

/// Takes a node's vote and its report, and gives it a state.
pub(crate) fn take_away(survey: &mut Survey, id: u64, state: NodeState) {
    let at = id as usize - 1;
    survey.status.voters.retain(|voter| *voter != id);
    survey.status.brokers[at].fenced = true;
    survey.nodes[at].report = None;
    survey.nodes[at].state = Some(state);
}

/// Lets a node advertise the Kafka address of node `owner`.
fn advertise(survey: &mut Survey, id: u64, owner: u64) {
    report(survey, id).listeners = vec![ListenerReport {
        name: "KAFKA".to_owned(),
        protocol: "kafka".to_owned(),
        security_protocol: "PLAINTEXT".to_owned(),
        bound: format!("127.0.0.1:{id}"),
        advertised: format!("127.0.0.1:{owner}"),
    }];
}

fn expire(survey: &mut Survey, id: u64) {
    let expired =
        CertificateReport { listener: "kafka".to_owned(), subject: "CN=h".to_owned(), expires_at_ms: -1 };
    report(survey, id).certificates.push(expired);
}

fn judged(change: impl FnOnce(&mut Survey)) -> Verdict {
    let mut survey = cluster(&["", "", ""]);
    change(&mut survey);
    Verdict::of(survey, 0)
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
fn a_new_cluster_is_healthy_only_when_all_its_voters_have_registered() {
    let verdict = judged(|survey| {
        survey.status.brokers.truncate(2);
        survey.nodes.truncate(2);
        survey.status.partitions = 0;
        survey.topics.clear();
    });
    assert_eq!(verdict.reasons(), ["node 3 is not registered"]);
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
    let verdict = Verdict::of(cluster(&["a", "a", "b", "a", "c"]), 0);
    let expected = StopCheck { refuse_writes: partition(), loses_majority: true, ..StopCheck::default() };
    assert_eq!(verdict.rack_losses["a"], expected);
    assert!(verdict.rack_losses["b"].is_harmless() && verdict.rack_losses["c"].is_harmless());
    assert!(verdict.is_healthy() && verdict.node_losses.values().all(StopCheck::is_harmless));
    assert_eq!(Verdict::of(cluster(&["a", "a", "a", "b", "c"]), 0).rack_losses["a"].lose_leader, partition());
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

#[test]
fn a_finding_of_any_critical_kind_makes_the_cluster_unhealthy() {
    for kind in FINDING_KINDS {
        let finding =
            Finding { kind, what: String::new(), cure: String::new(), nodes: vec![3], effect_of: None };
        let verdict = Verdict::new(&cluster(&["", "", ""]), &[finding]);
        assert_eq!(verdict.is_healthy(), kind.urgency != Urgency::Critical, "{}", kind.name);
    }
}

#[test]
fn a_full_disk_without_replicas_fails_no_client() {
    let mut survey = cluster(&["", "", "", "", ""]);
    report(&mut survey, 5).disk.health = DiskHealth::Full;
    let verdict = Verdict::of(survey, 0);
    assert!(verdict.is_healthy() && verdict.node_losses[&1].is_harmless(), "{verdict:?}");
}

#[test]
fn a_fault_that_fails_clients_forbids_the_stop_of_other_nodes() {
    let check = |reason: &str, change: fn(&mut Survey)| {
        let mut survey = cluster(&["", "", "", "", ""]);
        change(&mut survey);
        let verdict = Verdict::of(survey, 0);
        assert_eq!(verdict.reasons(), [reason]);
        assert_eq!(verdict.node_losses[&1].other_faults, [reason]);
        assert!(verdict.node_losses[&5].is_harmless(), "its restart may be the cure: {verdict:?}");
    };
    check("disk full on node 5", |survey| {
        report(survey, 5).disk.health = DiskHealth::Full;
        survey.topics[0].partitions[0].replicas.push(5);
        survey.topics[0].partitions[0].isr.push(5);
    });
    check("certificate expired on node 5", |survey| expire(survey, 5));
    check("certificate expired on nodes 4 and 5", |survey| (4..=5).for_each(|id| expire(survey, id)));
    check("advertised address wrong on nodes 4 and 5", |survey| {
        (1..=5).for_each(|id| advertise(survey, id, id.min(4)));
    });
}

#[test]
fn the_node_to_which_a_shared_address_leads_is_not_blamed() {
    let verdict = judged(|survey| {
        for id in ALL {
            advertise(survey, id, id.min(2));
            let found = Introduction::Listener { node: id.min(2), name: "KAFKA".to_owned() };
            survey.addresses.insert((id, "KAFKA".to_owned()), ListenerResponse::Node(found));
        }
    });
    assert_eq!(verdict.reasons(), ["advertised address wrong on node 3"]);
    assert_eq!(ALL.map(|id| verdict.node_losses[&id].is_harmless()), [false, false, true]);
}

#[test]
fn each_machine_may_have_the_same_listener_on_its_loopback_interface() {
    let verdict = judged(|survey| {
        for id in ALL {
            advertise(survey, id, 9);
            report(survey, id).listeners[0].bound = "127.0.0.1:9".to_owned();
        }
    });
    assert!(verdict.is_healthy(), "{verdict:?}");
}

#[test]
fn a_replaced_node_counts_for_nothing() {
    let with_fourth = |state| {
        let mut survey = cluster(&["a", "b", "c", "d"]);
        survey.status.brokers[3].kafka = "h4:9092".to_owned();
        take_away(&mut survey, 4, state);
        Verdict::of(survey, 0)
    };
    let verdict = with_fourth(NodeState::Replaced);
    assert!(verdict.is_healthy() && verdict.unserved.is_empty(), "{verdict:?}");
    assert!(verdict.node_losses[&4].is_harmless() && !verdict.rack_losses.contains_key("d"));
    for state in [NodeState::Away, NodeState::Awaited, NodeState::Lost] {
        assert_eq!(with_fourth(state).reasons(), ["node 4 is down"]);
    }
    let returned = judged(|survey| survey.nodes[0].state = Some(NodeState::Replaced));
    assert_eq!(returned.state(1), Some(NodeState::Up), "the status is newer");
}

#[test]
fn a_node_without_a_rack_may_be_in_any_rack() {
    let mut survey = cluster(&["a", "b", "c", ""]);
    survey.status.voters = ALL.to_vec();
    survey.topics = vec![topic(&[1, 2, 4], &[1, 2, 4])];
    let verdict = Verdict::of(survey, 0);
    assert_eq!(verdict.rack_losses["a"].refuse_writes, partition());
    assert!(verdict.rack_losses["c"].is_harmless() && verdict.is_healthy(), "{verdict:?}");
}

#[test]
fn each_shortfall_has_a_sentence_and_a_cure_and_leaves_the_cluster_healthy() {
    let cures = [
        ("records-away", "elect-leader TOPIC --unclean`"),
        ("mass-failure", "replace-node 2 3`"),
        ("suspended", "resume-replacement`"),
        ("drained", "drain 2 --undo` and `strandline cluster drain 3 --undo`"),
        ("cordoned", "uncordon 2` and `strandline cluster uncordon 3`"),
        ("pinned", "rebalance`"),
        ("not-balancing", "rebalance`"),
        ("racks-unknown", "Set broker.rack on nodes 2 and 3"),
        ("of-a-newer-release", "release"),
    ];
    for (reason, cure) in cures {
        let reason = reason.to_owned();
        let wire = v1::Shortfall { reason, nodes: vec![2, 3], partition_count: 7, ..Default::default() };
        let verdict = judged(|survey| survey.shortfalls.push(Shortfall::parse(wire)));
        let shortfall = &verdict.shortfalls[0];
        assert!(shortfall.what.contains("7 partitions") && shortfall.cure.contains(cure), "{shortfall:?}");
        assert!(verdict.is_healthy());
    }
}
