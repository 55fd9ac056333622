//! WriteTxnMarkers, with which Kafka's coordinators and its tool `kafka-transactions` end transactions.

use super::{RemoteError, Session};
use crate::requests::topic_name;
use bytes::{Buf, BufMut, Bytes};
use futures::future::BoxFuture;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{ApiKey, ProducerId, WriteTxnMarkersRequest};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longer than a broker waits for its replicas by default (`request.timeout.ms`).
const TIMEOUT: Duration = Duration::from_secs(35);

/// Abort markers for one partition, with producer epoch 0.
#[derive(Clone, Copy, Debug)]
pub struct Markers {
    pub count: usize,
    pub producer: i64,
    /// A broker refuses the markers if the producer's last one in the partition has a higher number.
    pub coordinator_epoch: i32,
}

/// Topic, partition and error code.
type Outcome = (Bytes, i32, i16);

impl Session {
    /// Appends markers to partitions that the broker leads, and waits for their replicas. Returns a result for each
    /// partition. Of several markers, some may have failed although the result is good.
    ///
    /// # Errors
    /// See [`RemoteError`].
    #[inline(never)]
    pub fn write_markers<'a>(
        &'a self,
        wanted: &'a [(&'a str, i32, Markers)],
    ) -> BoxFuture<'a, Result<Vec<Result<(), RemoteError>>, RemoteError>> {
        Box::pin(async move {
            let entries: Vec<_> =
                wanted.iter().flat_map(|one| std::iter::repeat_n(*one, one.2.count)).collect();
            let outcomes = match self.version::<WriteTxnMarkersRequest>(1..=1) {
                Ok(_) => self.write_markers_v1(&entries).await?,
                Err(_) => {
                    self.call_v0(ApiKey::WriteTxnMarkers, &encode_v0(&entries), decode_v0, TIMEOUT).await?
                }
            };
            let mut codes = BTreeMap::new();
            for (topic, partition, code) in outcomes {
                let first = codes.entry((topic, partition)).or_insert(0);
                *first = if *first == 0 { code } else { *first };
            }
            let code = |topic: &str, partition| {
                codes.get(&(Bytes::copy_from_slice(topic.as_bytes()), partition)).copied()
            };
            let timed_out = ResponseError::RequestTimedOut.code();
            Ok(wanted
                .iter()
                .map(|(topic, partition, _)| RemoteError::check(code(topic, *partition).unwrap_or(timed_out)))
                .collect())
        })
    }

    async fn write_markers_v1(&self, entries: &[(&str, i32, Markers)]) -> Result<Vec<Outcome>, RemoteError> {
        let entry = |&(topic, partition, markers): &(&str, i32, Markers)| {
            let topic = WritableTxnMarkerTopic::default().with_name(topic_name(topic));
            WritableTxnMarker::default()
                .with_producer_id(ProducerId(markers.producer))
                .with_coordinator_epoch(markers.coordinator_epoch)
                .with_topics(vec![topic.with_partition_indexes(vec![partition])])
        };
        let request = WriteTxnMarkersRequest::default().with_markers(entries.iter().map(entry).collect());
        let mut outcomes = Vec::new();
        for topic in self.call(1, &request, TIMEOUT).await?.markers.iter().flat_map(|marker| &marker.topics) {
            let partitions = topic.partitions.iter();
            outcomes.extend(
                partitions
                    .map(|one| (topic.name.0.clone().into_bytes(), one.partition_index, one.error_code)),
            );
        }
        Ok(outcomes)
    }
}

/// Brokers before Kafka 2.8 have only version 0, which `kafka-protocol` lacks.
fn encode_v0(entries: &[(&str, i32, Markers)]) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_i32(entries.len() as i32);
    for (topic, partition, markers) in entries {
        body.put_i64(markers.producer);
        body.put_i16(0); // producer epoch
        body.put_u8(0); // abort
        body.put_i32(1); // topics
        body.put_i16(topic.len() as i16);
        body.put_slice(topic.as_bytes());
        body.put_i32(1); // partitions
        body.put_i32(*partition);
        body.put_i32(markers.coordinator_epoch);
    }
    body
}

fn decode_v0(mut body: Bytes) -> Option<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for _ in 0..body.try_get_i32().ok()? {
        let _producer = body.try_get_i64().ok()?;
        for _ in 0..body.try_get_i32().ok()? {
            let length =
                usize::try_from(body.try_get_i16().ok()?).ok().filter(|length| *length <= body.len())?;
            let topic = body.split_to(length);
            for _ in 0..body.try_get_i32().ok()? {
                outcomes.push((topic.clone(), body.try_get_i32().ok()?, body.try_get_i16().ok()?));
            }
        }
    }
    body.is_empty().then_some(outcomes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_of_kafka_2_0_is_read_and_a_cut_one_refused() {
        let response = b"\0\0\0\x01\x40\0\0\0\0\0\0\x05\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x03\0\x34";
        assert_eq!(decode_v0(Bytes::from_static(response)), Some(vec![(Bytes::from_static(b"t"), 3, 52)]));
        for length in 0..response.len() {
            assert_eq!(decode_v0(Bytes::from_static(&response[..length])), None);
        }
    }
}
