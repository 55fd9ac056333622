use super::examine::{all, nodes};
use super::facts::{Facts, with_marked_keys};
use super::groups::{GroupFacts, WaitingPartition, examine};
use super::*;
use crate::admin::cluster::MetadataVersions;
use crate::admin::nodes::{CertificateReport, DiskHealth, DiskReport, NodeReport, NodeState};
use crate::admin::replicas::{ReplicaMove, TopicReplication};
use crate::metadata::TopicDescription;
use crate::mock::fixtures;
use crate::types::TopicPartition;
use crate::verdict::Survey;
use crate::verdict::tests::{cluster, damage, report, take_away};
use std::collections::{BTreeMap, BTreeSet};
use strandline_wire::v1;

const WALL_MS: i64 = 1_800_000_000_000;
const DAY_MS: i64 = 86_400_000;

fn healthy() -> Facts {
    let report = || NodeReport {
        version: "1.0.0".to_owned(),
        metadata_version_max: 3,
        host: "h".to_owned(),
        uptime_ms: 60_000,
        disk: DiskReport {
            path: "/data".to_owned(),
            health: DiskHealth::Healthy,
            total_bytes: 100_000_000_000,
            free_bytes: 50_000_000_000,
            reason: String::new(),
            flush_p99_micros: None,
            orphaned_bytes: 0,
        },
        wall_clock_ms: WALL_MS,
        open_files: 100,
        open_files_max: Some(1024),
        config: BTreeMap::from([("node.id".to_owned(), "1".to_owned())]),
        same_everywhere: Vec::new(),
        certificates: Vec::new(),
        problems: Vec::new(),
        open_to_strangers: false,
        listeners: Vec::new(),
        damaged_ranges: Vec::new(),
        kafka_produce_micros: BTreeMap::new(),
        grpc_produce_micros: BTreeMap::new(),
        wiped_nodes: Vec::new(),
        is_cut_off: false,
        has_served_kafka: false,
        unopened: Vec::new(),
    };
    let node = |id| NodeStatus {
        id,
        state: Some(NodeState::Up),
        cordoned: false,
        standby: false,
        slow: None,
        replacement_suspended: false,
        lacks_listener: false,
        report: Some(report()),
        unreachable: String::new(),
    };
    let survey = Survey {
        status: fixtures::status(),
        nodes: (1..=3).map(node).collect(),
        shortfalls: Vec::new(),
        addresses: BTreeMap::new(),
        topics: vec![TopicDescription {
            name: "orders".into(),
            configs: BTreeMap::from([("min.insync.replicas".to_owned(), "2".to_owned())]),
            ..fixtures::topic(&[1, 2, 3], &[1, 2, 3])
        }],
        replication: [("orders".to_owned(), TopicReplication { intended: vec![3], ..Default::default() })]
            .into(),
        failures: Vec::new(),
    };
    Facts {
        survey,
        versions: Some(MetadataVersions { used: 3, possible: 3 }),
        progress: BTreeMap::new(),
        moves: Vec::new(),
        groups: Vec::new(),
        queues: Vec::new(),
        transactions: Vec::new(),
        bottlenecks: Vec::new(),
        wall_ms: WALL_MS,
        skipped: Vec::new(),
    }
}

fn replication(facts: &mut Facts) -> &mut TopicReplication {
    facts.survey.replication.get_mut("orders").unwrap()
}

/// Returns the kind of each cause, followed by those of its effects.
fn by_cause(change: impl FnOnce(&mut Facts)) -> Vec<String> {
    let mut facts = healthy();
    change(&mut facts);
    let mut findings = all(&facts);
    arrange(&facts, &mut findings);
    let lines = group(&findings).into_iter().map(|group| {
        let effects: Vec<&str> = group.effects.iter().map(|effect| effect.kind.name).collect();
        format!("{}: {}", group.cause.kind.name, effects.join(" "))
    });
    lines.collect()
}

