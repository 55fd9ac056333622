//! Decides when a topic of a link to Kafka completes a change of direction: from closing to open, and from returning to
//! copying.
//!
//! The caller reads the local leaders, then the remote log ends, and proposes the change on the condition that the
//! local leader epochs are still those that it has read.
//!
//! A topic opens when this holds for every partition. The remote log end has not moved for the quiet time. The local
//! log is joined, ends at the same offset, and is acknowledged. With `--fence`, the remote ACL is in place, and the
//! link may still write. The remote leaders were then looked up again, and gave the same ends. Kafka has no conditional
//! change, so a record that is written to it after this check is a stray.
//!
//! A returning topic begins to copy when no local transaction is open, and the other side has acknowledged every
//! record.

use strandline_record::Offset;

/// A partition as its leader has reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    pub log_end: Offset,
    /// Every record is acknowledged, and no transaction is open.
    pub is_settled: bool,
    /// The two logs are equal as far as both reach.
    pub is_joined: bool,
    /// The end up to which the leader knows that the other side has acknowledged the records.
    pub remote_end: Option<Offset>,
}

/// Decides when one closing topic may open.
#[derive(Debug, Default)]
pub struct ClosingWatch {
    /// The remote high watermarks, and the time since which they have not moved.
    unchanged: Option<(Vec<Offset>, u64)>,
}

impl ClosingWatch {
    /// Records the remote high watermarks, which were asked for at `asked_ms` and received at `now_ms`. Returns whether
    /// the topic may open: nothing was written remotely for `quiet_ms`, and the copy has every record.
    pub fn may_open(
        &mut self,
        local: &[Option<PartitionReport>],
        remote: &[Offset],
        (asked_ms, now_ms): (u64, u64),
        quiet_ms: u64,
    ) -> bool {
        // The ends may have moved until the response arrived, and again right after the request was sent.
        let since_ms = match &self.unchanged {
            Some((ends, since_ms)) if ends == remote => *since_ms,
            _ => self.unchanged.insert((remote.to_vec(), now_ms)).1,
        };
        let is_complete = |(local, remote): (&Option<PartitionReport>, &Offset)| {
            local.is_some_and(|local| local.is_settled && local.is_joined && local.log_end == *remote)
        };
        asked_ms.saturating_sub(since_ms) >= quiet_ms
            && local.len() == remote.len()
            && local.iter().zip(remote).all(is_complete)
    }
}

/// Whether a returning topic may copy again: the other side has acknowledged every record.
pub fn has_returned(local: &[Option<PartitionReport>]) -> bool {
    let is_complete = |local: PartitionReport| {
        local.is_settled && local.is_joined && local.remote_end >= Some(local.log_end)
    };
    local.iter().all(|local| local.is_some_and(is_complete))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_9: PartitionReport = PartitionReport {
        log_end: Offset(9),
        is_settled: true,
        is_joined: true,
        remote_end: Some(Offset(9)),
    };

    #[test]
    fn a_remote_write_begins_the_quiet_time_again() {
        let mut closing = ClosingWatch::default();
        let mut look =
            |end, at_ms| closing.may_open(&[Some(AT_9)], &[Offset(end)], (at_ms, at_ms + 50), 1000);
        assert!(!look(8, 0) && !look(9, 900) && !look(9, 1900));
        assert!(look(9, 1950));
    }

    #[test]
    fn a_topic_opens_only_with_a_complete_and_acknowledged_copy() {
        let opens = |local: &[Option<PartitionReport>], remote: &[i64]| {
            let remote: Vec<_> = remote.iter().copied().map(Offset).collect();
            ClosingWatch::default().may_open(local, &remote, (0, 0), 0)
        };
        assert!(opens(&[Some(AT_9)], &[9]));
        for remote in [&[8][..], &[10], &[9, 0]] {
            assert!(!opens(&[Some(AT_9)], remote), "{remote:?}");
        }
        for local in [
            None,
            Some(PartitionReport { is_settled: false, ..AT_9 }),
            Some(PartitionReport { is_joined: false, ..AT_9 }),
        ] {
            assert!(!opens(&[local], &[9]) && !has_returned(&[Some(AT_9), local]), "{local:?}");
        }
    }

    #[test]
    fn a_topic_returns_when_the_other_side_has_every_record() {
        let with =
            |end: Option<i64>| has_returned(&[Some(PartitionReport { remote_end: end.map(Offset), ..AT_9 })]);
        assert!(with(Some(9)) && with(Some(10)) && !with(Some(8)) && !with(None));
    }
}
