//! Transactional producers over the Kafka listener, in the flow of older clients and in that of version 2.

use crate::common::transactional::{FLOWS, Transactional, committed_values, init_request};
use crate::common::wire::{Wire, batch};
use crate::common::{Node, channel, client, cluster, on_one_node, steady_cluster};
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic};
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::requests::{fetch, metadata_of, produce, produced, text, topic_name};
use strandline_metadata::MetadataVersion;
use strandline_metadata::transactions::TransactionFlow::{Explicit, Implicit};
use strandline_testbed::block_on;
use strandline_wire::v1;

/// Runs a test on one node that has topic `t` with two partitions.
fn with_topic(test: impl AsyncFnOnce(&Node, &mut Wire)) {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        assert_eq!(wire.create_topic("t", 2, &[]).await, 0);
        test(node, &mut wire).await;
    });
}

/// Error code and committed offset of group `g` in partition 0.
async fn group_offset(wire: &mut Wire, require_stable: bool) -> (i16, i64) {
    let topic = OffsetFetchRequestTopic::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
    let request =
        OffsetFetchRequest::default().with_group_id(GroupId(text("g"))).with_topics(Some(vec![topic]));
    let fetched = &wire.ask(7, &request.with_require_stable(require_stable)).await.topics[0].partitions[0];
    (fetched.error_code, fetched.committed_offset)
}

async fn produce_code(wire: &mut Wire, version: i16, request: &ProduceRequest) -> i16 {
    produced(&wire.ask(version, request).await).unwrap().error_code
}

#[test]
fn records_and_offsets_become_valid_together_or_not_at_all() {
    for flow in FLOWS {
        with_topic(async |node, wire| {
            let mut producer = Transactional::new(node, "copier", flow).await;
            let mut last = -1;
            for (offset, value, commits) in [(10, "a", true), (20, "b", false), (30, "c", true)] {
                producer.write(0, value).await;
                producer.write(1, value).await;
                assert_eq!(producer.commit_offsets(&producer.offset_request(offset)).await, 0);
                assert_eq!(group_offset(wire, false).await, (0, last));
                assert_eq!(group_offset(wire, true).await, (UnstableOffsetCommit.code(), -1));
                let all =
                    OffsetFetchRequestGroup::default().with_group_id(GroupId(text("g"))).with_topics(None);
                let all = OffsetFetchRequest::default().with_groups(vec![all]).with_require_stable(true);
                let listed = &wire.ask(9, &all).await.groups[0].topics[0].partitions;
                assert_eq!((listed.len(), listed[0].error_code), (1, UnstableOffsetCommit.code()));
                producer.end(commits).await;
                last = if commits { offset } else { last };
                assert_eq!(group_offset(wire, true).await, (0, last), "{flow:?}");
            }
            producer.write(0, "open").await;
            for partition in [0, 1] {
                assert_eq!(committed_values(wire, partition, 6).await, ["a", "c"], "{flow:?}");
            }
        });
    }
}

#[test]
fn an_end_can_be_repeated_but_not_reversed_and_may_be_empty() {
    for flow in FLOWS {
        with_topic(async |node, _| {
            let mut producer = Transactional::new(node, "p", flow).await;
            let version = if flow == Explicit { 4 } else { 5 };
            producer.end(false).await;
            producer.write(0, "a").await;
            let commit = producer.end_request(true);
            let abort = producer.end_request(false);
            producer.end(true).await;
            let again = producer.wire.ask(version, &commit).await;
            assert_eq!(again.error_code, 0);
            assert_eq!(again.producer_epoch, if flow == Explicit { -1 } else { 2 });
            assert_eq!(producer.wire.ask(version, &abort).await.error_code, InvalidTxnState.code());
            // A transaction whose only request was refused can still be aborted.
            let stranger = producer
                .offset_request(1)
                .with_generation_id_or_member_epoch(3)
                .with_member_id(text("nobody"));
            assert_eq!(producer.commit_offsets(&stranger).await, IllegalGeneration.code());
            producer.end(false).await;
        });
    }
}

