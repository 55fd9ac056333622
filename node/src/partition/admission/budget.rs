//! Limits on the decompression that one produce request may cause.

use crate::error::ServeError;
use strandline_record::Acks;

/// Decompressed bytes of a batch, and of a request, that are checked on a worker of the runtime.
const QUICK_BATCH_BYTES: usize = 4 << 20;
const QUICK_REQUEST_BYTES: usize = 16 << 20;
/// Decompressed bytes of a request after which its further compressed batches must be sent again.
const REQUEST_BYTES_MAX: usize = 256 << 20;
/// The same as a time off the workers, because tiny records and headers take far longer than their bytes.
const REQUEST_MS_MAX: u64 = 750;

/// How much of a batch one attempt decompresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecompressionLimit {
    /// As much as a worker of the runtime may.
    Quick,
    Full,
}

impl DecompressionLimit {
    pub fn limit_bytes(self) -> Option<usize> {
        match self {
            DecompressionLimit::Quick => Some(QUICK_BATCH_BYTES),
            DecompressionLimit::Full => None,
        }
    }
}

/// The work that the compressed batches of one request have caused.
#[derive(Debug, Default)]
pub(super) struct DecompressionBudget {
    spent_bytes: usize,
    costly_since_ms: Option<u64>,
}

impl DecompressionBudget {
    /// Checks that the request may decompress a further batch. The error asks the producer to send it again.
    pub fn check(&mut self, acks: Acks, now_ms: u64) -> Result<(), ServeError> {
        if self.spent_bytes >= REQUEST_BYTES_MAX {
            return Err(ServeError::ClusterNotReady(format!(
                "the request decompresses to more than {REQUEST_BYTES_MAX} bytes; send this batch again"
            )));
        }
        // A busy node must not drop records that their producer would not send again.
        if self.spent_bytes <= QUICK_REQUEST_BYTES || matches!(acks, Acks::None) {
            return Ok(());
        }
        let since_ms = *self.costly_since_ms.get_or_insert(now_ms);
        if now_ms > since_ms + REQUEST_MS_MAX {
            let why = "the request takes too long to decompress; send this batch again";
            return Err(ServeError::ClusterNotReady(why.to_owned()));
        }
        Ok(())
    }

    /// Whether an attempt must leave the runtime's workers.
    pub fn is_costly(&self, decompression_limit: DecompressionLimit) -> bool {
        decompression_limit == DecompressionLimit::Full || self.spent_bytes > QUICK_REQUEST_BYTES
    }

    /// Starts the request's time limit, unless it runs already.
    pub fn begin_costly_work(&mut self, now_ms: u64) {
        self.costly_since_ms.get_or_insert(now_ms);
    }

    pub fn spend(&mut self, bytes: usize) {
        self.spent_bytes += bytes;
    }

    /// Counts an attempt that has failed, as if it had decompressed all that it was allowed to.
    pub fn spend_all_of(&mut self, decompression_limit: DecompressionLimit) {
        self.spend(decompression_limit.limit_bytes().unwrap_or(REQUEST_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_leaves_the_workers_for_one_large_batch_or_many_small_ones() {
        let mut budget = DecompressionBudget::default();
        assert!(budget.is_costly(DecompressionLimit::Full));
        budget.spend(QUICK_REQUEST_BYTES);
        assert!(!budget.is_costly(DecompressionLimit::Quick));
        budget.spend(1);
        assert!(budget.is_costly(DecompressionLimit::Quick));
    }

    #[test]
    fn a_failed_full_attempt_postpones_all_further_batches() {
        let mut budget = DecompressionBudget::default();
        budget.spend_all_of(DecompressionLimit::Quick);
        assert_eq!(budget.check(Acks::All, 0), Ok(()));
        budget.spend_all_of(DecompressionLimit::Full);
        assert!(budget.check(Acks::All, 0).is_err());
        assert!(budget.check(Acks::None, 0).is_err());
    }

    #[test]
    fn the_time_limit_counts_from_the_first_costly_work_and_spares_producers_that_never_retry() {
        let mut budget = DecompressionBudget::default();
        budget.begin_costly_work(1000);
        budget.begin_costly_work(1500);
        let limit_ms = 1000 + REQUEST_MS_MAX;
        assert_eq!(budget.check(Acks::All, limit_ms + 1), Ok(()), "it has decompressed little");
        budget.spend(QUICK_REQUEST_BYTES + 1);
        assert_eq!(budget.check(Acks::All, limit_ms), Ok(()));
        assert!(budget.check(Acks::All, limit_ms + 1).is_err());
        assert_eq!(budget.check(Acks::None, limit_ms + 1), Ok(()));
    }
}
