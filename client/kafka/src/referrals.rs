//! Detection of a connection that leads to another broker than the one for which it was opened.
//!
//! That happens when a name is resolved to an address that another broker has taken over. Kafka's requests do not name
//! their broker, so the only sign is that the broker refers every request elsewhere, and the client keeps asking it.
//! Either side then closes the connection, and the client resolves the name again.

use kafka_protocol::error::ResponseError::{NotCoordinator, NotLeaderOrFollower};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatResponse, DescribeGroupsResponse, FetchResponse, HeartbeatResponse,
    InitProducerIdResponse, JoinGroupResponse, ListOffsetsResponse, OffsetCommitResponse,
    OffsetFetchResponse, OffsetForLeaderEpochResponse, ProduceResponse, ShareGroupHeartbeatResponse,
};
use parking_lot::Mutex;
use std::any::Any;
use std::time::Duration;
use tokio::time::Instant;

/// Time and number of referrals within which a client with a correct connection has turned to the right broker.
const PATIENCE: Duration = Duration::from_secs(3);
const REFERRALS_MIN: u32 = 3;

/// The responses of one connection that refer to another leader or coordinator, since the last one that served anything.
#[derive(Debug, Default)]
pub struct Referrals(Mutex<Option<ReferralStreak>>);

#[derive(Debug)]
struct ReferralStreak {
    first: Instant,
    last: Instant,
    count: u32,
}

impl Referrals {
    /// Whether the connection has served nothing, and has referred its client elsewhere for too long.
    pub fn is_misdirected(&self) -> bool {
        let streak = self.0.lock();
        streak.as_ref().is_some_and(|it| it.count >= REFERRALS_MIN && it.last - it.first >= PATIENCE)
    }

    /// Notes a response of `kafka-protocol`. Those that any broker can give are ignored.
    pub fn note(&self, response: &dyn Any) {
        if let Some(produced) = response.downcast_ref::<ProduceResponse>() {
            let partitions = produced.responses.iter().flat_map(|topic| &topic.partition_responses);
            self.note_codes(partitions.map(|partition| partition.error_code));
        } else if let Some(fetched) = response.downcast_ref::<FetchResponse>() {
            let partitions = fetched.responses.iter().flat_map(|topic| &topic.partitions);
            self.note_codes(partitions.map(|partition| partition.error_code));
        } else if let Some(listed) = response.downcast_ref::<ListOffsetsResponse>() {
            let partitions = listed.topics.iter().flat_map(|topic| &topic.partitions);
            self.note_codes(partitions.map(|partition| partition.error_code));
        } else if let Some(ends) = response.downcast_ref::<OffsetForLeaderEpochResponse>() {
            let partitions = ends.topics.iter().flat_map(|topic| &topic.partitions);
            self.note_codes(partitions.map(|partition| partition.error_code));
        } else if let Some(committed) = response.downcast_ref::<OffsetCommitResponse>() {
            let partitions = committed.topics.iter().flat_map(|topic| &topic.partitions);
            self.note_codes(partitions.map(|partition| partition.error_code));
        } else if let Some(offsets) = response.downcast_ref::<OffsetFetchResponse>() {
            // Before version 8, a response is about one group and has no list.
            if offsets.groups.is_empty() {
                self.note_codes([offsets.error_code]);
            } else {
                self.note_codes(offsets.groups.iter().map(|group| group.error_code));
            }
        } else if let Some(described) = response.downcast_ref::<DescribeGroupsResponse>() {
            self.note_codes(described.groups.iter().map(|group| group.error_code));
        } else if let Some(joined) = response.downcast_ref::<JoinGroupResponse>() {
            self.note_codes([joined.error_code]);
        } else if let Some(beat) = response.downcast_ref::<HeartbeatResponse>() {
            self.note_codes([beat.error_code]);
        } else if let Some(beat) = response.downcast_ref::<ConsumerGroupHeartbeatResponse>() {
            self.note_codes([beat.error_code]);
        } else if let Some(beat) = response.downcast_ref::<ShareGroupHeartbeatResponse>() {
            self.note_codes([beat.error_code]);
        } else if let Some(producer) = response.downcast_ref::<InitProducerIdResponse>() {
            self.note_codes([producer.error_code]);
        }
    }

    /// Notes the error codes of all partitions or groups of one response.
    pub fn note_codes(&self, codes: impl IntoIterator<Item = i16>) {
        let mut refers = false;
        for code in codes {
            if code == 0 {
                *self.0.lock() = None;
                return;
            }
            refers |= code == NotLeaderOrFollower.code() || code == NotCoordinator.code();
        }
        if refers {
            self.count_referral();
        }
    }

    fn count_referral(&self) {
        let now = Instant::now();
        let mut streak = self.0.lock();
        let streak = streak.get_or_insert(ReferralStreak { first: now, last: now, count: 0 });
        streak.last = now;
        streak.count = streak.count.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_lasting_referrals_without_any_success_show_a_wrong_broker() {
        let refused = NotLeaderOrFollower.code();
        let referrals = Referrals::default();
        for _ in 0..100 {
            referrals.note_codes([refused]);
        }
        tokio::time::sleep(PATIENCE).await;
        assert!(!referrals.is_misdirected(), "the client has turned to the leader");

        referrals.note_codes([refused, 0]);
        referrals.note_codes([refused]);
        tokio::time::sleep(PATIENCE).await;
        referrals.note_codes([refused]);
        assert!(!referrals.is_misdirected(), "two leaders have moved");

        referrals.note_codes([]);
        referrals.note(&HeartbeatResponse::default().with_error_code(NotCoordinator.code()));
        assert!(referrals.is_misdirected());
    }
}