#[test]
fn a_new_producer_aborts_and_fences_the_old_one_with_the_codes_of_each_version() {
    with_topic(async |node, wire| {
        let mut old = Transactional::new(node, "p", Explicit).await;
        old.write(0, "old").await;
        assert_eq!(old.commit_offsets(&old.offset_request(5)).await, 0);
        let mut new = Transactional::new(node, "p", Implicit).await;
        assert_eq!((new.id, new.epoch), (old.id, old.epoch + 1));
        // InitProducerId has waited for the marker.
        let read = wire.ask(11, &fetch("t", 0, 0).with_isolation_level(1)).await;
        assert_eq!(read.responses[0].partitions[0].last_stable_offset, 2);
        assert_eq!(group_offset(wire, true).await, (0, -1));

        for (version, code) in [(1, InvalidProducerEpoch.code()), (2, ProducerFenced.code())] {
            assert_eq!(old.add(version, &[("t", 1)]).await, [code]);
            assert_eq!(old.add_group(version).await, code);
            assert_eq!(old.wire.ask(version, &old.end_request(true)).await.error_code, code);
            let resume = init_request("p").with_producer_id(old.id).with_producer_epoch(old.epoch);
            assert_eq!(old.wire.ask(version + 2, &resume).await.error_code, code);
        }
        for version in [0, 3, 5] {
            let response = old.wire.ask(version, &old.offset_request(6)).await;
            assert_eq!(response.topics[0].partitions[0].error_code, InvalidProducerEpoch.code());
        }
        for version in [3, 12] {
            assert_eq!(
                produce_code(wire, version, &old.produce_request(0, "zombie")).await,
                InvalidProducerEpoch.code()
            );
        }
        new.write(0, "new").await;
        new.end(true).await;
        assert_eq!(committed_values(wire, 0, 4).await, ["new"]);
    });
}

#[test]
fn a_producer_that_repeats_init_producer_id_does_not_fence_itself() {
    with_topic(async |node, wire| {
        let producer = Transactional::new(node, "p", Explicit).await;
        let bump = init_request("p").with_producer_id(producer.id).with_producer_epoch(0);
        for _ in 0..2 {
            let next = wire.ask(4, &bump).await;
            assert_eq!((next.error_code, next.producer_id, next.producer_epoch), (0, producer.id, 1));
        }
    });
}

/// As those of @platformatic/kafka do.
#[test]
fn a_producer_that_begins_with_id_0_and_epoch_0_is_a_new_one() {
    with_topic(async |node, wire| {
        let init = init_request("p").with_producer_id(ProducerId(0)).with_producer_epoch(0);
        for (epoch, value) in [(0, "first"), (1, "second"), (2, "third")] {
            let mut producer = Transactional::on(Wire::introduced(node).await, &init, Explicit).await;
            assert_eq!((producer.id.0 > 0, producer.epoch), (true, epoch));
            producer.write(0, value).await;
            if value == "third" {
                producer.end(true).await;
            }
        }
        assert_eq!(committed_values(wire, 0, 6).await, ["third"]);
    });
}

#[test]
fn a_producer_goes_on_after_its_transaction_has_timed_out() {
    for flow in FLOWS {
        with_topic(async |node, wire| {
            let init = init_request("p").with_transaction_timeout_ms(5_000);
            let mut producer = Transactional::on(Wire::introduced(node).await, &init, flow).await;
            producer.write(0, "slow").await;
            assert!(committed_values(wire, 0, 2).await.is_empty());
            assert_eq!(producer.try_end(true).await, ProducerFenced.code());
            if flow == Implicit {
                producer.end(false).await;
            } else {
                let resume =
                    init_request("p").with_producer_id(producer.id).with_producer_epoch(producer.epoch);
                producer = Transactional::on(producer.wire, &resume, flow).await;
            }
            producer.write(0, "fast").await;
            producer.end(true).await;
            assert_eq!(committed_values(wire, 0, 4).await, ["fast"]);
        });
    }
}

