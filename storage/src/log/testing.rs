//! Stores and batches for unit tests.

use crate::config::StoreConfig;
use crate::disk::SimDisk;
use crate::recovery::RecoveryReport;
use crate::store::Store;
use crate::worker::ManualHost;
use bytes::Bytes;
use std::path::Path;
use std::sync::Arc;
use strandline_record::{
    BatchBuilder, BrokerId, Compression, Offset, PartitionId, ProducerEpoch, ProducerId, ProducerStamp,
    TopicId, TopicPartition,
};
use uuid::Uuid;

/// A partition of the only topic.
pub(crate) fn partition(number: i32) -> TopicPartition {
    TopicPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionId(number) }
}

/// Opens a store whose workers run when the test says so.
pub(crate) fn open_store(disk: &SimDisk) -> (Arc<Store>, ManualHost, RecoveryReport) {
    let host = ManualHost::new();
    let config = StoreConfig::new(BrokerId(1), Uuid::from_u128(2));
    let opened = Store::open(Arc::new(disk.clone()), Path::new("/data"), config, &host, 0);
    let (store, report) = opened.expect("the store opens");
    (store, host, report)
}

/// Builds a batch of an idempotent producer.
pub(crate) fn batch_of(id: i64, epoch: i16, sequence: i32, count: i32, value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_producer(Some(ProducerStamp {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
    }));
    for _ in 0..count {
        builder.append(1, None, Some(value), &[]);
    }
    builder.build().to_vec()
}

/// Builds a batch of `count` records at offset `base` with this timestamp.
pub(crate) fn batch_at(base: i64, count: i32, timestamp_ms: i64) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_base_offset(Offset(base));
    for _ in 0..count {
        builder.append(timestamp_ms, None, Some(b"value"), &[]);
    }
    builder.build()
}
