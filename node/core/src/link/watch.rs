//! The open side's view of its mirror's copy of one partition, during one leadership.
//!
//! The end of the copy counts only while its last record is known to equal the local one. Otherwise a cluster that was
//! promoted, or not yet cut after a rejoin, would pass for a copy.

use super::pull::Lag;
use strandline_record::Offset;

/// Interval at which a copy that grows is compared again.
const COMPARE_AGAIN_MS: u64 = 10_000;
/// Time after which different records need an operator. A mirror cuts them sooner.
const DIVERGED_AFTER_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub struct CopyWatch {
    lag: Lag,
    /// The remote high watermark, unless the last request has failed or it is beyond the local log.
    listed: Option<Offset>,
    /// The end and the time of the last comparison.
    compared: Option<(Offset, u64)>,
    is_joined: bool,
    safe_end: Option<Offset>,
    differs_since_ms: Option<u64>,
    failure: Option<String>,
}

impl CopyWatch {
    /// Records the local high watermark.
    pub fn acknowledged_locally(&mut self, high_watermark: Offset, now_ms: u64) {
        self.lag.sample(high_watermark, now_ms);
    }

    /// Records the remote high watermark, and the local log end after that was received.
    pub fn listed(&mut self, end: Offset, log_end: Offset, now_ms: u64) {
        if end > log_end {
            self.listed = None;
            return self.differs(now_ms);
        }
        self.is_joined &= self.listed.is_some_and(|before| before <= end);
        self.listed = Some(end);
        self.advance();
    }

    /// Records that the other side could not be asked. The next response may come from another history.
    pub fn failed(&mut self, why: String) {
        (self.listed, self.is_joined, self.failure) = (None, false, Some(why));
    }

    /// The end of the copy, if its last record should be compared now.
    pub fn to_compare(&self, now_ms: u64) -> Option<Offset> {
        let is_fresh =
            |end| self.compared.is_some_and(|(at, at_ms)| at == end || now_ms < at_ms + COMPARE_AGAIN_MS);
        self.listed.filter(|end| !(self.is_joined && is_fresh(*end)))
    }

    /// Records the result of that comparison.
    pub fn compared(&mut self, differs: bool, now_ms: u64) {
        self.compared = self.listed.map(|end| (end, now_ms));
        if differs {
            return self.differs(now_ms);
        }
        (self.is_joined, self.differs_since_ms, self.failure) = (true, None, None);
        self.advance();
    }

    fn differs(&mut self, now_ms: u64) {
        self.is_joined = false;
        self.differs_since_ms.get_or_insert(now_ms);
        self.failure = Some("the other cluster has other records".to_owned());
    }

    fn advance(&mut self) {
        if let Some(end) = self.listed.filter(|_| self.is_joined) {
            if self.safe_end.is_some_and(|before| end < before) {
                // The copy has lost records, or begins again.
                self.lag = Lag::default();
            }
            self.safe_end = Some(end);
            self.lag.acknowledged(end);
        }
    }

    pub fn compared_at_ms(&self) -> Option<u64> {
        self.compared.map(|(_, at_ms)| at_ms)
    }

    pub fn is_joined(&self) -> bool {
        self.is_joined
    }

    /// The offset below which the other side was last known to have the records.
    pub fn safe_end(&self) -> Option<Offset> {
        self.safe_end
    }

    /// The time before which everything that was acknowledged locally is acknowledged remotely too.
    pub fn complete_at_ms(&self) -> Option<u64> {
        self.lag.complete_at_ms()
    }

    /// The reason why the copy is not followed now.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Whether the other side keeps records that this one has not.
    pub fn has_diverged(&self, now_ms: u64) -> bool {
        self.differs_since_ms.is_some_and(|since_ms| now_ms >= since_ms + DIVERGED_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One round in which the log ends at `local` and the copy at `remote`.
    fn round(watch: &mut CopyWatch, (local, remote): (i64, i64), differs: bool, now_ms: u64) {
        watch.acknowledged_locally(Offset(local), now_ms);
        watch.listed(Offset(remote), Offset(local), now_ms);
        if watch.to_compare(now_ms).is_some() {
            watch.compared(differs, now_ms);
        }
    }

    #[test]
    fn the_copy_is_complete_up_to_the_last_look_whose_end_it_has_reached() {
        let mut watch = CopyWatch::default();
        round(&mut watch, (10, 4), false, 1000);
        assert_eq!((watch.safe_end(), watch.complete_at_ms()), (Some(Offset(4)), None));
        round(&mut watch, (20, 15), false, 2000);
        watch.failed("unreachable".to_owned());
        assert_eq!((watch.safe_end(), watch.complete_at_ms()), (Some(Offset(15)), Some(1000)));
    }

    #[test]
    fn a_copy_that_begins_again_is_no_longer_complete() {
        let mut watch = CopyWatch::default();
        round(&mut watch, (10, 10), false, 1000);
        round(&mut watch, (10, 2), false, 2000);
        assert_eq!((watch.safe_end(), watch.complete_at_ms()), (Some(Offset(2)), None));
        round(&mut watch, (10, 10), false, 3000);
        assert_eq!(watch.complete_at_ms(), Some(3000));
    }

    #[test]
    fn other_remote_records_never_count_as_a_copy() {
        for remote in [18, 25] {
            let mut watch = CopyWatch::default();
            round(&mut watch, (10, 10), false, 1000);
            watch.failed("unreachable".to_owned());
            round(&mut watch, (20, remote), true, 2000);
            assert!(!watch.is_joined() && !watch.has_diverged(2000) && watch.has_diverged(12_000));
            assert_eq!((watch.safe_end(), watch.complete_at_ms()), (Some(Offset(10)), Some(1000)));
            round(&mut watch, (20, 20), false, 13_000);
            assert!(watch.is_joined() && !watch.has_diverged(13_000));
        }
    }
}
