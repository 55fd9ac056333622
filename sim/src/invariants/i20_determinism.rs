//! I20: the same seed gives the same run, byte for byte, in any process. Without this no failure could be
//! replayed. Source: hazards.md.
//!
//! Not a [`super::Invariant`], because a single run cannot violate it. `strandline-sim check-determinism`
//! runs each seed in two processes and compares their traces: every network write, log line, fault and client
//! event.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufRead, Read};

/// Name in reported violations.
pub const NAME: &str = "I20-determinism";

/// Number of equal lines shown before the first difference.
const CONTEXT: usize = 5;
/// Longest part of a line that is compared at once and shown.
const LINE_BYTES: u64 = 4_096;

/// First difference between two traces.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference {
    /// Line number, from 1.
    pub line: u64,
    /// The last lines that both traces share.
    pub before: Vec<String>,
    /// Line of the first trace, empty if it has ended.
    pub one: String,
    pub other: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  two more runs differ first in line {} of their traces:", self.line)?;
        for line in &self.before {
            writeln!(f, "      {line}")?;
        }
        let end = |line: &str| if line.is_empty() { "(the end)".to_owned() } else { line.to_owned() };
        writeln!(f, "    - {}", end(&self.one))?;
        write!(f, "    + {}", end(&self.other))
    }
}

/// Finds the first line in which two traces differ; `None` if they are equal.
///
/// # Errors
/// One of them cannot be read.
pub fn first_difference(mut one: impl BufRead, mut other: impl BufRead) -> io::Result<Option<Difference>> {
    let mut before = VecDeque::new();
    let mut number = 0;
    loop {
        let a = next_line(&mut one)?;
        let b = next_line(&mut other)?;
        number += 1;
        let text = |line: &[u8]| String::from_utf8_lossy(line).trim_end().to_owned();
        if a != b {
            let one = text(&a);
            let other = text(&b);
            return Ok(Some(Difference { line: number, before: before.into(), one, other }));
        }
        if a.is_empty() {
            return Ok(None);
        }
        if before.len() == CONTEXT {
            before.pop_front();
        }
        before.push_back(text(&a));
    }
}

/// Reads a line with its line break; empty at the end.
fn next_line(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    from.by_ref().take(LINE_BYTES).read_until(b'\n', &mut line)?;
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn difference(one: &str, other: &str) -> Option<Difference> {
        first_difference(one.as_bytes(), other.as_bytes()).unwrap()
    }

    #[test]
    fn equal_traces_do_not_differ() {
        assert_eq!(difference("", ""), None);
        assert_eq!(difference("a\nb\n", "a\nb\n"), None);
    }

    #[test]
    fn the_first_differing_line_is_shown_with_those_before_it() {
        let one: String = (1..=9).map(|n| format!("{n}\n")).collect();
        let found = difference(&one, &one.replace('8', "x")).unwrap();
        assert_eq!((found.line, found.one.as_str(), found.other.as_str()), (8, "8", "x"));
        assert_eq!(found.before, ["3", "4", "5", "6", "7"]);
        assert!(found.to_string().ends_with("    - 8\n    + x"));
    }

    #[test]
    fn a_trace_that_ends_early_differs_where_it_ends() {
        let found = difference("a\nb\n", "a\n").unwrap();
        assert_eq!((found.line, found.one.as_str(), found.other.as_str()), (2, "b", ""));
        assert!(found.to_string().contains("+ (the end)"));
    }
}