fn stop(facts: &mut Facts, id: u64) {
    facts
        .survey
        .status
        .brokers
        .iter_mut()
        .filter(|broker| broker.id == id)
        .for_each(|broker| broker.fenced = true);
    for node in facts.survey.nodes.iter_mut().filter(|node| node.id == id) {
        node.report = None;
        node.unreachable = "connection refused".to_owned();
    }
    for partition in facts.survey.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.isr.retain(|replica| *replica != id);
    }
}

fn names(findings: &[Finding]) -> BTreeSet<&str> {
    findings.iter().map(|finding| finding.kind.name).collect()
}

fn found(change: impl FnOnce(&mut Facts)) -> Vec<Finding> {
    let mut facts = healthy();
    change(&mut facts);
    all(&facts)
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_eq!(all(&healthy()), []);
}

#[test]
fn a_suspended_replacement_is_not_forgotten() {
    let findings = found(|facts| facts.survey.nodes[2].replacement_suspended = true);
    assert_eq!(names(&findings), ["replacement-suspended"].into());
    assert!(findings[0].nodes == [3] && findings[0].cure.contains("resume-replacement"), "{findings:?}");
}

#[test]
fn a_node_that_is_down_is_named_with_its_consequences() {
    let findings = found(|facts| stop(facts, 3));
    let expected = ["node-down", "no-spare-voter", "partitions-at-minimum", "partitions-under-replicated"];
    assert_eq!(names(&findings), expected.into());
    let down = findings.iter().find(|finding| finding.kind.name == "node-down").unwrap();
    assert_eq!(down.what, "node 3 (h3:7170) does not run or cannot be reached: connection refused");
    assert!(down.cure.contains("replace-node 3") && down.nodes == [3], "{down:?}");
    let voter = |findings: &[Finding]| {
        findings.iter().find(|finding| finding.kind.name == "no-spare-voter").unwrap().cure.clone()
    };
    assert!(voter(&findings).ends_with("`strandline cluster replace-node 3`"), "no other node can vote");

    let findings = found(|facts| (2..=3).for_each(|id| stop(facts, id)));
    assert!(names(&findings).contains("partitions-refuse-writes"), "{findings:?}");
    assert!(!names(&findings).contains("partitions-at-minimum"));
}

#[test]
fn one_cause_is_one_entry_with_its_effects_below_it() {
    let effects = "no-spare-voter partitions-at-minimum partitions-under-replicated";
    assert_eq!(by_cause(|facts| stop(facts, 3)), [format!("node-down: {effects}")]);
    assert_eq!(
        by_cause(|facts| report(&mut facts.survey, 1).is_cut_off = true),
        ["node-cut-off: partitions-not-served no-spare-voter partitions-under-replicated"]
    );
    assert_eq!(
        by_cause(|facts| damage(&mut facts.survey, 3, false)),
        ["records-damaged: partitions-under-replicated"]
    );
    let zone = by_cause(|facts| {
        facts.survey = cluster(&["a", "b", "c", "c", "a"]);
        (3..=4).for_each(|id| stop(facts, id));
    });
    assert_eq!(zone, [format!("rack-down: node-down node-down {effects}")]);
    let without_majority = by_cause(|facts| {
        facts.survey.status.confirmed = false;
        report(&mut facts.survey, 1).is_cut_off = true;
        facts.survey.nodes[1..].iter_mut().for_each(|node| node.report = None);
    });
    assert!(without_majority.len() == 1 && without_majority[0].starts_with("no-majority: "));
}

#[test]
fn a_second_cause_is_not_hidden_below_the_first() {
    let entries = by_cause(|facts| {
        stop(facts, 3);
        facts.survey.topics[0].partitions[0].isr = vec![1];
    });
    assert_eq!(
        entries,
        ["partitions-refuse-writes: ", "node-down: no-spare-voter", "partitions-under-replicated: "]
    );
}

