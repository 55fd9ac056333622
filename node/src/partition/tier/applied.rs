//! The agreed part of a log that is in the bucket, and the log start that follows from it.

use std::sync::Arc;
use strandline_metadata::tier::RemoteLog;
use strandline_record::Offset;

/// The remote log in the image that a replica has applied.
#[derive(Debug, Default)]
pub(in crate::partition) struct AppliedTier {
    remote: Option<Arc<RemoteLog>>,
}

impl AppliedTier {
    pub fn new(remote: Option<Arc<RemoteLog>>) -> Self {
        AppliedTier { remote }
    }

    /// Takes the remote log of a new image. Returns whether the agreed log start has changed.
    pub(super) fn apply(&mut self, remote: Option<Arc<RemoteLog>>) -> bool {
        let before = self.agreed_start();
        self.remote = remote;
        self.agreed_start() != before
    }

    pub fn is_tiered(&self) -> bool {
        self.remote.is_some()
    }

    /// `None` unless the topic is tiered.
    pub fn remote(&self) -> Option<&Arc<RemoteLog>> {
        self.remote.as_ref()
    }

    /// The log start of a replica that leads or is about to. Its image has every run below its local start.
    pub fn log_start_as_leader(&self, local_start: Offset) -> Offset {
        match &self.remote {
            Some(remote) if remote.runs.is_empty() => remote.log_start.max(local_start),
            Some(remote) => remote.log_start,
            None => local_start,
        }
    }

    /// The log start of any other replica. Its local start comes from a leader, and may have passed uploads that its
    /// image still lacks.
    pub(super) fn log_start_as_follower(&self, local_start: Offset) -> Offset {
        self.agreed_start().unwrap_or(local_start)
    }

    fn agreed_start(&self) -> Option<Offset> {
        self.remote.as_ref().map(|remote| remote.log_start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::tier::Run;
    use strandline_record::{LeaderEpoch, RunName, TierId};

    fn remote(log_start: i64, run_end: Option<i64>) -> Option<Arc<RemoteLog>> {
        let mut log = RemoteLog { log_start: Offset(log_start), ..RemoteLog::new(TierId(1)) };
        if let Some(end) = run_end {
            let name = RunName { epoch: LeaderEpoch(1), number: 1, base: Offset(log_start) };
            log.runs.push(Run {
                name,
                end: Offset(end),
                objects: 1,
                bytes: 1,
                max_timestamp_ms: 0,
                age_time_ms: 0,
            });
        }
        Some(Arc::new(log))
    }

    #[test]
    fn a_log_starts_in_the_bucket_only_if_it_is_tiered() {
        let local = AppliedTier::default();
        assert_eq!(local.log_start_as_leader(Offset(30)), Offset(30));
        assert_eq!(local.log_start_as_follower(Offset(30)), Offset(30));

        let tiered = AppliedTier::new(remote(10, Some(50)));
        assert_eq!(tiered.log_start_as_leader(Offset(30)), Offset(10));
        assert_eq!(tiered.log_start_as_follower(Offset(30)), Offset(10));
    }

    #[test]
    fn only_a_leader_concludes_from_an_empty_bucket_that_earlier_records_are_gone() {
        let tier = AppliedTier::new(remote(10, None));
        assert_eq!(tier.log_start_as_leader(Offset(30)), Offset(30));
        assert_eq!(tier.log_start_as_follower(Offset(30)), Offset(10));
    }

    #[test]
    fn an_upload_does_not_change_the_log_start_but_a_trim_or_the_end_of_tiering_does() {
        let mut tier = AppliedTier::new(remote(10, Some(50)));
        assert!(!tier.apply(remote(10, Some(60))));
        assert!(tier.apply(remote(20, Some(60))));
        assert!(tier.apply(None));
    }
}
