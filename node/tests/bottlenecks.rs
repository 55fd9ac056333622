//! The doctor and the descriptions of topics and groups name the limit that holds clients back, and its owner. Each test
//! follows the advice of the finding, and sees that the clients go on.

use crate::common::transactional::{FLOWS, Transactional, committed_values};
use crate::common::wire::{Wire, batch};
use crate::common::{Node, client, cluster, sdk};
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, BottleneckOwner, BottleneckReport, Finding, Quota, QuotaName, Urgency};
use strandline_kafka::requests::{fetch, metadata_of, produce};
use strandline_node::config::NodeConfig;
use strandline_testbed::block_on;
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::{GroupProtocol, JoinGroupRequest, LeaveGroupRequest};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

/// Runs a test on one node with the topics `t` and `other`.
fn on_a_node(change: fn(&mut NodeConfig), test: impl AsyncFnOnce(&Node, &Admin)) {
    let mut node = cluster(1, 41).remove(0);
    node.config.journal_file_bytes = 16 << 20;
    change(&mut node.config);
    node.start();
    block_on(async {
        let mut wire = Wire::introduced(&node).await;
        for topic in ["t", "other"] {
            assert_eq!(wire.create_topic(topic, 1, &[("max.message.bytes", "8388608")]).await, 0);
        }
        drop(wire);
        test(&node, &sdk(&node.grpc()).admin()).await;
    });
}

/// Writes one record of so many bytes, and returns the time for which the client is throttled, in milliseconds.
async fn write(wire: &mut Wire, topic: &str, bytes: usize) -> i32 {
    let request = produce(topic, 0, -1, batch(&[&"x".repeat(bytes)]));
    let response = wire.ask(9, &request).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    response.throttle_time_ms
}

/// Waits until a new topic takes records.
async fn write_first(wire: &mut Wire, topic: &str, bytes: usize) {
    let request = produce(topic, 0, -1, batch(&[&"x".repeat(bytes)]));
    assert_eq!(wire.produce_until_taken(9, &request).await.error_code, 0);
}

/// Returns the findings about bottlenecks, and checks that they leave the cluster healthy.
async fn findings(admin: &Admin) -> Vec<Finding> {
    let diagnosis = admin.diagnose().await.unwrap();
    assert!(diagnosis.verdict.is_healthy(), "{diagnosis:?}");
    diagnosis.findings.into_iter().filter(|finding| finding.kind.name.starts_with("clients-")).collect()
}

async fn assert_finding(admin: &Admin, urgency: Urgency, says: &[&str]) {
    let findings = findings(admin).await;
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    let text = format!("{}; {}", finding.what, finding.cure);
    assert!(finding.kind.urgency == urgency && says.iter().all(|part| text.contains(part)), "{finding:?}");
}

/// Returns the limits and their owners in words.
fn causes(report: strandline_client::Result<BottleneckReport>) -> Vec<String> {
    report.unwrap().bottlenecks.iter().map(|it| format!("{}: {}", it.limit, it.owner)).collect()
}

#[test]
fn busy_clients_of_a_healthy_node_cause_no_finding() {
    on_a_node(
        |config| {
            config.queued_max_request_bytes = MIB as u64;
            config.produce_inflight_max_bytes = 2 * MIB as u64;
        },
        async |node, admin| {
            let writers = (0..8).map(async |_| {
                let mut wire = Wire::introduced(node).await;
                for _ in 0..5 {
                    write_first(&mut wire, "t", MIB / 4).await;
                }
            });
            futures::future::join_all(writers).await;
            assert_eq!(findings(admin).await, []);
        },
    );
}

#[test]
fn a_quota_is_named_at_the_topics_of_its_client_until_a_minute_after_its_removal() {
    on_a_node(
        |_| {},
        async |node, admin| {
            let mut wire = Wire::named(node, "bulk").await;
            write_first(&mut wire, "t", 1).await;
            let limits = BTreeMap::from([(Quota::PRODUCER_BYTE_RATE.to_owned(), 100_000)]);
            let mut quota =
                Quota { user: None, client_id: Some(QuotaName::Named("bulk".to_owned())), limits };
            admin.replace_quota(&quota).await.unwrap();
            assert!(write(&mut wire, "t", 600_000).await > 0);

            let cause = "produce-quota: client bulk of user ANONYMOUS at 127.0.0.1";
            assert_eq!(causes(admin.topic_bottlenecks("t").await), [cause]);
            assert_eq!(causes(admin.topic_bottlenecks("other").await), [""; 0]);
            assert_finding(
                admin,
                Urgency::Notice,
                &["topic t", "producer_byte_rate", "client bulk", "remove"],
            )
            .await;

            quota.limits.clear();
            admin.replace_quota(&quota).await.unwrap();
            assert_eq!(write(&mut wire, "t", 600_000).await, 0);
            sleep(60 * SECOND).await;
            assert_eq!(findings(admin).await, []);
        },
    );
}