#[test]
fn a_rack_that_the_voters_or_a_partition_need_is_named_while_all_nodes_run() {
    let in_racks = |racks: &[&str]| found(|facts| facts.survey = cluster(racks));
    assert_eq!(in_racks(&["a", "b", "c", "a", "b"]), []);
    assert_eq!(in_racks(&["a", "a", "a"]), [], "one rack promises nothing");
    let voters = in_racks(&["a", "b", "c", "a", "a"]);
    assert_eq!(names(&voters), ["rack-is-a-single-point-of-failure"].into());
    assert!(
        voters[0].what.ends_with("rack a would stop the whole cluster, because it has 3 of the 5 voters")
    );
    let replicas = in_racks(&["a", "a", "b", "b", "c"]);
    assert!(replicas.len() == 1 && replicas[0].what.ends_with("in other racks: t-0"), "{replicas:?}");
    assert_eq!(names(&in_racks(&["a", "a", "b"])), ["too-few-racks"].into());
}

#[test]
fn a_node_without_a_rack_is_named_and_may_be_in_any_rack() {
    let findings = found(|facts| facts.survey = cluster(&["a", "b", ""]));
    let missing = findings.iter().find(|finding| finding.kind.name == "rack-missing").unwrap();
    assert_eq!(missing.nodes, [3]);
    assert!(
        findings[0].what.starts_with("the loss of rack a, which may include node 3, would stop"),
        "{findings:?}"
    );
    assert_eq!(found(|facts| facts.survey = cluster(&["", "", ""])), []);
}

#[test]
fn a_replaced_node_is_only_a_notice() {
    let findings = found(|facts| {
        facts.survey = cluster(&["a", "b", "c", ""]);
        facts.survey.nodes[3].replacement_suspended = true;
        take_away(&mut facts.survey, 4, NodeState::Replaced);
    });
    assert_eq!(names(&findings), ["node-replaced"].into());
    assert!(findings[0].kind.urgency == Urgency::Notice && findings[0].cure.contains("remove-node 4`"));
}

#[test]
fn nodes_that_are_awaited_are_named_with_the_reason() {
    let findings = found(|facts| {
        facts.survey = cluster(&["", "", "", "", "", "", ""]);
        (4..=6).for_each(|id| take_away(&mut facts.survey, id, NodeState::Awaited));
        take_away(&mut facts.survey, 7, NodeState::Replaced);
    });
    let finding = findings.iter().find(|finding| finding.kind.name == "half-of-the-nodes-away").unwrap();
    assert!(
        finding.what.starts_with("3 of 6 nodes are away together") && finding.nodes == [4, 5, 6],
        "{finding:?}"
    );
}

#[test]
fn only_a_replica_that_catches_up_is_said_to() {
    let cure = |progress: Option<lag::Progress>| {
        let findings = found(|facts| {
            facts.survey.topics[0].partitions[0].isr = vec![1, 2];
            facts.progress.extend(progress.map(|progress| (3, progress)));
        });
        findings.into_iter().find(|finding| finding.kind.name == "partitions-under-replicated").unwrap().cure
    };
    assert!(cure(Some(lag::Progress::CatchingUp { records_left: 5 })).contains("catching up"));
    for progress in [None, Some(lag::Progress::Trailing), Some(lag::Progress::Behind { records: 5 })] {
        assert!(!cure(progress).contains("catching up"), "{progress:?}");
    }
}

#[test]
fn a_slow_node_with_a_late_report_is_not_advised_to_be_replaced() {
    let findings = found(|facts| {
        stop(facts, 3);
        facts.survey.nodes[0].slow = Some("its responses take 900 ms over the network".to_owned());
        facts.survey.nodes[0].report = None;
    });
    assert!(names(&findings).contains("node-slow"), "{findings:?}");
    assert!(findings.iter().all(|finding| !finding.cure.contains("replace-node 1")), "{findings:?}");
}

