//! Client side of a fetch session (KIP-227): requests and responses contain only what changed.
//!
//! ```text
//!   begin ──full, (0, 0)──▶ session n ──changes, (n, e)──▶ … ──error──▶ (n, 0): give up n, begin anew
//! ```
//! Pure. Nothing is sent twice, so a broker that forgets part of the session leaves its client waiting
//! forever.

use crate::history::Tp;
use kafka_protocol::error::ResponseError::FetchSessionIdNotFound;
use std::collections::BTreeMap;
use uuid::Uuid;

/// Fetch parameters of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchParameters {
    pub topic_id: Uuid,
    pub offset: i64,
    pub leader_epoch: i32,
    /// Leader epoch of the last record read, or -1.
    pub last_fetched_epoch: i32,
}

/// Session fields of the next request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchDelta {
    pub session_id: i32,
    pub session_epoch: i32,
    pub changed: Vec<(Tp, FetchParameters)>,
    pub forgotten: Vec<(Tp, Uuid)>,
}

#[derive(Debug, Default)]
pub struct FetchSession {
    id: i32,
    /// 0 if the next request must contain all partitions.
    epoch: i32,
    /// Partitions as the last request described them.
    sent: BTreeMap<Tp, FetchParameters>,
}

impl FetchSession {
    pub fn next(&mut self, wanted: BTreeMap<Tp, FetchParameters>) -> FetchDelta {
        let full = self.epoch == 0;
        let before = std::mem::replace(&mut self.sent, wanted);
        let news = |(tp, now): &(&Tp, &FetchParameters)| full || before.get(*tp) != Some(*now);
        let changed = self.sent.iter().filter(news).map(|(tp, now)| (tp.clone(), *now)).collect();
        let gone = before.iter().filter(|(tp, _)| !full && !self.sent.contains_key(*tp));
        let forgotten = gone.map(|(tp, then)| (tp.clone(), then.topic_id)).collect();
        FetchDelta { session_id: self.id, session_epoch: self.epoch, changed, forgotten }
    }

    /// Current fetch parameters of a partition in this session.
    pub fn wanted(&self, tp: &Tp) -> Option<&FetchParameters> {
        self.sent.get(tp)
    }

    /// Processes the error code and session id of a response.
    ///
    /// # Errors
    /// The error code. The response then contains no data, and the next request starts a new session.
    pub fn handle_response(&mut self, code: i16, id: i32) -> Result<(), i16> {
        match code {
            0 if id == 0 => *self = FetchSession { sent: std::mem::take(&mut self.sent), ..Self::default() },
            0 if self.epoch == 0 => (self.id, self.epoch) = (id, 1),
            0 => self.epoch = if self.epoch == i32::MAX { 1 } else { self.epoch + 1 },
            _ if code == FetchSessionIdNotFound.code() => *self = Self::default(),
            _ => self.failed(),
        }
        if code == 0 { Ok(()) } else { Err(code) }
    }

    /// Called when there was no response: the next request closes this session and opens another.
    pub fn failed(&mut self) {
        self.epoch = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tp(partition: i32) -> Tp {
        Tp::new("t", partition)
    }

    fn at(offsets: &[(i32, i64)]) -> BTreeMap<Tp, FetchParameters> {
        let wanted = |offset| FetchParameters {
            topic_id: Uuid::nil(),
            offset,
            leader_epoch: 1,
            last_fetched_epoch: -1,
        };
        offsets.iter().map(|(partition, offset)| (tp(*partition), wanted(*offset))).collect()
    }

    fn summary(delta: &FetchDelta) -> (i32, i32, Vec<i32>, Vec<i32>) {
        let changed = delta.changed.iter().map(|(tp, _)| tp.partition).collect();
        let forgotten = delta.forgotten.iter().map(|(tp, _)| tp.partition).collect();
        (delta.session_id, delta.session_epoch, changed, forgotten)
    }

    #[test]
    fn a_session_sends_all_partitions_once_then_only_changes() {
        let mut session = FetchSession::default();
        assert_eq!(summary(&session.next(at(&[(0, 5), (1, 5)]))), (0, 0, vec![0, 1], vec![]));
        session.handle_response(0, 9).unwrap();
        assert_eq!(summary(&session.next(at(&[(0, 6), (1, 5), (2, 0)]))), (9, 1, vec![0, 2], vec![]));
        session.handle_response(0, 9).unwrap();
        assert_eq!(summary(&session.next(at(&[(0, 6), (2, 0)]))), (9, 2, vec![], vec![1]));
        assert_eq!((session.wanted(&tp(2)).is_some(), session.wanted(&tp(1))), (true, None));
    }

    #[test]
    fn an_error_starts_a_new_session() {
        let mut session = FetchSession::default();
        session.next(at(&[(0, 5)]));
        session.handle_response(0, 0).unwrap();
        assert_eq!(summary(&session.next(at(&[(0, 5)]))), (0, 0, vec![0], vec![]), "the broker keeps none");
        session.handle_response(0, 9).unwrap();
        session.next(at(&[(0, 5)]));
        session.failed();
        assert_eq!(summary(&session.next(at(&[(0, 5)]))), (9, 0, vec![0], vec![]), "9 is given up");
        session.handle_response(0, 10).unwrap();
        session.next(at(&[(0, 5)]));
        assert_eq!(session.handle_response(70, 0), Err(70));
        assert_eq!(summary(&session.next(at(&[(0, 5)]))), (0, 0, vec![0], vec![]));
    }
}
