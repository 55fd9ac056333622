//! One request for each key that the Kafka listener serves. The judge of roles in `ops/cli/tests` sends them too.
//!
//! The requests name the topic `t`, the group `a-group` and the transactional id `a-transaction`. They create and
//! delete the topic `new`.

use super::{Wire, batch};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::*;
use strandline_kafka::acl::{ALLOW, ANY, LITERAL, READ, TOPIC, rule};
use strandline_kafka::requests::{fetch, metadata_of, produce, text, topic_name};

/// Asks for something with the request of this key. Returns the error codes in the response, and how much it
/// lists.
pub async fn try_request(wire: &mut Wire, key: ApiKey) -> (Vec<i16>, usize) {
    use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
    use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
    use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
    use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
    use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
    use kafka_protocol::messages::describe_producers_request::TopicRequest as ProducersOf;
    use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
    use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource as Incremental;
    use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
    use kafka_protocol::messages::offset_commit_request::{
        OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    };
    use kafka_protocol::messages::offset_for_leader_epoch_request::{
        OffsetForLeaderPartition, OffsetForLeaderTopic,
    };
    let group = || GroupId(text("a-group"));
    let id = || TransactionalId(text("a-transaction"));
    let one = |code: i16| (vec![code], 1);
    match key {
        ApiKey::Produce => {
            let response = wire.ask(9, &produce("t", 0, -1, batch(&["x"]))).await;
            one(response.responses[0].partition_responses[0].error_code)
        }
        ApiKey::Fetch => one(wire.ask(11, &fetch("t", 0, 0)).await.responses[0].partitions[0].error_code),
        ApiKey::ListOffsets => {
            let place = ListOffsetsPartition::default().with_timestamp(-1);
            let of = ListOffsetsTopic::default().with_name(topic_name("t")).with_partitions(vec![place]);
            let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![of]);
            one(wire.ask(6, &request).await.topics[0].partitions[0].error_code)
        }
        ApiKey::Metadata => one(wire.ask(12, &metadata_of("t")).await.topics[0].error_code),
        ApiKey::OffsetCommit => {
            let place = OffsetCommitRequestPartition::default().with_committed_offset(0);
            let of =
                OffsetCommitRequestTopic::default().with_name(topic_name("t")).with_partitions(vec![place]);
            let request = OffsetCommitRequest::default().with_group_id(group()).with_topics(vec![of]);
            one(wire.ask(8, &request.with_generation_id_or_member_epoch(-1)).await.topics[0].partitions[0]
                .error_code)
        }
        ApiKey::OffsetFetch => {
            let request = OffsetFetchRequest::default().with_group_id(group()).with_topics(None);
            one(wire.ask(7, &request).await.error_code)
        }
        ApiKey::FindCoordinator => {
            one(wire.ask(3, &FindCoordinatorRequest::default().with_key(text("a-group"))).await.error_code)
        }
        ApiKey::JoinGroup => {
            one(wire.ask(5, &JoinGroupRequest::default().with_group_id(group())).await.error_code)
        }
        ApiKey::Heartbeat => {
            one(wire.ask(4, &HeartbeatRequest::default().with_group_id(group())).await.error_code)
        }
        ApiKey::LeaveGroup => {
            one(wire.ask(2, &LeaveGroupRequest::default().with_group_id(group())).await.error_code)
        }
        ApiKey::SyncGroup => {
            one(wire.ask(4, &SyncGroupRequest::default().with_group_id(group())).await.error_code)
        }
        ApiKey::DescribeGroups => {
            let request = DescribeGroupsRequest::default().with_groups(vec![group()]);
            one(wire.ask(5, &request).await.groups[0].error_code)
        }
        ApiKey::ListGroups => {
            let response = wire.ask(4, &ListGroupsRequest::default()).await;
            (vec![response.error_code], response.groups.len())
        }
        ApiKey::CreateTopics => one(wire.create_topic("new", 1, &[]).await),
        ApiKey::DeleteTopics => {
            let request = DeleteTopicsRequest::default().with_topic_names(vec![topic_name("new")]);
            one(wire.ask(5, &request.with_timeout_ms(5000)).await.responses[0].error_code)
        }
        ApiKey::DeleteRecords => {
            let place = DeleteRecordsPartition::default().with_offset(0);
            let of = DeleteRecordsTopic::default().with_name(topic_name("t")).with_partitions(vec![place]);
            let request = DeleteRecordsRequest::default().with_topics(vec![of]);
            one(wire.ask(2, &request).await.topics[0].partitions[0].error_code)
        }
        ApiKey::InitProducerId => {
            let request = InitProducerIdRequest::default().with_transactional_id(None);
            one(wire
                .ask(4, &request.with_producer_id(ProducerId(-1)).with_producer_epoch(-1))
                .await
                .error_code)
        }
        ApiKey::OffsetForLeaderEpoch => {
            let of = OffsetForLeaderTopic::default().with_topic(topic_name("t"));
            let of = of.with_partitions(vec![OffsetForLeaderPartition::default()]);
            let request =
                OffsetForLeaderEpochRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![of]);
            one(wire.ask(4, &request).await.topics[0].partitions[0].error_code)
        }
        ApiKey::DescribeAcls => {
            let request =
                DescribeAclsRequest::default().with_resource_type_filter(ANY).with_pattern_type_filter(ANY);
            one(wire.ask(3, &request.with_operation(ANY).with_permission_type(ANY)).await.error_code)
        }
        ApiKey::CreateAcls => {
            let rules = vec![rule("zoe", TOPIC, LITERAL, "z", READ, ALLOW)];
            one(wire.ask(3, &CreateAclsRequest::default().with_creations(rules)).await.results[0].error_code)
        }
        ApiKey::DeleteAcls => {
            let filter =
                DeleteAclsFilter::default().with_resource_type_filter(TOPIC).with_pattern_type_filter(ANY);
            let filter = filter
                .with_operation(ANY)
                .with_permission_type(ANY)
                .with_resource_name_filter(Some(text("z")));
            let request = DeleteAclsRequest::default().with_filters(vec![filter]);
            one(wire.ask(3, &request).await.filter_results[0].error_code)
        }
        ApiKey::DescribeConfigs => {
            let of = |kind, name| {
                DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(name))
            };
            let request = DescribeConfigsRequest::default().with_resources(vec![
                of(2, "t"),
                of(4, "1"),
                of(32, "a-group"),
            ]);
            (wire.ask(4, &request).await.results.iter().map(|result| result.error_code).collect(), 1)
        }
        ApiKey::AlterConfigs => {
            let of = AlterConfigsResource::default().with_resource_type(2).with_resource_name(text("t"));
            let request = AlterConfigsRequest::default().with_resources(vec![of]);
            one(wire.ask(2, &request).await.responses[0].error_code)
        }
        ApiKey::IncrementalAlterConfigs => {
            let of =
                |kind, name| Incremental::default().with_resource_type(kind).with_resource_name(text(name));
            let request = IncrementalAlterConfigsRequest::default().with_resources(vec![
                of(2, "t"),
                of(4, "1"),
                of(32, "a-group"),
            ]);
            (wire.ask(1, &request).await.responses.iter().map(|result| result.error_code).collect(), 1)
        }
        ApiKey::DescribeLogDirs => {
            one(wire.ask(4, &DescribeLogDirsRequest::default().with_topics(None)).await.error_code)
        }
        ApiKey::CreatePartitions => {
            let of = CreatePartitionsTopic::default()
                .with_name(topic_name("t"))
                .with_count(2)
                .with_assignments(None);
            let request = CreatePartitionsRequest::default().with_topics(vec![of]).with_timeout_ms(5000);
            one(wire.ask(3, &request).await.results[0].error_code)
        }
        ApiKey::DeleteGroups => {
            let request = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
            one(wire.ask(2, &request).await.results[0].error_code)
        }
        ApiKey::ElectLeaders => {
            let request = ElectLeadersRequest::default().with_topic_partitions(None).with_timeout_ms(5000);
            one(wire.ask(2, &request).await.error_code)
        }
        ApiKey::AlterPartitionReassignments => {
            one(wire.ask(0, &AlterPartitionReassignmentsRequest::default()).await.error_code)
        }
        ApiKey::ListPartitionReassignments => {
            one(wire.ask(0, &ListPartitionReassignmentsRequest::default().with_topics(None)).await.error_code)
        }
        ApiKey::OffsetDelete => {
            one(wire.ask(0, &OffsetDeleteRequest::default().with_group_id(group())).await.error_code)
        }
        ApiKey::DescribeClientQuotas => {
            one(wire.ask(1, &DescribeClientQuotasRequest::default()).await.error_code)
        }
        ApiKey::AlterClientQuotas => {
            let of = EntityData::default().with_entity_type(text("user")).with_entity_name(Some(text("z")));
            let op = OpData::default().with_key(text("producer_byte_rate")).with_value(1e9);
            let entry = EntryData::default().with_entity(vec![of]).with_ops(vec![op]);
            let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
            one(wire.ask(1, &request).await.entries[0].error_code)
        }
        ApiKey::DescribeUserScramCredentials => one(wire
            .ask(0, &DescribeUserScramCredentialsRequest::default().with_users(None))
            .await
            .error_code),
        ApiKey::AlterUserScramCredentials => {
            let deletion = ScramCredentialDeletion::default().with_name(text("zoe")).with_mechanism(1);
            let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
            one(wire.ask(0, &request).await.results[0].error_code)
        }
        ApiKey::DescribeQuorum => {
            use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
            let of = TopicData::default().with_topic_name(topic_name("__cluster_metadata"));
            let of = of.with_partitions(vec![PartitionData::default()]);
            one(wire.ask(1, &DescribeQuorumRequest::default().with_topics(vec![of])).await.error_code)
        }
        ApiKey::UpdateFeatures => one(wire.ask(1, &UpdateFeaturesRequest::default()).await.error_code),
        ApiKey::DescribeCluster => {
            let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
            let response = wire.ask(0, &request).await;
            (vec![response.error_code], response.cluster_authorized_operations as usize)
        }
        ApiKey::DescribeProducers => {
            let of = ProducersOf::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
            let request = DescribeProducersRequest::default().with_topics(vec![of]);
            one(wire.ask(0, &request).await.topics[0].partitions[0].error_code)
        }
        ApiKey::UnregisterBroker => one(wire
            .ask(0, &UnregisterBrokerRequest::default().with_broker_id(BrokerId(99)))
            .await
            .error_code),
        ApiKey::AddPartitionsToTxn => {
            let of =
                add_partitions_to_txn_request::AddPartitionsToTxnTopic::default().with_name(topic_name("t"));
            let request = AddPartitionsToTxnRequest::default().with_v3_and_below_transactional_id(id());
            let response =
                wire.ask(3, &request.with_v3_and_below_topics(vec![of.with_partitions(vec![0])])).await;
            one(response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code)
        }
        ApiKey::AddOffsetsToTxn => {
            let request =
                AddOffsetsToTxnRequest::default().with_transactional_id(id()).with_group_id(group());
            one(wire.ask(3, &request).await.error_code)
        }
        ApiKey::EndTxn => {
            one(wire.ask(5, &EndTxnRequest::default().with_transactional_id(id())).await.error_code)
        }
        ApiKey::WriteTxnMarkers => {
            use kafka_protocol::messages::write_txn_markers_request::{
                WritableTxnMarker, WritableTxnMarkerTopic,
            };
            let of = WritableTxnMarkerTopic::default().with_name(topic_name("t"));
            let abort = WritableTxnMarker::default().with_producer_id(ProducerId(7));
            let abort = abort.with_topics(vec![of.with_partition_indexes(vec![0])]);
            let response = wire.ask(1, &WriteTxnMarkersRequest::default().with_markers(vec![abort])).await;
            one(response.markers[0].topics[0].partitions[0].error_code)
        }
        ApiKey::TxnOffsetCommit => {
            let of =
                txn_offset_commit_request::TxnOffsetCommitRequestTopic::default().with_name(topic_name("t"));
            let request =
                TxnOffsetCommitRequest::default().with_transactional_id(id()).with_group_id(group());
            let request = request.with_topics(vec![of.with_partitions(vec![Default::default()])]);
            one(wire.ask(5, &request).await.topics[0].partitions[0].error_code)
        }
        ApiKey::DescribeTransactions => {
            let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id()]);
            one(wire.ask(0, &request).await.transaction_states[0].error_code)
        }
        ApiKey::ListTransactions => {
            let response = wire.ask(1, &ListTransactionsRequest::default()).await;
            (vec![response.error_code], response.transaction_states.len())
        }
        ApiKey::ConsumerGroupHeartbeat => {
            let request =
                ConsumerGroupHeartbeatRequest::default().with_group_id(group()).with_member_id(text("m"));
            one(wire.ask(1, &request.with_member_epoch(7)).await.error_code)
        }
        ApiKey::ConsumerGroupDescribe => {
            let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group()]);
            one(wire.ask(1, &request).await.groups[0].error_code)
        }
        ApiKey::ListConfigResources => {
            one(wire.ask(1, &ListConfigResourcesRequest::default()).await.error_code)
        }
        ApiKey::DescribeTopicPartitions => {
            let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(10);
            let request = request.with_topics(vec![TopicRequest::default().with_name(topic_name("t"))]);
            one(wire.ask(0, &request.with_cursor(None)).await.topics[0].error_code)
        }
        ApiKey::ShareGroupHeartbeat => {
            one(wire.ask(1, &ShareGroupHeartbeatRequest::default().with_group_id(group())).await.error_code)
        }
        ApiKey::ShareGroupDescribe => {
            let request = ShareGroupDescribeRequest::default().with_group_ids(vec![group()]);
            one(wire.ask(1, &request).await.groups[0].error_code)
        }
        ApiKey::ShareFetch => {
            let request = ShareFetchRequest::default().with_group_id(Some(group()));
            one(wire.ask(1, &request.with_member_id(Some(text("m")))).await.error_code)
        }
        ApiKey::ShareAcknowledge => {
            let request = ShareAcknowledgeRequest::default().with_group_id(Some(group()));
            one(wire.ask(1, &request.with_member_id(Some(text("m")))).await.error_code)
        }
        ApiKey::DescribeShareGroupOffsets => {
            let of = describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup::default();
            let request =
                DescribeShareGroupOffsetsRequest::default().with_groups(vec![of.with_group_id(group())]);
            one(wire.ask(0, &request).await.groups[0].error_code)
        }
        ApiKey::AlterShareGroupOffsets => {
            let request = AlterShareGroupOffsetsRequest::default().with_group_id(group());
            one(wire.ask(0, &request).await.error_code)
        }
        ApiKey::DeleteShareGroupOffsets => {
            let request = DeleteShareGroupOffsetsRequest::default().with_group_id(group());
            one(wire.ask(0, &request).await.error_code)
        }
        other => panic!("{other:?} is served, and this test does not try it"),
    }
}