#[test]
fn a_lower_minimum_is_not_advised_while_other_nodes_hold_all_records() {
    let cure = |elr: Vec<u64>, are_up: bool| {
        let findings = found(|facts| {
            if !are_up {
                (2..=3).for_each(|id| stop(facts, id));
            }
            let partition = &mut facts.survey.topics[0].partitions[0];
            (partition.isr, partition.elr) = (vec![1], elr);
        });
        let refuses = findings.iter().find(|finding| finding.kind.name == "partitions-refuse-writes");
        refuses.unwrap_or_else(|| panic!("{findings:?}")).cure.clone()
    };
    let elr = cure(vec![2, 3], true);
    assert!(
        elr.starts_with("All records are also on nodes 2 and 3") && elr.contains("Do not lower"),
        "{elr}"
    );
    assert!(cure(vec![2, 3], false).contains("min.insync.replicas=1"));
    assert!(cure(vec![], true).starts_with("Node 2 runs, but is not in sync"));
}

#[test]
fn only_moves_that_copy_are_worth_waiting_for() {
    let cure = |copying: bool| {
        let findings = found(|facts| {
            stop(facts, 3);
            let change = ReplicaMove::new(TopicPartition::new("orders", 0), vec![1, 2, 3], vec![2, 1, 3]);
            facts.moves =
                vec![MoveProgress { change, copying, bytes_left: Some(5_000), rule: "restore".to_owned() }];
        });
        findings.iter().find(|f| f.kind.name == "partitions-under-replicated").unwrap().cure.clone()
    };
    assert!(cure(true).starts_with("The cluster is copying replicas (1 move, 5 kB left)"));
    assert!(cure(false).starts_with("Start node 3."));
}

#[test]
fn disks_are_named_as_the_cause_where_the_network_is_none() {
    let cure = |name: &str, change: fn(&mut Facts)| {
        found(change).into_iter().find(|finding| finding.kind.name == name).expect(name).cure
    };
    let full = cure("partitions-refuse-writes", |facts| {
        let partition = &mut facts.survey.topics[0].partitions[0];
        (partition.isr, partition.elr) = (vec![1], vec![2]);
        facts.survey.nodes[1].report.as_mut().unwrap().disk.health = DiskHealth::Full;
    });
    assert!(full.starts_with("The disk of node 2 takes no records"), "{full}");
    let without_room = cure("partitions-under-replicated", |facts| {
        let partition = &mut facts.survey.topics[0].partitions[0];
        (partition.replicas, partition.isr) = (vec![1, 2], vec![1, 2]);
    });
    assert!(without_room.contains("no healthy disk has room"), "{without_room}");
}

#[test]
fn a_drained_node_may_be_stopped() {
    let findings = found(|facts| {
        stop(facts, 3);
        facts.survey.status.voters = vec![1, 2];
        facts.survey.status.brokers[2].draining = true;
        let partition = &mut facts.survey.topics[0].partitions[0];
        (partition.replicas, partition.isr) = (vec![1, 2], vec![1, 2]);
        replication(facts).intended = vec![2];
        replication(facts).minimums = vec![1];
    });
    assert!(!names(&findings).contains("node-down"), "{findings:?}");
    let found = findings.iter().find(|finding| finding.kind.name == "node-taken-out-of-service").unwrap();
    assert!(found.what.ends_with("and does not run"), "{found:?}");
    // It still has replicas, so it died before the drain had ended.
    let findings = found_draining();
    assert!(names(&findings).contains("node-down"), "{findings:?}");
}

fn found_draining() -> Vec<Finding> {
    found(|facts| {
        stop(facts, 3);
        facts.survey.status.brokers[2].draining = true;
    })
}

#[test]
fn missing_replicas_are_counted_from_the_intended_number() {
    let findings = found(|facts| {
        facts.survey.topics[0].partitions[0].replicas = vec![1, 2];
        facts.survey.topics[0].partitions[0].isr = vec![1, 2];
    });
    assert_eq!(names(&findings), ["partitions-at-minimum", "partitions-under-replicated"].into());
    assert!(findings.iter().any(|finding| finding.what.ends_with("orders-0 has 2 of 3")), "{findings:?}");
}

