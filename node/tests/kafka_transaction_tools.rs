//! The requests of `kafka-transactions`, and the permissions that transactions need.

use crate::common::on_one_node;
use crate::common::transactional::{Transactional, committed_values, init_request};
use crate::common::wire::Wire;
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::*;
use strandline_kafka::acl::{ALLOW, GROUP, LITERAL, PREFIXED, READ, TOPIC, TRANSACTIONAL_ID, WRITE, rule};
use strandline_kafka::requests::{produced, text, topic_name};
use strandline_metadata::transactions::TransactionFlow::{Explicit, Implicit};

async fn list(wire: &mut Wire, request: &ListTransactionsRequest) -> Vec<String> {
    let listed = wire.ask(2, request).await;
    assert_eq!(listed.error_code, 0);
    listed
        .transaction_states
        .iter()
        .map(|it| format!("{} {}", it.transactional_id.0, it.transaction_state))
        .collect()
}

async fn describe(wire: &mut Wire, id: &str) -> TransactionState {
    let request =
        DescribeTransactionsRequest::default().with_transactional_ids(vec![TransactionalId(text(id)); 2]);
    let [state] = wire.ask(0, &request).await.transaction_states.try_into().expect("one answer for each id");
    state
}

/// Asks for a marker in partition 0 of topic `t`, and returns the error code.
pub async fn write_marker(wire: &mut Wire, producer: ProducerId, epoch: i16, commits: bool) -> i16 {
    let topic = WritableTxnMarkerTopic::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default().with_producer_id(producer).with_producer_epoch(epoch);
    let marker = marker.with_transaction_result(commits).with_topics(vec![topic]);
    let written = wire.ask(1, &WriteTxnMarkersRequest::default().with_markers(vec![marker])).await;
    written.markers[0].topics[0].partitions[0].error_code
}

#[test]
fn an_operator_finds_a_transaction_and_aborts_it_in_all_its_partitions() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 2, &[]).await;
        let idle = Transactional::new(node, "idle", Explicit).await;
        let mut stuck = Transactional::new(node, "stuck", Explicit).await;
        stuck.write(0, "done").await;
        stuck.end(true).await;
        stuck.write(0, "open").await;
        stuck.write(1, "open").await;

        let all = ListTransactionsRequest::default;
        assert_eq!(list(&mut wire, &all()).await, ["idle Empty", "stuck Ongoing"]);
        assert_eq!(list(&mut wire, &all().with_producer_id_filters(vec![idle.id])).await, ["idle Empty"]);
        let by_state = all().with_state_filters(vec![text("Ongoing"), text("Sleeping")]);
        assert_eq!(wire.ask(0, &by_state).await.unknown_state_filters, [text("Sleeping")]);
        let matching = |pattern| all().with_transactional_id_pattern(Some(text(pattern)));
        for request in [by_state, all().with_duration_filter(0), matching("s.*")] {
            assert_eq!(list(&mut wire, &request).await, ["stuck Ongoing"], "{request:?}");
        }
        for request in [
            all().with_state_filters(vec![text("Sleeping")]),
            all().with_duration_filter(600_000),
            matching("s"),
        ] {
            assert!(list(&mut wire, &request).await.is_empty(), "{request:?}");
        }
        for pattern in ["(", &"a".repeat(5_000)] {
            assert_eq!(wire.ask(2, &matching(pattern)).await.error_code, InvalidRegularExpression.code());
        }

        let open = describe(&mut wire, "stuck").await;
        assert_eq!(
            (open.producer_id, open.transaction_timeout_ms, &open.topics[0].partitions[..]),
            (stuck.id, 300_000, &[0, 1][..])
        );
        assert!(open.transaction_start_time_ms > 0);
        assert_eq!(describe(&mut wire, "other").await.error_code, TransactionalIdNotFound.code());
        let partition = TopicRequest::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
        let producers = wire.ask(0, &DescribeProducersRequest::default().with_topics(vec![partition])).await;
        let active = &producers.topics[0].partitions[0].active_producers[0];
        assert_eq!((active.current_txn_start_offset, active.coordinator_epoch), (2, 1));

        assert_eq!(write_marker(&mut wire, stuck.id, stuck.epoch, true).await, InvalidRequest.code());
        assert_eq!(
            write_marker(&mut wire, stuck.id, stuck.epoch + 1, false).await,
            InvalidProducerEpoch.code()
        );
        for _ in 0..2 {
            assert_eq!(write_marker(&mut wire, stuck.id, stuck.epoch, false).await, 0);
        }
        assert_eq!(&*describe(&mut wire, "stuck").await.transaction_state, "CompleteAbort");
        assert_eq!(stuck.try_end(true).await, ProducerFenced.code());
        assert_eq!(committed_values(&mut wire, 0, 4).await, ["done"]);
        assert!(committed_values(&mut wire, 1, 2).await.is_empty());
    });
}