/// KAFKA-17754.
#[test]
fn a_late_request_on_an_abandoned_connection_does_not_touch_the_next_transaction() {
    with_topic(async |node, wire| {
        let mut producer = Transactional::new(node, "p", Explicit).await;
        let mut idle = Wire::introduced(node).await;
        producer.write(0, "first").await;
        let mut abandoned = std::mem::replace(&mut producer.wire, Wire::introduced(node).await);
        producer.end(true).await;
        producer.write(0, "half").await;
        assert_eq!(abandoned.try_ask(3, &producer.end_request(true)).await, None);
        assert_eq!(idle.try_ask(3, &producer.add_request(&[("t", 1)])).await, None);

        let mut abandoned = std::mem::replace(&mut producer.wire, Wire::introduced(node).await);
        assert_eq!(producer.commit_offsets(&producer.offset_request(9)).await, 0);
        let late = abandoned.ask(3, &producer.offset_request(8)).await;
        assert_eq!(late.topics[0].partitions[0].error_code, NotCoordinator.code());
        producer.end(false).await;
        assert_eq!(committed_values(wire, 0, 4).await, ["first"]);
    });
}

#[test]
fn a_node_that_was_cut_off_does_not_repeat_a_request_that_another_has_overtaken() {
    let mut nodes = steady_cluster(3, 39);
    nodes.iter_mut().for_each(|node| node.start());
    block_on(async {
        client(&nodes[0], 3).await;
        let mut one = Transactional::new(&nodes[0], "other", Explicit).await.wire;
        let mut two = Wire::introduced(&nodes[0]).await;
        // Without a majority, both requests are taken before either is decided.
        nodes[1..].iter().for_each(|node| node.hang(Duration::from_secs(1)));
        tokio::time::sleep(Duration::from_millis(100)).await;
        let init = init_request("p");
        let (first, second) = tokio::join!(one.ask(4, &init), two.ask(4, &init));
        let codes = [first.error_code, second.error_code];
        assert!(codes.contains(&NotCoordinator.code()), "{codes:?}");
        Transactional::new(&nodes[0], "p", Explicit).await;
    });
}

