//! Decides when a topic of a link to Kafka completes a change of direction: from closing to open, and from returning to
//! copying.
//!
//! The caller reads the leaders here, then the ends there, and proposes the change on the condition that the leader
//! epochs here are still those that it has read.
//!
//! A topic opens when this holds for every partition. The log end there has not moved for the quiet time. The log here
//! is joined, ends at the same offset, and is acknowledged. With `--fence`, the ACL is in place there, and the link may
//! still write. The leaders there were then looked up again, and gave the same ends. Kafka has no conditional change,
//! so a record that is written to it after this check is a stray.
//!
//! A returning topic begins to copy when no transaction is open here, and the other side has acknowledged every record.

use strandline_record::Offset;

/// A partition as its leader has reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reported {
    pub log_end: Offset,
    /// Every record is acknowledged, and no transaction is open.
    pub is_settled: bool,
    /// The two logs are equal as far as both reach.
    pub is_joined: bool,
    /// The end up to which the leader knows that the other side has acknowledged the records.
    pub end_there: Option<Offset>,
}

/// The watch over one closing topic.
#[derive(Debug, Default)]
pub struct Closing {
    /// The high watermarks there, and the time since which they have not moved.
    unchanged: Option<(Vec<Offset>, u64)>,
}

impl Closing {
    /// Takes the high watermarks there, which were asked for at `asked_ms` and received at `now_ms`. Returns whether the
    /// topic may open: nothing was written there for `quiet_ms`, and the copy has every record.
    pub fn may_open(
        &mut self,
        here: &[Option<Reported>],
        there: &[Offset],
        (asked_ms, now_ms): (u64, u64),
        quiet_ms: u64,
    ) -> bool {
        // The ends may have moved until the response arrived, and again right after the question was sent.
        let since_ms = match &self.unchanged {
            Some((ends, since_ms)) if ends == there => *since_ms,
            _ => self.unchanged.insert((there.to_vec(), now_ms)).1,
        };
        let is_complete = |(here, there): (&Option<Reported>, &Offset)| {
            here.is_some_and(|here| here.is_settled && here.is_joined && here.log_end == *there)
        };
        asked_ms.saturating_sub(since_ms) >= quiet_ms
            && here.len() == there.len()
            && here.iter().zip(there).all(is_complete)
    }
}

/// Whether a returning topic may copy again: the other side has acknowledged every record.
pub fn has_returned(here: &[Option<Reported>]) -> bool {
    let is_complete =
        |here: Reported| here.is_settled && here.is_joined && here.end_there >= Some(here.log_end);
    here.iter().all(|here| here.is_some_and(is_complete))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_9: Reported =
        Reported { log_end: Offset(9), is_settled: true, is_joined: true, end_there: Some(Offset(9)) };

    #[test]
    fn a_write_there_begins_the_quiet_time_again() {
        let mut closing = Closing::default();
        let mut look =
            |end, at_ms| closing.may_open(&[Some(AT_9)], &[Offset(end)], (at_ms, at_ms + 50), 1000);
        assert!(!look(8, 0) && !look(9, 900) && !look(9, 1900));
        assert!(look(9, 1950));
    }

    #[test]
    fn a_topic_opens_only_with_a_complete_and_acknowledged_copy() {
        let opens = |here: &[Option<Reported>], there: &[i64]| {
            let there: Vec<_> = there.iter().copied().map(Offset).collect();
            Closing::default().may_open(here, &there, (0, 0), 0)
        };
        assert!(opens(&[Some(AT_9)], &[9]));
        for there in [&[8][..], &[10], &[9, 0]] {
            assert!(!opens(&[Some(AT_9)], there), "{there:?}");
        }
        for here in
            [None, Some(Reported { is_settled: false, ..AT_9 }), Some(Reported { is_joined: false, ..AT_9 })]
        {
            assert!(!opens(&[here], &[9]) && !has_returned(&[Some(AT_9), here]), "{here:?}");
        }
    }

    #[test]
    fn a_topic_returns_when_the_other_side_has_every_record() {
        let with = |end: Option<i64>| has_returned(&[Some(Reported { end_there: end.map(Offset), ..AT_9 })]);
        assert!(with(Some(9)) && with(Some(10)) && !with(Some(8)) && !with(None));
    }
}