#[test]
fn a_new_replica_that_copies_makes_no_partition_refuse_writes() {
    let findings = found(|facts| {
        let partition = &mut facts.survey.topics[0].partitions[0];
        (partition.replicas, partition.isr) = (vec![1, 2], vec![1]);
        partition.reassignment = vec![1, 2];
    });
    assert!(!names(&findings).contains("partitions-refuse-writes"), "{findings:?}");
}

#[test]
fn partitions_of_hidden_topics_are_found_by_their_number() {
    let findings = found(|facts| {
        // Two partitions are hidden, and the visible one lacks a replica.
        (facts.survey.status.topics, facts.survey.status.partitions) = (2, 3);
        (facts.survey.status.leaderless, facts.survey.status.under_replicated) = (1, 3);
        facts.survey.topics[0].partitions[0].isr = vec![1, 2];
    });
    let about = |kind: &str| -> Vec<&str> {
        findings.iter().filter(|finding| finding.kind.name == kind).map(|finding| &*finding.what).collect()
    };
    let without_leader = about("partitions-without-leader");
    assert!(without_leader.len() == 1 && without_leader[0].starts_with("1 partition that could not"));
    let under = about("partitions-under-replicated");
    assert!(under.len() == 2 && under.iter().any(|what| what.starts_with("2 partitions that could not")));

    // A change between the two questions does not count twice.
    assert_eq!(
        found(|facts| (facts.survey.status.leaderless, facts.survey.status.under_replicated) = (1, 1)),
        []
    );
}

#[test]
fn a_partition_without_a_leader_names_the_nodes_that_could_lead() {
    let findings = found(|facts| {
        facts.survey.status.brokers[1].fenced = true;
        let partition = &mut facts.survey.topics[0].partitions[0];
        // Node 1 runs, and waits for a comparison of the logs.
        (partition.leader, partition.isr, partition.elr) = (None, vec![], vec![1, 2]);
    });
    let finding = findings.iter().find(|finding| finding.kind.name == "partitions-without-leader").unwrap();
    assert!(finding.cure.starts_with("Start node 2."), "{finding:?}");
}

#[test]
fn reports_of_nodes_are_compared() {
    let findings = found(|facts| {
        let report = |facts: &mut Facts, at: usize, change: fn(&mut NodeReport)| {
            change(facts.survey.nodes[at].report.as_mut().unwrap());
        };
        report(facts, 0, |report| {
            report.config.insert("log.retention.ms".into(), "1".into());
            report.config.insert("data.dir".into(), "/other".into());
            report.open_to_strangers = true;
        });
        report(facts, 1, |report| {
            report.wall_clock_ms += 75_000;
            report.version = "1.0.1".into();
            // Only the newer node marks the key, and only an older one has changed it.
            report.same_everywhere = vec!["log.retention.ms".into(), "num.partitions".into()];
            report.problems = vec!["node 1 does not respond".into()];
        });
        report(facts, 2, |report| {
            report.disk.health = DiskHealth::Full;
            report.open_files = 1000;
            let certificate = |days: i64| CertificateReport {
                listener: "kafka".into(),
                subject: "CN=h".into(),
                expires_at_ms: WALL_MS + days * DAY_MS,
            };
            report.certificates = [-1, 3, 300].map(certificate).into();
        });
    });
    let expected = [
        "certificate-expired",
        "certificate-expires-soon",
        "clock-wrong",
        "configuration-differs",
        "disk-full",
        "node-reports-a-problem",
        "open-to-strangers",
        "partitions-at-minimum",
        "too-many-open-files",
        "versions-differ",
    ];
    assert_eq!(names(&findings), expected.into());
    let text = |name: &str| &findings.iter().find(|finding| finding.kind.name == name).unwrap().what;
    assert!(text("clock-wrong").starts_with("the clock of node 2 is 75 s ahead"));
    assert!(
        text("configuration-differs")
            .ends_with("log.retention.ms (the default on nodes 2 and 3, 1 on node 1)")
    );
}

