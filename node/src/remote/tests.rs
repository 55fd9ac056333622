//! Logs that a cluster has only after rare failures.

use super::*;
use strandline_bucket::{ObjectContents, ObjectName, encode};
use strandline_metadata::tier::{RemoteLog, Run};
use strandline_record::{BatchHeader, LeaderEpoch, PartitionId, TopicId, filler_batch};
use strandline_testbed::bucket::SimBucket;
use uuid::Uuid;

#[tokio::test(start_paused = true)]
async fn gaps_and_a_cut_filler_are_read_as_fillers_that_end_where_records_may_follow() {
    let bucket = SimBucket::default();
    let epoch = LeaderEpoch(3);
    let tier = TierId(1);
    let tp = TopicPartition { topic: TopicId(Uuid::nil()), partition: PartitionId(0) };
    let dir = PartitionDir { cluster: Uuid::nil(), tp, tier };
    let base = Offset(10);
    let end = Offset(30);
    let batches = &[filler_batch(base, end.plus(-1), epoch)];
    let epochs = vec![(epoch, base)];
    let (aborted, topic) = Default::default();
    let object =
        encode(ObjectContents { base, end, batches, epochs: epochs.clone(), aborted, topic }, 1).unwrap();
    let name = RunName { epoch, number: 0, base };
    let max_timestamp_ms = -1;
    let age_time_ms = 0;
    bucket.insert(&dir.object(name, &ObjectName { base, end, max_timestamp_ms, age_time_ms }), object);

    let runs = vec![Run { name, end: Offset(20), objects: 1, bytes: 0, max_timestamp_ms, age_time_ms }];
    let log = Arc::new(RemoteLog { tier, log_start: Offset(2), runs, epochs });
    let config = NodeConfig::default();
    let stopping = CancellationToken::new();
    let remote = &Remote::new(&config, Some(Arc::new(bucket)), UploadSizes::default(), &stopping);
    let part = RemotePart { remote, dir, log, local_start: Offset(3 << 30) };
    for (from, next) in [(2, 10), (12, 20), (20, 20 + i64::from(i32::MAX)), (2 << 30, 3 << 30)] {
        let read =
            RemoteRead { from: Offset(from), upto: Offset(4 << 30), max_bytes: 99, min_one_batch: true };
        let (found, _) = until_loaded(|| part.read(read)).await.unwrap();
        let header = BatchHeader::parse(&found.bytes).unwrap();
        assert_eq!([found.next_offset, header.next_offset()], [Offset(next); 2]);
        assert_eq!((header.count(), header.leader_epoch()), (0, epoch));
    }
}
