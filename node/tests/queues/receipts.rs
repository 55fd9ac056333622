//! Acknowledgements that are late, repeated or wrong.

use super::*;
use strandline_client::Compression;
use strandline_client::queue::Receipt;

#[test]
fn the_text_of_a_receipt_works_in_another_client_and_only_for_its_queue() {
    let fixture = QueueFixture::new(1, 1, &[], &[]);
    block_on(async {
        fixture.send([record("a")]).await;
        let text = fixture.receive(1, Duration::ZERO).await[0].receipt.to_string();
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            for wrong in [text[..at].to_owned(), [&text[..at], other, &text[at + 1..]].concat()] {
                refused(wrong.parse::<Receipt>(), Reason::InvalidReceipt, "malformed");
            }
        }
        let other = builder(&fixture.nodes).build().unwrap();
        let accept = async |topic: &str, group: &str| {
            other.acknowledge(topic, group, vec![(text.parse().unwrap(), Outcome::Accept)]).await.remove(0)
        };
        refused(accept("t", "h").await, Reason::InvalidReceipt, "group h");
        refused(accept("u", "g").await, Reason::InvalidReceipt, "topic u");
        accept("t", "g").await.unwrap();
        assert_eq!(fixture.describe().await.start_offset, 1);

        fixture.client.admin().delete_topic("t").await.unwrap();
        fixture.create("t", 1, &[]).await;
        fixture.send([record("b")]).await;
        refused(accept("t", "g").await, Reason::StaleReceipt, "deleted topic");
        assert_eq!(values(&fixture.drain().await), ["b"]);
    });
}

#[test]
fn a_late_accept_or_renewal_counts_unless_another_worker_holds_the_record() {
    let fixture = QueueFixture::new(1, 1, &[], &[SHORT_LOCKS]);
    block_on(async {
        fixture.send(["taken", "accepted", "renewed"].map(record)).await;
        let late = fixture.receive(3, SECOND).await;
        sleep(1500 * MS).await;
        let taken = fixture.one().await;
        assert_eq!((value(&taken.record), taken.deliveries), ("taken", 2));
        let receipts = late.iter().map(|locked| locked.receipt.clone());
        let outcomes = receipts.zip([Outcome::Accept, Outcome::Accept, Outcome::Renew]).collect();
        let mut results = fixture.client.acknowledge("t", "g", outcomes).await;
        assert!(!refused(results.remove(0), Reason::StaleReceipt, "another worker").is_retriable());
        results.into_iter().for_each(Result::unwrap);
        for outcome in [Outcome::Release, Outcome::Renew, Outcome::Return, Outcome::Reject("no".into())] {
            refused(fixture.acknowledge(&late[0], outcome).await, Reason::StaleReceipt, "another worker");
        }
        assert_eq!(fixture.receive(3, 500 * MS).await, []);
        fixture.acknowledge(&taken, Outcome::Accept).await.unwrap();
        fixture.acknowledge_all(&late, Outcome::Accept).await;
        assert_eq!((fixture.drain().await, fixture.describe().await.start_offset), (vec![], 3));
    });
}

#[test]
fn a_repeated_outcome_changes_nothing() {
    let fixture = QueueFixture::new(1, 1, &[], &[]);
    block_on(async {
        fixture.send([record("a")]).await;
        let first = fixture.one().await;
        for _ in 0..6 {
            fixture.acknowledge(&first, Outcome::Release).await.unwrap();
        }
        refused(fixture.acknowledge(&first, Outcome::Renew).await, Reason::StaleReceipt, "lock has ended");
        let second = fixture.one().await;
        assert_eq!(second.deliveries, 2);
        fixture.acknowledge_all(&[second.clone(), second.clone()], Outcome::Accept).await;
        fixture.acknowledge(&second, Outcome::Accept).await.unwrap();
        refused(fixture.acknowledge(&second, Outcome::Renew).await, Reason::StaleReceipt, "finished");
        assert_eq!(fixture.drain().await, []);
    });
}