#[test]
fn invalid_requests_are_refused_and_open_nothing() {
    with_topic(async |node, wire| {
        for timeout_ms in [-1, 0, 900_001] {
            let request = init_request("p").with_transaction_timeout_ms(timeout_ms);
            assert_eq!(wire.ask(4, &request).await.error_code, InvalidTransactionTimeout.code());
        }
        for name in [String::new(), "x".repeat(1025)] {
            assert_eq!(wire.ask(4, &init_request(&name)).await.error_code, InvalidRequest.code());
            let find = FindCoordinatorRequest::default().with_key_type(1).with_key(text(&name));
            assert_eq!(wire.ask(3, &find).await.error_code, InvalidRequest.code());
        }
        let mut producer = Transactional::new(node, "p", Explicit).await;
        let skipped = OperationNotAttempted.code();
        let unknown = UnknownTopicOrPartition.code();
        assert_eq!(
            producer.add(3, &[("t", 0), ("t", 2), ("t", -1), ("none", 0)]).await,
            [skipped, unknown, unknown, unknown]
        );
        assert_eq!(wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["plain"]))).await.error_code, 0);
        let unadded = producer.produce_request(0, "a");
        assert_eq!(produce_code(wire, 10, &unadded).await, InvalidTxnState.code());
        assert_eq!(produce_code(wire, 11, &unadded).await, TransactionAbortable.code());
        assert_eq!(produce_code(wire, 9, &unadded.with_transactional_id(None)).await, InvalidTxnState.code());
        for (version, code) in [(3, InvalidTxnState), (4, TransactionAbortable)] {
            let response = producer.wire.ask(version, &producer.offset_request(1)).await;
            assert_eq!(response.topics[0].partitions[0].error_code, code.code());
        }
        let mut wordy = producer.offset_request(1);
        wordy.topics[0].partitions[0].committed_metadata = Some(text(&"x".repeat(4097)));
        assert_eq!(
            wire.ask(5, &wordy).await.topics[0].partitions[0].error_code,
            OffsetMetadataTooLarge.code()
        );
        let nameless = producer.offset_request(1).with_group_id(GroupId(text("")));
        assert_eq!(wire.ask(5, &nameless).await.topics[0].partitions[0].error_code, InvalidGroupId.code());

        producer.id.0 += 1;
        assert_eq!(producer.add(3, &[("t", 0)]).await, [InvalidProducerIdMapping.code()]);
        assert_eq!(producer.try_end(true).await, InvalidProducerIdMapping.code());
        assert_eq!(
            produce_code(wire, 12, &producer.produce_request(0, "a")).await,
            InvalidProducerIdMapping.code()
        );
        let describe = DescribeTransactionsRequest::default().with_transactional_ids(vec![producer.name]);
        assert_eq!(&*wire.ask(0, &describe).await.transaction_states[0].transaction_state, "Empty");
        assert_eq!(committed_values(wire, 0, 1).await, ["plain"]);
    });
}

#[test]
fn offsets_count_only_for_the_present_members_of_a_classic_group() {
    with_topic(async |node, wire| {
        let join = JoinGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_group_instance_id(Some(text("instance")))
            .with_session_timeout_ms(60_000)
            .with_rebalance_timeout_ms(10_000)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
        let joined = wire.ask(5, &join).await;
        assert_eq!(joined.error_code, 0);
        let member = &*joined.member_id;
        let generation = joined.generation_id;
        for flow in FLOWS {
            let mut producer = Transactional::new(node, "p", flow).await;
            for (member, instance, generation, code) in [
                // Before SyncGroup: producers do not survive REBALANCE_IN_PROGRESS.
                (member, Some("instance"), generation, 0),
                (member, None, generation + 1, IllegalGeneration.code()),
                (member, None, -1, IllegalGeneration.code()),
                ("other", None, generation, UnknownMemberId.code()),
                ("other", Some("instance"), generation, FencedInstanceId.code()),
                // Producers from before KIP-447 name no member.
                ("", None, -1, 0),
            ] {
                let request = producer
                    .offset_request(7)
                    .with_member_id(text(member))
                    .with_generation_id_or_member_epoch(generation);
                let request = request.with_group_instance_id(instance.map(text));
                assert_eq!(
                    producer.commit_offsets(&request).await,
                    code,
                    "{member} {instance:?} {generation}"
                );
            }
            producer.end(true).await;
            assert_eq!(group_offset(wire, true).await, (0, 7));
        }
    });
}

#[test]
fn a_stale_member_epoch_has_the_code_that_producers_know() {
    with_topic(async |node, wire| {
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_member_id(text("m"))
            .with_rebalance_timeout_ms(10_000)
            .with_subscribed_topic_names(Some(vec![topic_name("t")]))
            .with_topic_partitions(Some(vec![]));
        let epoch = wire.ask(1, &join).await.member_epoch;
        for flow in FLOWS {
            let mut producer = Transactional::new(node, "p", flow).await;
            for (member, epoch, code) in [
                ("m", epoch, 0),
                ("m", epoch - 1, IllegalGeneration.code()),
                ("n", epoch, UnknownMemberId.code()),
            ] {
                let request = producer
                    .offset_request(7)
                    .with_member_id(text(member))
                    .with_generation_id_or_member_epoch(epoch);
                assert_eq!(producer.commit_offsets(&request).await, code, "{member} {epoch}");
            }
            producer.end(true).await;
            assert_eq!(group_offset(wire, true).await, (0, 7));
        }
    });
}