#[test]
fn a_slow_reader_is_named_at_the_topic_whose_readers_wait_for_its_memory() {
    on_a_node(
        |config| config.fetch_inflight_max_bytes = 2 * MIB as u64,
        async |node, admin| {
            let mut reader = Wire::named(node, "modest").await;
            for topic in ["t", "other", "t", "other"] {
                write_first(&mut reader, topic, 2 * MIB).await;
            }
            let mut slow = Wire::named(node, "slow").await;
            slow.send(11, &fetch("other", 0, 0)).await;
            sleep(SECOND / 2).await;
            let mut waiting = Wire::named(node, "modest").await;
            waiting.send(11, &fetch("t", 0, 0)).await;
            sleep(SECOND * 7 / 2).await;

            let cause = "response-memory: client slow of user ANONYMOUS at 127.0.0.1";
            assert_eq!(causes(admin.topic_bottlenecks("t").await), [cause]);
            let says = ["topic t", "fetch.inflight.max.bytes", "client slow", "stop that client"];
            assert_finding(admin, Urgency::Warning, &says).await;

            drop(slow);
            let (_, response) = waiting.receive::<FetchRequest>(11).await;
            assert!(response.responses[0].partitions[0].records.as_ref().unwrap().len() > MIB);
        },
    );
}

#[test]
fn a_client_that_holds_the_memory_for_requests_is_named_and_a_modest_one_passes_it() {
    on_a_node(
        |config| config.queued_max_request_bytes = 4 * MIB as u64,
        async |node, admin| {
            let mut other = Wire::named(node, "other").await;
            write_first(&mut other, "t", 1).await;
            let mut greedy = Wire::named(node, "greedy").await;
            greedy.stream.write_u32(5 * MIB as u32).await.unwrap();
            greedy.stream.write_all(&vec![0; 4 * MIB]).await.unwrap();
            sleep(SECOND / 2).await;

            write(&mut other, "t", 150_000).await;
            assert_eq!(causes(admin.bottlenecks().await), [""; 0], "a modest request does not wait");
            write(&mut other, "t", MIB).await;
            let cause = "request-memory: client greedy of user ANONYMOUS at 127.0.0.1";
            assert_eq!(causes(admin.topic_bottlenecks("t").await), [cause]);
        },
    );
}

#[test]
fn a_client_that_reads_no_responses_holds_no_memory_for_requests() {
    on_a_node(
        |config| config.queued_max_request_bytes = 4 * MIB as u64,
        async |node, _| {
            let mut other = Wire::named(node, "other").await;
            write_first(&mut other, "t", 3 * MIB).await;
            // One client does not read a large response, and one waits in a long poll. Both send a large request next.
            let long_poll = fetch("t", 0, 1).with_min_bytes(i32::MAX).with_max_wait_ms(60_000);
            for first in [fetch("t", 0, 0), long_poll] {
                let mut deaf = Wire::named(node, "deaf").await;
                deaf.send(11, &first).await;
                let large = produce("other", 0, -1, batch(&[&"x".repeat(4 * MIB)]));
                let _ = timeout(SECOND, deaf.send(9, &large)).await;
                timeout(30 * SECOND, write(&mut other, "other", MIB))
                    .await
                    .expect("the write is not held back");
            }
        },
    );
}

#[test]
fn a_large_long_poll_ends_when_another_request_needs_its_memory() {
    on_a_node(
        |config| config.queued_max_request_bytes = MIB as u64,
        async |node, _| {
            let mut writer = Wire::named(node, "writer").await;
            write_first(&mut writer, "t", 1).await;
            write_first(&mut writer, "other", 1).await;
            let padding = ForgottenTopic::default().with_partitions((0..100_000).collect());
            let long_poll = fetch("t", 0, 1).with_min_bytes(1).with_max_wait_ms(60_000);
            let mut poller = Wire::named(node, "poller").await;
            poller.send(11, &long_poll.with_forgotten_topics_data(vec![padding])).await;
            let early = timeout(2 * SECOND, poller.receive::<FetchRequest>(11)).await;
            assert!(early.is_err(), "the poll lasts while no request needs its memory");

            timeout(20 * SECOND, write(&mut writer, "other", MIB)).await.expect("the write is not held back");
            let (_, response) = poller.receive::<FetchRequest>(11).await;
            assert_eq!(response.responses[0].partitions[0].error_code, 0);
        },
    );
}