#[tokio::test]
async fn the_marks_that_an_older_node_drops_come_from_a_newer_one() {
    let (broker, _server, client) = crate::mock::Broker::start();
    let admin = client.build().unwrap().admin();
    let response = |same_everywhere| {
        let report = Some(v1::NodeReport { same_everywhere, ..Default::default() });
        v1::DescribeNodesResponse {
            nodes: vec![v1::NodeAnswer { report, ..Default::default() }],
            ..Default::default()
        }
    };
    broker.state.lock().nodes.extend([response(Vec::new()), response(vec!["num.partitions".to_owned()])]);
    let mut facts = healthy();
    facts.survey.status.brokers.iter_mut().for_each(|broker| broker.grpc = "broker-1:7070".to_owned());
    assert_eq!(
        with_marked_keys(&admin, &facts.survey.status.brokers, &facts.survey.nodes).await,
        None,
        "one release"
    );
    facts.survey.nodes[0].report.as_mut().unwrap().version = "1.0.1".into();
    let nodes = with_marked_keys(&admin, &facts.survey.status.brokers, &facts.survey.nodes).await.unwrap();
    assert_eq!(nodes[0].report.as_ref().unwrap().same_everywhere, ["num.partitions"]);
}

#[test]
fn without_a_majority_the_voters_are_named() {
    let findings = found(|facts| {
        facts.survey.status.confirmed = false;
        (2..=3).for_each(|id| stop(facts, id));
    });
    let finding = findings.iter().find(|finding| finding.kind.name == "no-majority").unwrap();
    assert!(finding.what.contains("(nodes 2 and 3 may be down)"), "{finding:?}");
    assert!(finding.cure.starts_with("Start nodes until 2 of the 3 voters run"), "{finding:?}");
}

#[test]
fn a_group_is_stuck_only_if_a_record_has_waited_for_it() {
    let group = |has_members, minutes: i64| GroupFacts {
        name: "g".to_owned(),
        has_members,
        lag: 7,
        missed: 0,
        waiting: Some(WaitingPartition {
            partition: TopicPartition::new("orders", 0),
            offset: 3,
            committed_at_ms: WALL_MS - DAY_MS,
            record_ms: Some(WALL_MS - minutes * 60_000),
        }),
    };
    assert_eq!(examine(&[group(true, 1)], WALL_MS), []);
    let findings = examine(&[group(true, 10), group(false, 10)], WALL_MS);
    assert_eq!(names(&findings), ["group-makes-no-progress", "group-without-members"].into());
    assert!(findings[0].what.contains("offset 3 of orders-0 for 10 minutes"), "{findings:?}");
}

#[test]
fn kinds_are_ordered_by_urgency_and_have_a_section_in_the_manual() {
    assert!(FINDING_KINDS.is_sorted_by_key(|kind| kind.urgency));
    let page = include_str!("../../../ops/docs/operate/troubleshooting.md");
    let headings: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    let titles: Vec<&str> = FINDING_KINDS.iter().map(|kind| kind.title).collect();
    assert_eq!(headings, titles, "one section for each kind, in the same order");
    for kind in FINDING_KINDS {
        assert_eq!(kind.name, kind.title.to_lowercase().replace(' ', "-"), "the name is the anchor");
    }
}

#[test]
fn alerts_use_the_titles_of_the_findings() {
    let rules = include_str!("../../../ops/deploy/prometheus/alerts.yml");
    let value = |line: &str, key: &str| Some(line.trim().strip_prefix(key)?.trim_matches('"').to_owned());
    let mut named = 0;
    for alert in rules.split("- alert: ").skip(1) {
        let Some(finding) = alert.lines().find_map(|line| value(line, "finding: ")) else { continue };
        let kind =
            FINDING_KINDS.iter().find(|kind| kind.name == finding).unwrap_or_else(|| panic!("{finding}"));
        let summary = alert.lines().find_map(|line| value(line, "summary: ")).unwrap();
        assert!(summary.starts_with(kind.title), "{summary}");
        // An alert is critical only if a person must act: it may wait longer than its finding, or leave that to the alerts
        // of its effects.
        let severities: &[&str] = match kind.urgency {
            Urgency::Critical | Urgency::Warning => &["critical", "warning"],
            Urgency::Notice => &["warning", "info"],
        };
        let is_urgent = |severity: &&str| alert.contains(&format!("severity: {severity}}}"));
        assert!(severities.iter().any(is_urgent), "{alert}");
        named += 1;
    }
    assert!(named > 15, "only {named} alerts name a finding");
}