#[test]
fn transactions_are_refused_until_the_cluster_is_upgraded() {
    let features = async |wire: &mut Wire| {
        let hello = ApiVersionsRequest::default().with_client_software_name(text("x"));
        let told = wire.ask(3, &hello.with_client_software_version(text("1"))).await;
        (
            told.finalized_features.iter().any(|it| &*it.name == "transaction.version"),
            told.finalized_features_epoch,
        )
    };
    let mut nodes = cluster(1, 7);
    let node = &mut nodes[0];
    node.metadata_version_max = MetadataVersion::V5;
    node.start();
    block_on(async {
        let mut wire = Wire::introduced(node).await;
        let refused = TransactionalIdAuthorizationFailed.code();
        assert_eq!(features(&mut wire).await, (false, 0));
        let find = FindCoordinatorRequest::default()
            .with_key_type(1)
            .with_coordinator_keys(vec![text("p"), text("q")]);
        let found = wire.ask(4, &find).await.coordinators;
        assert_eq!(found.iter().map(|it| it.error_code).collect::<Vec<_>>(), [refused; 2]);
        assert_eq!(wire.ask(4, &init_request("p")).await.error_code, refused);
        let end = EndTxnRequest::default().with_transactional_id(TransactionalId(text("p")));
        assert_eq!(wire.ask(5, &end).await.error_code, refused);
        assert_eq!(wire.ask(2, &ListTransactionsRequest::default()).await.error_code, 0);
    });
    node.stop();
    node.metadata_version_max = MetadataVersion::LATEST;
    node.config.upgrade_automatic = true;
    node.start();
    block_on(async {
        let mut wire = Wire::introduced(node).await;
        let mut tries = 0..600;
        while !matches!(features(&mut wire).await, (true, 1..)) {
            assert!(tries.next().is_some(), "the cluster was not upgraded");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Transactional::new(node, "p", Implicit).await.end(true).await;
    });
}

#[test]
fn transactions_follow_each_other_at_any_node_and_outlive_it() {
    let mut nodes = steady_cluster(3, 38);
    nodes.iter_mut().for_each(|node| node.start());
    let (leader, mut wire, mut producers) = block_on(async {
        for node in &nodes {
            client(node, 3).await;
        }
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        let leader = wire.ask(12, &metadata_of("t")).await.topics[0].partitions[0].leader_id.0 as usize - 1;
        let mut wire = Wire::introduced(&nodes[leader]).await;
        let mut producers = Vec::new();
        for flow in FLOWS {
            let mut producer = Transactional::new(&nodes[(leader + 1) % 3], &format!("{flow:?}"), flow).await;
            // None of these requests is told to back off.
            for round in 0..20 {
                producer.write_at(Some(&mut wire), 0, &round.to_string()).await;
                producer.end(round % 10 == 0).await;
            }
            producer.write_at(Some(&mut wire), 0, "last").await;
            producers.push(producer);
        }
        // Each node lists its share.
        let mut listed = 0;
        for node in &nodes {
            listed += Wire::introduced(node)
                .await
                .ask(0, &ListTransactionsRequest::default())
                .await
                .transaction_states
                .len();
        }
        assert_eq!(listed, 2);
        (leader, wire, producers)
    });
    nodes[(leader + 1) % 3].kill();
    block_on(async {
        for producer in &mut producers {
            let version = if producer.flow == Explicit { 3 } else { 5 };
            let mut tries = 0..20;
            loop {
                let mut other = Wire::introduced(&nodes[(leader + 2) % 3]).await;
                match other.try_ask(version, &producer.end_request(true)).await.map(|ended| ended.error_code)
                {
                    Some(0) => break,
                    code => {
                        assert!(code.is_none_or(|code| code == CoordinatorNotAvailable.code()), "{code:?}")
                    }
                }
                assert!(tries.next().is_some(), "the transaction cannot be ended");
            }
        }
        assert_eq!(committed_values(&mut wire, 0, 84).await, ["0", "10", "last", "0", "10", "last"]);
    });
}

/// As kafkajs does, which does not repeat an EndTxn whose connection is closed.
#[test]
fn a_producer_follows_its_coordinator_onto_a_connection_that_it_already_has() {
    let mut nodes = steady_cluster(3, 62);
    nodes.iter_mut().for_each(|node| node.start());
    let find = FindCoordinatorRequest::default().with_key_type(1).with_key(text("p"));
    let coordinator = async |wire: &mut Wire| wire.ask(3, &find).await.node_id.0 as usize - 1;
    let (first, mut wires, mut producer) = block_on(async {
        let mut first = 0;
        let mut wires = Vec::new();
        for node in &nodes {
            client(node, 3).await;
            let mut three =
                [Wire::introduced(node).await, Wire::introduced(node).await, Wire::introduced(node).await];
            for wire in &mut three[..2] {
                first = coordinator(wire).await;
            }
            wires.push(three);
        }
        let mut producer = Transactional::new(&nodes[first], "p", Explicit).await;
        assert_eq!(producer.add_group(3).await, 0);
        (first, wires, producer)
    });
    nodes[first].stop();
    block_on(async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        let next = coordinator(&mut wires[(first + 1) % 3][0]).await;
        let [used, mut overtaken, mut unused] = wires.remove(next);
        assert_eq!(unused.try_ask(3, &producer.end_request(true)).await, None);
        producer.wire = used;
        producer.end(true).await;
        assert_eq!(producer.add_group(3).await, 0);
        assert_eq!(overtaken.try_ask(3, &producer.end_request(true)).await, None);
    });
}

