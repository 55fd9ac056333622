//! The client's side of a fetch session (KIP-227): after the first request, only changed positions are sent, and the
//! response has only the partitions that have changed.

use crate::link::remote::{Isolation, RemoteError};
use kafka_protocol::error::ResponseError::{
    self, FetchSessionIdNotFound, FetchSessionTopicIdError, InvalidFetchSessionEpoch,
};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_kafka::requests::topic_name;
use uuid::Uuid;

/// From this version on, a fetch has sessions.
const SESSIONS: i16 = 7;
/// From this version on, a fetch names topics by id.
pub const TOPIC_IDS: i16 = 13;

/// The name of a topic and the number of a partition.
pub type Key = (Arc<str>, i32);

/// The part of a request that concerns one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Nil if it is not known.
    pub topic_id: Uuid,
    /// -1 if it is not known.
    pub leader_epoch: i32,
    pub offset: i64,
    pub max_bytes: i32,
}

/// The partitions of a response.
#[derive(Debug, Default)]
pub struct FetchedPartitions {
    pub partitions: BTreeMap<Key, PartitionData>,
    /// A partition that is missing has no error, and the same offsets as before.
    pub omits_unchanged: bool,
}

#[derive(Debug, Default)]
pub struct FetchSession {
    id: i32,
    /// Number of the next request; 0 asks for a new session.
    epoch: i32,
    version: i16,
    /// The positions that the broker knows, once it has responded to the last request.
    positions: BTreeMap<Key, Position>,
    /// Counts full requests. Each begins with another partition, because a broker reads them in order until the
    /// response is full.
    turn: usize,
}

impl FetchSession {
    /// Builds the next request, without limits of time and size.
    pub fn request(&mut self, version: i16, wanted: BTreeMap<Key, Position>) -> FetchRequest {
        let is_other_topic = |(key, position): (&Key, &Position)| {
            self.positions.get(key).is_some_and(|known| known.topic_id != position.topic_id)
        };
        if version != self.version || wanted.iter().any(is_other_topic) {
            self.epoch = 0;
        }
        let known = std::mem::replace(&mut self.positions, wanted);
        let known = if self.epoch == 0 { BTreeMap::new() } else { known };
        self.version = version;
        let mut changed: Vec<_> =
            self.positions.iter().filter(|(key, position)| known.get(*key) != Some(*position)).collect();
        if self.epoch == 0 && !changed.is_empty() {
            let first = self.turn % changed.len();
            changed.rotate_left(first);
            self.turn += 1;
        }
        let topics = changed.chunk_by(|a, b| a.0.0 == b.0.0).map(|run| {
            let partitions = run.iter().map(|((_, number), position)| {
                FetchPartition::default()
                    .with_partition(*number)
                    .with_current_leader_epoch(position.leader_epoch)
                    .with_fetch_offset(position.offset)
                    .with_partition_max_bytes(position.max_bytes)
            });
            let ((name, _), first) = run[0];
            let topic = FetchTopic::default().with_topic(topic_name(name)).with_topic_id(first.topic_id);
            topic.with_partitions(partitions.collect())
        });
        let dropped: Vec<_> = known.iter().filter(|(key, _)| !self.positions.contains_key(*key)).collect();
        let forgotten = dropped.chunk_by(|a, b| a.0.0 == b.0.0).map(|run| {
            let ((name, _), first) = run[0];
            let topic = ForgottenTopic::default().with_topic(topic_name(name)).with_topic_id(first.topic_id);
            topic.with_partitions(run.iter().map(|((_, number), _)| *number).collect())
        });
        FetchRequest::default()
            .with_isolation_level(Isolation::Committed as i8)
            .with_min_bytes(1)
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_topics(topics.collect())
            .with_forgotten_topics_data(forgotten.collect())
    }

    /// Takes the response to the last request. Partitions that were not asked for are dropped.
    pub fn handle_response(&mut self, response: FetchResponse) -> Result<FetchedPartitions, RemoteError> {
        let was_incremental = self.epoch > 0;
        if let Some(error) = ResponseError::try_from_code(response.error_code) {
            (self.id, self.epoch) = (0, 0);
            return match error {
                FetchSessionIdNotFound | InvalidFetchSessionEpoch | FetchSessionTopicIdError => {
                    Ok(FetchedPartitions::default())
                }
                _ => Err(RemoteError::Code(error)),
            };
        }
        let goes_on = self.version >= SESSIONS && response.session_id != 0;
        (self.id, self.epoch) = match goes_on {
            true => (response.session_id, self.epoch.checked_add(1).unwrap_or(1)),
            false => (0, 0),
        };
        let by_id = self.version >= TOPIC_IDS;
        let names: BTreeMap<Uuid, &Arc<str>> =
            self.positions.iter().filter(|_| by_id).map(|((name, _), it)| (it.topic_id, name)).collect();
        let mut partitions = BTreeMap::new();
        for topic in response.responses {
            let name = match by_id {
                true => names.get(&topic.topic_id).map(|name| Arc::clone(name)),
                false => Some(Arc::from(topic.topic.as_str())),
            };
            let Some(name) = name else { continue };
            let keyed = topic.partitions.into_iter().map(|data| ((name.clone(), data.partition_index), data));
            partitions.extend(keyed.filter(|(key, _)| self.positions.contains_key(key)));
        }
        // A throttled response leaves out partitions that have news.
        let omits_unchanged = was_incremental && goes_on && response.throttle_time_ms == 0;
        Ok(FetchedPartitions { partitions, omits_unchanged })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(offsets: &[(i32, i64)]) -> BTreeMap<Key, Position> {
        let at = |offset| Position { topic_id: Uuid::nil(), leader_epoch: -1, offset, max_bytes: 1 };
        offsets.iter().map(|(number, offset)| ((Arc::from("t"), *number), at(*offset))).collect()
    }

    fn named(request: &FetchRequest) -> Vec<i32> {
        request.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.partition).collect()
    }

    #[test]
    fn a_session_sends_only_changes_and_begins_again_when_the_broker_has_lost_it() {
        let mut session = FetchSession::default();
        let response = || FetchResponse::default().with_session_id(9);
        assert_eq!(named(&session.request(12, wanted(&[(0, 0), (1, 0), (2, 0)]))), [0, 1, 2]);
        assert!(!session.handle_response(response()).unwrap().omits_unchanged);
        let request = session.request(12, wanted(&[(0, 0), (1, 5)]));
        assert_eq!((request.session_id, request.session_epoch, named(&request)), (9, 1, vec![1]));
        assert_eq!(request.forgotten_topics_data[0].partitions, [2]);
        assert!(session.handle_response(response()).unwrap().omits_unchanged);
        session.request(12, wanted(&[(0, 0), (1, 5)]));
        assert!(!session.handle_response(response().with_throttle_time_ms(1)).unwrap().omits_unchanged);
        session.request(12, wanted(&[(0, 0), (1, 5)]));
        let lost = FetchResponse::default().with_error_code(FetchSessionIdNotFound.code());
        assert!(!session.handle_response(lost).unwrap().omits_unchanged);
        let request = session.request(12, wanted(&[(0, 0), (1, 5)]));
        assert_eq!((request.session_id, request.session_epoch, named(&request)), (0, 0, vec![1, 0]));
    }
}
