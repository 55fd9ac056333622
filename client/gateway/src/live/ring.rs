//! The latest messages of a run, and the positions of their readers. Pure.
//!
//! A message in wire format (server-sent events, as defined by the HTML standard):
//!
//! ```text
//! id: 9f3a2c01b4d5e6f7-128      run, number of the message
//! event: tick
//! data: {…}                     one line of JSON
//! ```

use bytes::Bytes;
use std::collections::VecDeque;
use std::fmt;

/// Maximum number of messages: about five minutes.
const MESSAGES: usize = 400;
/// Maximum size of all messages, in bytes.
const BYTES: usize = 1 << 20;

/// Position of a reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// The reader has received nothing.
    Start,
    /// The reader has received the messages of `run` up to and including `last`.
    After { run: u64, last: u64 },
}

impl Position {
    /// Parses the header `Last-Event-ID`. Anything invalid is [`Position::Start`].
    pub(super) fn parse(id: &str) -> Position {
        let position = id.split_once('-').and_then(|(run, last)| {
            Some(Position::After { run: u64::from_str_radix(run, 16).ok()?, last: last.parse().ok()? })
        });
        position.unwrap_or(Position::Start)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Position::Start => Ok(()),
            Position::After { run, last } => write!(f, "{run:016x}-{last}"),
        }
    }
}

/// The latest messages, oldest first, numbered without gaps.
#[derive(Debug)]
pub(super) struct Ring {
    run: u64,
    /// Number of the next message; the first is 1.
    next: u64,
    messages: VecDeque<Bytes>,
    bytes: usize,
}

impl Ring {
    pub(super) fn new(run: u64) -> Ring {
        Ring { run, next: 1, messages: VecDeque::new(), bytes: 0 }
    }

    /// Id of the run.
    pub(super) fn run(&self) -> u64 {
        self.run
    }

    /// Adds a message and drops the oldest ones if necessary.
    pub(super) fn push(&mut self, kind: &str, json: &[u8]) {
        let position = Position::After { run: self.run, last: self.next };
        let message = message(&position, kind, json);
        self.next += 1;
        self.bytes += message.len();
        self.messages.push_back(message);
        while self.messages.len() > MESSAGES || (self.bytes > BYTES && self.messages.len() > 1) {
            self.bytes -= self.messages.pop_front().map_or(0, |oldest| oldest.len());
        }
    }

    /// The position of a reader that has received everything.
    pub(super) fn end(&self) -> Position {
        Position::After { run: self.run, last: self.next - 1 }
    }

    /// All messages after `position`, in order; `None` if some were dropped, or `position` belongs to another
    /// run.
    pub(super) fn after(&self, position: &Position) -> Option<Bytes> {
        let Position::After { run, last } = *position else { return None };
        let first = self.next - self.messages.len() as u64;
        if run != self.run || last >= self.next || last + 1 < first {
            return None;
        }
        let passed = usize::try_from(last + 1 - first).ok()?;
        let mut messages = self.messages.iter().skip(passed);
        match (messages.next(), messages.len()) {
            (None, _) => Some(Bytes::new()),
            // The common case: one message, whose memory all readers share.
            (Some(only), 0) => Some(only.clone()),
            (Some(_), _) => {
                let all: Vec<&[u8]> = self.messages.iter().skip(passed).map(|m| &m[..]).collect();
                Some(all.concat().into())
            }
        }
    }
}

/// Formats a message. The JSON must not contain line breaks.
pub(super) fn message(position: &Position, kind: &str, json: &[u8]) -> Bytes {
    let mut text = format!("id: {position}\nevent: {kind}\ndata: ").into_bytes();
    text.extend_from_slice(json);
    text.extend_from_slice(b"\n\n");
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(last: u64) -> Position {
        Position::After { run: 7, last }
    }

    #[test]
    fn a_returning_reader_gets_exactly_the_missed_messages() {
        let mut ring = Ring::new(7);
        assert_eq!(ring.after(&position(0)), Some(Bytes::new()), "nothing was sent so far");
        (1..=5).for_each(|n| ring.push("tick", format!("{n}").as_bytes()));
        assert_eq!(ring.after(&position(5)), Some(Bytes::new()));
        assert_eq!(ring.after(&position(4)).unwrap(), "id: 0000000000000007-5\nevent: tick\ndata: 5\n\n");
        let missed = String::from_utf8(ring.after(&position(2)).unwrap().to_vec()).unwrap();
        let data: Vec<_> = missed.lines().filter_map(|line| line.strip_prefix("data: ")).collect();
        assert_eq!(data, ["3", "4", "5"]);
        assert_eq!(ring.end(), position(5));
        assert_eq!(Position::parse(&ring.end().to_string()), ring.end());
    }

    #[test]
    fn invalid_positions_and_those_of_other_runs_are_unknown() {
        let mut ring = Ring::new(7);
        ring.push("tick", b"1");
        assert_eq!(ring.after(&Position::After { run: 8, last: 1 }), None);
        assert_eq!(ring.after(&position(2)), None);
        for id in ["", "x", "7", "7-", "-1", "7-x", "zz-1", "7-99999999999999999999"] {
            assert_eq!(Position::parse(id), Position::Start, "{id}");
        }
        assert_eq!(ring.after(&Position::Start), None);
        assert_eq!(ring.after(&position(u64::MAX)), None);
    }

    #[test]
    fn old_messages_are_dropped_by_number_and_size() {
        let mut ring = Ring::new(7);
        (0..MESSAGES + 10).for_each(|_| ring.push("tick", b"1"));
        assert_eq!(ring.messages.len(), MESSAGES);
        assert_eq!(ring.after(&position(9)), None, "message 10 is gone");
        assert!(ring.after(&position(10)).is_some());
        let large = vec![b'1'; BYTES / 4];
        (0..10).for_each(|_| ring.push("cluster", &large));
        assert!(ring.bytes <= BYTES && ring.messages.len() == 3, "{} bytes", ring.bytes);
        ring.push("cluster", &vec![b'1'; 2 * BYTES]);
        assert_eq!(ring.messages.len(), 1, "a message larger than the ring is kept alone");
    }
}
