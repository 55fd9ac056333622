use super::*;
use crate::consumer::testing::{batches, interleaved};

fn fetch_result(batches: bytes::Bytes) -> v1::FetchPartitionResult {
    v1::FetchPartitionResult { batches, high_watermark: 100, log_start_offset: 3, ..Default::default() }
}

fn read(from: i64, max_records: usize, result: v1::FetchPartitionResult) -> Result<(Vec<i64>, i64)> {
    let tp = TopicPartition::new("t", 0);
    let page =
        page(&tp, from, ReadOptions { max_records, ..ReadOptions::default() }, result, &Decoding::default())?;
    assert_eq!((page.high_watermark, page.log_start_offset), (100, 3));
    Ok((page.records.iter().map(|record| record.offset).collect(), page.next_offset))
}

#[test]
fn a_page_starts_at_the_requested_offset_and_holds_at_most_max_records() {
    let bytes = batches(10, 1, &[3, 2]);
    assert_eq!(read(10, 500, fetch_result(bytes.clone())).unwrap(), ((10..15).collect(), 15));
    assert_eq!(read(11, 500, fetch_result(bytes.clone())).unwrap(), ((11..15).collect(), 15));
    assert_eq!(read(11, 3, fetch_result(bytes.clone())).unwrap(), ((11..14).collect(), 14));
    assert_eq!(read(10, 3, fetch_result(bytes.clone())).unwrap(), ((10..13).collect(), 13));
    assert_eq!(read(14, 1, fetch_result(bytes)).unwrap(), (vec![14], 15));
    assert_eq!(read(15, 1, fetch_result(bytes::Bytes::new())).unwrap(), (vec![], 15));
}

#[test]
fn a_damaged_batch_is_an_error() {
    let mut bytes = batches(10, 1, &[3]).to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let error = read(10, 500, fetch_result(bytes.into())).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Corrupt(_)), "{error:?}");
}

#[test]
fn an_out_of_range_error_has_the_bounds_of_the_log() {
    let mut result = fetch_result(bytes::Bytes::new());
    result.error = Some(v1::Error { code: ErrorCode::OffsetOutOfRange as i32, ..Default::default() });
    let whole = v1::FetchResponse { partitions: vec![result.clone()], ..Default::default() };
    assert!(whole.error().is_none(), "it is an answer");
    let error = read(101, 500, result).unwrap_err();
    assert!(
        matches!(error.kind(), ErrorKind::OffsetOutOfRange { log_start_offset: 3, high_watermark: 100, .. }),
        "{error:?}"
    );
    assert!(!error.is_retriable() && !error.may_have_happened());
}

#[test]
fn a_page_passes_markers_and_aborted_records_and_ends_at_the_stable_end() {
    let (batches, aborted) = interleaved();
    let result = v1::FetchPartitionResult {
        aborted,
        stable_end: Some(100),
        high_watermark: 120,
        ..fetch_result(batches)
    };
    assert_eq!(read(0, 500, result.clone()).unwrap(), (vec![1, 2, 6], 10));
    assert_eq!(read(0, 2, result.clone()).unwrap(), (vec![1, 2], 6));
    assert_eq!(read(7, 500, result).unwrap(), (vec![], 10));
}

#[tokio::test(start_paused = true)]
async fn a_read_follows_a_moving_log_start_unless_it_names_an_offset() {
    for (from, first) in
        [(OffsetSpec::Earliest, Some(3)), (OffsetSpec::Timestamp(0), Some(3)), (OffsetSpec::Offset(0), None)]
    {
        let (broker, _server, client) = crate::mock::Broker::start();
        broker.create("t", &[10]);
        broker.state.lock().deletions = 3;
        let client = client.build().unwrap();
        match client.read(&TopicPartition::new("t", 0), from, ReadOptions::default()).await {
            Ok(page) => assert_eq!(Some(page.records[0].offset), first, "{from:?}"),
            Err(error) => {
                assert_eq!((error.code(), first), (Some(ErrorCode::OffsetOutOfRange), None), "{error}")
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reads_that_are_not_polled_hold_up_no_other_read() {
    let (broker, _server, client) = crate::mock::Broker::start();
    broker.create("large", &[0]);
    broker.create("small", &[1]);
    let client = client.build().unwrap();
    let large = TopicPartition::new("large", 0);
    let waiting = ReadOptions { max_wait: Duration::from_secs(5), ..ReadOptions::default() };
    let reads = (0..8).map(|_| client.read(&large, OffsetSpec::Offset(0), waiting));
    let mut idle = futures::future::join_all(reads);
    assert!(tokio::time::timeout(Duration::from_millis(10), &mut idle).await.is_err());
    // Together, the responses exceed the flow-control window of the connection.
    broker.set_end("large", 0, 200_000);
    tokio::time::sleep(Duration::from_millis(100)).await;

    let small = TopicPartition::new("small", 0);
    let read = client.read(&small, OffsetSpec::Offset(0), ReadOptions::default());
    let page = tokio::time::timeout(Duration::from_secs(1), read).await.unwrap().unwrap();
    assert_eq!(page.records.len(), 1);
}