#[test]
fn a_transaction_needs_permissions_on_its_id_its_topics_and_its_group() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            admin.create_topic("t", 1, &[]).await;
            admin.create_topic("hidden", 1, &[]).await;
            set_password(&mut admin, "ann", "secret").await;
            let allow = |kind, name, operation| vec![rule("ann", kind, LITERAL, name, operation, ALLOW)];
            add_rules(&mut admin, allow(TOPIC, "t", WRITE)).await;
            add_rules(&mut admin, vec![rule("ann", TRANSACTIONAL_ID, PREFIXED, "ann-", WRITE, ALLOW)]).await;
            let mut ann =
                Transactional::on(log_in(node, "ann", "secret").await, &init_request("ann-1"), Explicit)
                    .await;
            let mut other =
                Transactional::on(crate::secured::admin(node).await, &init_request("other"), Implicit).await;
            other.write(0, "other").await;

            let denied = TransactionalIdAuthorizationFailed.code();
            let find = |id| FindCoordinatorRequest::default().with_key_type(1).with_key(text(id));
            assert_eq!(ann.wire.ask(3, &find("ann-1")).await.error_code, 0);
            assert_eq!(ann.wire.ask(3, &find("other")).await.error_code, denied);
            assert_eq!(ann.wire.ask(4, &init_request("other")).await.error_code, denied);
            assert_eq!(describe(&mut ann.wire, "other").await.error_code, denied);
            assert_eq!(list(&mut ann.wire, &ListTransactionsRequest::default()).await, ["ann-1 Empty"]);
            // A permission on one id does not reach the transaction of another, whichever the request names.
            let foreign = other.produce_request(0, "foreign");
            assert_eq!(produced(&ann.wire.ask(12, &foreign).await).unwrap().error_code, denied);
            let foreign = foreign.with_transactional_id(Some(ann.name.clone()));
            assert_eq!(
                produced(&ann.wire.ask(12, &foreign).await).unwrap().error_code,
                InvalidProducerIdMapping.code()
            );

            let refused = TopicAuthorizationFailed.code();
            assert_eq!(
                ann.add(3, &[("t", 0), ("hidden", 0), ("none", 0)]).await,
                [OperationNotAttempted.code(), refused, refused]
            );
            ann.write(0, "ann").await;
            assert_eq!(ann.add_group(3).await, GroupAuthorizationFailed.code());
            add_rules(&mut admin, allow(GROUP, "g", READ)).await;
            assert_eq!(ann.commit_offsets(&ann.offset_request(1)).await, refused);
            add_rules(&mut admin, allow(TOPIC, "t", READ)).await;
            assert_eq!(ann.commit_offsets(&ann.offset_request(1)).await, 0);

            assert!(
                admin.try_ask(3, &ann.add_request(&[("hidden", 0)])).await.is_none(),
                "its connection is older"
            );
            let mut admin = crate::secured::admin(node).await;
            admin.ask(3, &ann.add_request(&[("hidden", 0)])).await;
            assert_eq!(describe(&mut admin, "ann-1").await.topics.len(), 2);
            assert_eq!(describe(&mut ann.wire, "ann-1").await.topics.len(), 1);
        },
    );
}
