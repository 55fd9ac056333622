//! The definitions of a reader's backlog, which the nodes' metrics and all clients share.

use std::ops::Range;

/// Counts the offsets of a log that a reader at `next` has yet to read.
pub fn lag(log: Range<i64>, next: i64) -> i64 {
    log.end.saturating_sub(next.max(log.start)).max(0)
}

/// Counts the offsets that were deleted before a reader at `next` had passed them.
pub fn missed(log_start: i64, next: i64) -> i64 {
    log_start.saturating_sub(next).max(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unread_offset_is_either_lag_or_missed() {
        for (next, expected) in [(3, (40, 7)), (10, (40, 0)), (49, (1, 0)), (50, (0, 0)), (i64::MAX, (0, 0))]
        {
            assert_eq!((lag(10..50, next), missed(10, next)), expected, "at {next}");
        }
    }
}