#[test]
fn a_repeated_large_poll_ends_when_another_request_needs_its_memory() {
    on_a_node(
        |config| config.queued_max_request_bytes = MIB as u64,
        async |node, _| {
            let mut writer = Wire::named(node, "writer").await;
            write_first(&mut writer, "t", 1).await;
            write_first(&mut writer, "other", 1).await;
            let mut poller = Wire::named(node, "poller").await;
            let session = poller.ask(15, &full_fetch(&mut writer).await).await.session_id;
            let poll = fetch("t", 0, 1).with_topics(vec![]).with_session_id(session);
            let mut poll = poll.with_max_wait_ms(6_000);
            poll.replica_state.unknown_tagged_fields.insert(99, vec![0; 400 << 10].into());
            assert!(poller.ask(15, &poll.clone().with_session_epoch(1)).await.responses.is_empty());
            poller.send(15, &poll.with_session_epoch(2)).await;
            sleep(SECOND).await;

            timeout(3 * SECOND, write(&mut writer, "other", MIB)).await.expect("the write is not held back");
            assert_eq!(poller.receive::<FetchRequest>(15).await.1.error_code, 0);
        },
    );
}

/// Returns a request that begins a fetch session at the end of `t`, and names the topic by its id.
async fn full_fetch(wire: &mut Wire) -> FetchRequest {
    let mut request = fetch("t", 0, 1).with_session_epoch(0);
    request.topics[0].topic = Default::default();
    request.topics[0].topic_id = wire.ask(12, &metadata_of("t")).await.topics[0].topic_id;
    request
}

#[test]
fn the_host_with_most_connections_is_named_when_they_run_out() {
    on_a_node(
        |config| config.max_connections = 20,
        async |node, admin| {
            let hello = ApiVersionsRequest::default();
            let mut leaked = Vec::new();
            for _ in 0..18 {
                leaked.push(Wire::introduced(node).await);
            }
            assert!(Wire::connect(node).await.frame().await.is_none(), "the last tenth is for other hosts");
            let says = ["max.connections", " refused", "a client at 127.0.0.1", "close their unused"];
            assert_finding(admin, Urgency::Warning, &says).await;

            drop(leaked);
            sleep(SECOND).await;
            assert!(Wire::connect(node).await.try_ask(0, &hello).await.is_some());
        },
    );
}

#[test]
fn a_long_transaction_is_named_at_its_topic_until_it_is_aborted() {
    on_a_node(
        |_| {},
        async |node, admin| {
            let mut producer = Transactional::new(node, "export", FLOWS[0]).await;
            producer.write(0, "open").await;
            let mut wire = Wire::introduced(node).await;
            wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["behind it"]))).await;
            assert_eq!(findings(admin).await, []);
            sleep(11 * SECOND).await;

            let report = admin.topic_bottlenecks("t").await.unwrap();
            assert_eq!(report.bottlenecks[0].owner, BottleneckOwner::Transaction("export".to_owned()));
            assert_eq!(causes(admin.topic_bottlenecks("other").await), [""; 0]);
            assert_finding(admin, Urgency::Notice, &["partition t-0", "`strandline txn abort export`"]).await;

            assert!(admin.abort_transaction("export").await.unwrap());
            assert_eq!(committed_values(&mut wire, 0, 3).await, ["behind it"]);
            assert_eq!(findings(admin).await, []);
        },
    );
}

/// Returns the request with which a new member joins the group `g`.
async fn new_member(client: &mut StrandlineClient<Channel>, client_id: &str) -> JoinGroupRequest {
    let request = JoinGroupRequest {
        group: "g".to_owned(),
        client_id: client_id.to_owned(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![GroupProtocol { name: "range".to_owned(), metadata: Default::default() }],
        ..Default::default()
    };
    let member_id = client.join_group(request.clone()).await.unwrap().into_inner().member_id;
    JoinGroupRequest { member_id, ..request }
}

#[test]
fn a_member_that_holds_up_a_rebalance_is_named_at_its_group() {
    on_a_node(
        |_| {},
        async |node, admin| {
            let mut client = client(node, 1).await;
            let stuck = new_member(&mut client, "stuck").await;
            assert_eq!(client.join_group(stuck.clone()).await.unwrap().into_inner().error, None);
            let second = new_member(&mut client, "second").await;
            let mut joining = client.clone();
            let joined = tokio::spawn(async move { joining.join_group(second).await });
            sleep(5 * SECOND).await;
            assert_eq!(findings(admin).await, []);
            sleep(10 * SECOND).await;

            let group = admin.describe_group("g").await.unwrap();
            assert_eq!(
                causes(admin.group_bottlenecks(&group).await),
                ["rebalance: client stuck at 127.0.0.1"]
            );
            assert_finding(admin, Urgency::Warning, &["group g", "client stuck", "stop that member"]).await;

            let leave =
                LeaveGroupRequest { group: "g".to_owned(), member_id: stuck.member_id, ..Default::default() };
            client.leave_group(leave).await.unwrap();
            assert_eq!(joined.await.unwrap().unwrap().into_inner().error, None);
        },
    );
}
