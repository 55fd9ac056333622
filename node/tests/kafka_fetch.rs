//! Conversations with the Kafka listener about Fetch.

use crate::common::on_one_node;
use crate::common::wire::{Wire, batch, built};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::*;
use strandline_kafka::requests::{fetch, metadata_of, produce, topic_name};
use strandline_record::{BatchBuilder, BatchHeader, Compression, DecodeLimits, decode_batch};
use tokio::time::Instant;

#[test]
fn a_fetch_returns_whole_batches_and_the_first_one_whatever_its_size() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 2, &[]).await;
        let sent = batch(&["a", "b", "c"]);
        wire.produce_until_taken(9, &produce("t", 0, -1, sent.clone())).await;
        // From the middle of the batch, with room for a single byte.
        let mut request = fetch("t", 0, 2);
        request.max_bytes = 1;
        request.topics[0].partitions[0].partition_max_bytes = 1;
        let fetched = wire.ask(12, &request).await;
        let records = fetched.responses[0].partitions[0].records.clone().unwrap();
        assert_eq!(records.len(), sent.len());
        assert_eq!(BatchHeader::parse(&records).unwrap().base_offset().get(), 0);
        // No records yet: the response contains an empty set, never null.
        wire.produce_until_taken(9, &produce("t", 1, -1, sent)).await;
        for version in [4, 11, 12, 16] {
            let mut request = fetch("t", 1, 3);
            if version >= 13 {
                request.topics[0].topic_id = wire.ask(12, &metadata_of("t")).await.topics[0].topic_id;
                request.topics[0].topic = topic_name("");
            }
            let fetched = wire.ask(version, &request).await;
            assert_eq!(fetched.responses[0].partitions[0].records, Some(Bytes::new()), "version {version}");
        }
        let beyond = wire.ask(11, &fetch("t", 1, 99)).await;
        assert_eq!(beyond.responses[0].partitions[0].error_code, OffsetOutOfRange.code());
        // Followers may not fetch here (CVE-2018-1288).
        let follower = fetch("t", 0, 0).with_replica_id(BrokerId(1));
        let refused = wire.ask(11, &follower).await;
        assert_eq!(refused.responses[0].partitions[0].error_code, ClusterAuthorizationFailed.code());
        assert_eq!(refused.responses[0].partitions[0].records, Some(Bytes::new()));
    });
}

/// Batches without records are left where all records of a batch were duplicates, and by compaction.
#[test]
fn a_fetch_skips_batches_without_records_and_waits_before_it_reports_that_no_others_follow() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[("dedup.key", "key")]).await;
        let init = wire.ask(4, &InitProducerIdRequest::default().with_transactional_id(None)).await;
        let send = |sequence, values: &[&str]| {
            produce("t", 0, -1, built(Compression::None, Some((init.producer_id.0, 0, sequence)), values))
        };
        assert_eq!(wire.produce_until_taken(9, &send(0, &["a"])).await.error_code, 0);
        // The same key again, in two batches.
        wire.ask(9, &send(1, &["b", "c"])).await;
        wire.ask(9, &send(3, &["d"])).await;
        let read = async |wire: &mut Wire, offset, max_wait_ms| {
            let began = Instant::now();
            let fetched = wire.ask(11, &fetch("t", 0, offset).with_max_wait_ms(max_wait_ms)).await;
            let partition = fetched.responses[0].partitions[0].clone();
            assert_eq!((partition.error_code, partition.high_watermark), (0, 4));
            let header = BatchHeader::parse(&partition.records.unwrap()).unwrap();
            (header, began.elapsed().as_millis() as i32)
        };
        let (header, _) = read(&mut wire, 0, 20_000).await;
        assert_eq!((header.base_offset().get(), header.count()), (0, 1));
        for offset in 1..4 {
            let (header, waited_ms) = read(&mut wire, offset, 200).await;
            assert!(
                waited_ms >= 200,
                "a client that does not move on must not ask again at once: {waited_ms} ms"
            );
            // Clients that wait for the log end reach it.
            assert_eq!(header.next_offset().get(), 4);
            assert!(header.is_control() && header.count() == 0);
        }
        // With `read_committed`, a control batch must have a marker: that of a commit, which hides nothing.
        let fetched = wire.ask(11, &fetch("t", 0, 1).with_isolation_level(1)).await;
        let records = fetched.responses[0].partitions[0].records.clone().unwrap();
        assert!(BatchHeader::parse(&records).unwrap().is_control());
        let decoded = decode_batch(records, DecodeLimits { max_decompressed_bytes: 1 << 20 }).unwrap();
        let markers: Vec<_> =
            decoded.records().unwrap().into_iter().map(|r| (r.offset.get(), r.key)).collect();
        assert_eq!(markers, [(3, Some(Bytes::from_static(&[0, 0, 0, 1])))]);
        // kafka-go would go back to offset 1 after an empty batch, and deliver a marker as a record.
        for isolation in [0, 1] {
            let fetched = wire.ask(10, &fetch("t", 0, 1).with_isolation_level(isolation)).await;
            let partition = &fetched.responses[0].partitions[0];
            assert_eq!((partition.error_code, partition.records.as_deref()), (0, Some(&[][..])));
        }
        let mut without_key = BatchBuilder::new(Compression::None);
        without_key.append(1, None, Some(b"e"), &[]);
        assert_eq!(wire.ask(9, &produce("t", 0, -1, without_key.build())).await.responses.len(), 1);
        let fetched = wire.ask(11, &fetch("t", 0, 1).with_max_wait_ms(20_000)).await;
        let records = fetched.responses[0].partitions[0].records.clone().unwrap();
        let header = BatchHeader::parse(&records).unwrap();
        assert_eq!((header.base_offset().get(), header.size_in_bytes()), (4, records.len()));
    });
}