#[test]
fn a_restart_does_not_begin_a_time_out_again() {
    let mut nodes = cluster(1, 63);
    let node = &mut nodes[0];
    node.start();
    block_on(async {
        let init = init_request("p").with_transaction_timeout_ms(30_000);
        assert_eq!(
            Transactional::on(Wire::introduced(node).await, &init, Explicit).await.add_group(3).await,
            0
        );
        tokio::time::sleep(Duration::from_secs(20)).await;
    });
    node.stop();
    node.start();
    block_on(async {
        let mut wire = Wire::introduced(node).await;
        for state in ["Ongoing", "CompleteAbort"] {
            tokio::time::sleep(Duration::from_secs(7)).await;
            assert_eq!(
                &*wire.ask(0, &ListTransactionsRequest::default()).await.transaction_states[0]
                    .transaction_state,
                state
            );
        }
    });
}

#[test]
fn ids_beyond_the_configured_memory_are_reported_and_leave_other_applications_alone() {
    let mut nodes = cluster(1, 64);
    let node = &mut nodes[0];
    node.config.transaction_max_bytes = 1 << 20;
    node.start();
    block_on(async {
        let mut payments = Transactional::new(node, "payments", Implicit).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        for number in 0..700 {
            assert_eq!(
                payments.wire.ask(4, &init_request(&format!("job-{number:01000}"))).await.error_code,
                0
            );
        }
        payments.end(true).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let mut operations = v1::operations_client::OperationsClient::new(channel(&node.grpc()));
        let described = operations
            .describe_nodes(v1::DescribeNodesRequest { figures: true, shortfalls: false })
            .await
            .unwrap();
        let report = described.into_inner().nodes.remove(0).report.unwrap();
        let dropped = report.figures["strandline_transactions_dropped_ids_total"].value;
        let expected = format!("{dropped} unused transactional ids were dropped");
        assert!(
            report.problems.iter().any(|problem| problem.starts_with(&expected)),
            "{:?}",
            report.problems
        );
    });
}