#[test]
fn a_receiver_chooses_the_duration_of_its_locks() {
    let fixture = QueueFixture::new(1, 1, &[], &[]);
    block_on(async {
        fixture.send([record("a")]).await;
        let receive = |lock| fixture.client.receive("t", "g", ReceiveOptions::default().lock(lock));
        for lock in [Duration::ZERO, 999 * MS, Duration::MAX] {
            refused(receive(lock).await, Reason::InvalidRequest, "lock");
        }
        let locked = receive(2 * SECOND).await.unwrap().remove(0);
        assert_eq!(locked.lock, 2 * SECOND);
        sleep(SECOND).await;
        let renewed = Instant::now();
        fixture.acknowledge(&locked, Outcome::Renew).await.unwrap();
        assert_eq!(fixture.one().await.lock, 30 * SECOND);
        assert!((2000..2100).contains(&renewed.elapsed().as_millis()), "{:?}", renewed.elapsed());
    });
}

#[test]
fn any_part_of_a_compressed_batch_arrives_as_consumers_see_it() {
    let fixture = QueueFixture::new(1, 1, &[], &[]);
    block_on(async {
        let producer =
            fixture.client.producer().compression(Compression::Zstd).linger(SECOND).build().unwrap();
        for n in 0..100 {
            let record = if n % 7 == 0 { Record::to("t") } else { record(n).key("k").header("h", "v") };
            drop(producer.send(record.timestamp_ms(wall_clock_ms() - n)).await.unwrap());
        }
        producer.close().await.unwrap();
        let mut received = Vec::new();
        for count in [1, 10, 60, 28, 1] {
            received.extend(fixture.receive(count, SECOND).await.into_iter().map(|locked| locked.record));
        }
        assert_eq!((received.len(), received), (100, fixture.read("t").await));
    });
}

#[test]
fn requests_that_the_sdk_would_not_send_are_refused_and_finish_nothing() {
    use strandline_wire::v1::{self, ErrorCode, queues_client::QueuesClient};
    let fixture = QueueFixture::new(1, 1, &[], &[SHORT_LOCKS]);
    block_on(async {
        fixture.send([record("a")]).await;
        let topic_id =
            bytes::Bytes::copy_from_slice(fixture.client.known_topic("t").unwrap().id.0.as_bytes());
        let mut stub = QueuesClient::new(crate::common::channel(&fixture.nodes[0].grpc()));
        let silent = stub.receive(futures::stream::pending()).await;
        assert_eq!(silent.unwrap_err().code(), tonic::Code::InvalidArgument);
        let request = v1::ReceiveRequest {
            group: "g".into(),
            topic_id: topic_id.clone(),
            partitions: vec![0, 0, -1, i32::MAX],
            max_records: u32::MAX,
            ..Default::default()
        };
        let mut responses = stub.receive(futures::stream::iter([request])).await.unwrap().into_inner();
        let mut parts = responses.message().await.unwrap().unwrap().partitions;
        assert_eq!(responses.message().await.unwrap(), None);
        parts.sort_by_key(|part| part.partition);
        assert_eq!(parts.iter().map(|part| part.error.is_some()).collect::<Vec<_>>(), [true, false, true]);

        let valid = parts[1].receipts[0];
        let accept = v1::acknowledgement::Outcome::Accept as i32;
        for (receipt, outcome, code) in [
            (None, accept, ErrorCode::InvalidRequest),
            (Some(valid), 0, ErrorCode::InvalidRequest),
            (Some(valid), 99, ErrorCode::InvalidRequest),
            (Some(v1::Receipt { offset: -1, ..valid }), accept, ErrorCode::InvalidRequest),
            (Some(v1::Receipt { deliveries: u32::MAX, ..valid }), accept, ErrorCode::InvalidRequest),
            (Some(v1::Receipt { offset: 1, ..valid }), accept, ErrorCode::Rejected),
        ] {
            let acknowledgements = vec![v1::Acknowledgement { receipt, outcome, ..Default::default() }];
            let request = v1::AcknowledgeRequest {
                group: "g".into(),
                topic_id: topic_id.clone(),
                partition: 0,
                acknowledgements,
            };
            let mut response = stub.acknowledge(request).await.unwrap().into_inner();
            assert_eq!(
                response.error.or(response.results.pop()).unwrap().code(),
                code,
                "{receipt:?} {outcome}"
            );
        }
        fixture.send([record("b")]).await;
        assert_eq!(values(&fixture.drain().await), ["b", "a"]);
    });
}