#[test]
fn each_kind_has_either_an_alert_or_a_reason_for_none() {
    let rules = include_str!("../../../ops/deploy/prometheus/alerts.yml");
    let excused: Vec<&str> =
        rules.lines().filter_map(|line| Some(line.strip_prefix("# - ")?.split_once(": ")?.0)).collect();
    for name in &excused {
        assert!(FINDING_KINDS.iter().any(|kind| kind.name == *name), "{name} is no finding");
    }
    for kind in FINDING_KINDS {
        let has_alert = rules.contains(&format!("finding: {}\n", kind.name));
        assert_ne!(has_alert, excused.contains(&kind.name), "{}", kind.name);
        // A rack that is down only sums up its nodes.
        if kind.urgency == Urgency::Critical && kind.name != "rack-down" {
            assert!(has_alert, "{} is critical", kind.name);
        }
    }
}

#[test]
fn every_aggregation_of_the_alerts_keeps_the_cluster() {
    let rules = include_str!("../../../ops/deploy/prometheus/alerts.yml");
    let rules = rules.replace(" by (namespace, strandline_cluster", "_in_one_cluster");
    for unscoped in [" by (", " without (", "sum(", "max(", "min(", "avg(", "count("] {
        assert!(!rules.contains(unscoped), "an expression has {unscoped:?}");
    }
}

#[test]
fn a_node_out_of_service_is_a_notice_that_says_how_to_end_it() {
    let findings = found(|facts| {
        (facts.survey.nodes[0].cordoned, facts.survey.nodes[1].standby) = (true, true);
        facts.survey.status.brokers[2].draining = true;
    });
    let cures: Vec<&str> = findings.iter().map(|finding| finding.cure.split('`').nth(1).unwrap()).collect();
    let drain = |id: u64| format!("strandline cluster drain {id} --undo");
    assert_eq!(cures, ["strandline cluster uncordon 1", &drain(2), &drain(3)]);
}

#[test]
fn a_topic_that_refuses_writes_at_each_restart_is_named_while_all_nodes_run() {
    let findings = found(|facts| {
        facts.survey.topics[0].partitions[0].replicas = vec![1, 2];
        facts.survey.topics[0].partitions[0].isr = vec![1, 2];
        replication(facts).intended = vec![2];
        replication(facts).minimums = vec![2];
    });
    assert_eq!(names(&findings), ["topics-without-spare-replica"].into());
    assert!(findings[0].what.ends_with("needs all replicas: orders"), "{findings:?}");
    assert!(findings[0].cure.contains("--replication 3"), "{findings:?}");
    let strict = found(|facts| {
        facts.survey.topics[0].configs.insert("min.insync.replicas".to_owned(), "5".to_owned());
        replication(facts).minimums = vec![3];
    });
    assert!(strict[0].cure.contains("alter orders --config min.insync.replicas=2`"), "{strict:?}");
    let single = found(|facts| {
        replication(facts).intended = vec![1];
        replication(facts).minimums = vec![1];
    });
    assert_eq!(names(&single), ["topics-with-one-replica"].into());
}

#[test]
fn nodes_are_listed_as_a_sentence() {
    assert_eq!([nodes(&[]), nodes(&[2]), nodes(&[1, 2, 3])], ["no node", "node 2", "nodes 1, 2 and 3"]);
}

#[test]
fn advice_quotes_the_name_of_a_group() {
    let group =
        GroupFacts { name: "old team>x".to_owned(), has_members: false, lag: 1, missed: 0, waiting: None };
    assert!(examine(&[group], 0)[0].cure.ends_with("`strandline group delete 'old team>x'`"));
}