#[test]
fn a_fetch_session_returns_only_changes_and_has_its_own_errors() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 2, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a"]))).await;
        wire.produce_until_taken(9, &produce("t", 1, -1, batch(&["b"]))).await;
        let mut first = fetch("t", 0, 1).with_session_epoch(0);
        let more = fetch("t", 1, 1).topics.remove(0).partitions.remove(0);
        first.topics[0].partitions.push(more);
        let full = wire.ask(12, &first).await;
        assert_eq!((full.error_code, full.responses[0].partitions.len()), (0, 2));
        let session = full.session_id;
        assert!(session > 0);

        let next = |epoch| {
            let request = FetchRequest::default().with_max_bytes(1 << 20).with_max_wait_ms(0);
            request.with_session_id(session).with_session_epoch(epoch)
        };
        let quiet = wire.ask(12, &next(1)).await;
        assert_eq!((quiet.session_id, quiet.responses.len()), (session, 0));
        wire.produce_until_taken(9, &produce("t", 1, -1, batch(&["c"]))).await;
        let news = wire.ask(12, &next(2)).await;
        assert_eq!((news.responses.len(), news.responses[0].partitions[0].partition_index), (1, 1));
        // Partition 1 was forgotten explicitly, so it no longer occurs.
        let forget = ForgottenTopic::default().with_topic(topic_name("t")).with_partitions(vec![1]);
        let forgotten = wire.ask(12, &next(3).with_forgotten_topics_data(vec![forget])).await;
        assert_eq!(forgotten.responses.len(), 0);

        let wrong = wire.ask(12, &next(3)).await;
        assert_eq!(wrong.error_code, InvalidFetchSessionEpoch.code());
        let unknown = wire.ask(12, &next(4).with_session_id(session ^ 1)).await;
        assert_eq!(unknown.error_code, FetchSessionIdNotFound.code());
    });
}

#[test]
fn a_waiting_fetch_returns_when_records_arrive_and_later_requests_follow_it() {
    on_one_node(async |node| {
        let (mut wire, mut other) = (Wire::introduced(node).await, Wire::introduced(node).await);
        wire.create_topic("t", 1, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a"]))).await;
        let poll = fetch("t", 0, 1).with_max_wait_ms(25_000);
        let first = wire.send(11, &poll).await;
        let second = wire.send(1, &MetadataRequest::default().with_topics(None)).await;
        other.produce_until_taken(9, &produce("t", 0, -1, batch(&["b"]))).await;
        let (correlation, fetched) = wire.receive::<FetchRequest>(11).await;
        assert_eq!(correlation, first);
        assert!(!fetched.responses[0].partitions[0].records.clone().unwrap().is_empty());
        assert_eq!(wire.receive::<MetadataRequest>(1).await.0, second);
        // Sends several produce requests without waiting. One of them has acks=0 and gets no response.
        let sent: Vec<i32> = [
            wire.send(9, &produce("t", 0, -1, batch(&["c"]))).await,
            wire.send(9, &produce("t", 0, 0, batch(&["d"]))).await,
            wire.send(9, &produce("t", 0, 1, batch(&["e"]))).await,
        ]
        .into();
        let (correlation, answer) = wire.receive::<ProduceRequest>(9).await;
        assert_eq!((correlation, answer.responses[0].partition_responses[0].base_offset), (sent[0], 2));
        let (correlation, answer) = wire.receive::<ProduceRequest>(9).await;
        assert_eq!((correlation, answer.responses[0].partition_responses[0].base_offset), (sent[2], 4));
    });
}
