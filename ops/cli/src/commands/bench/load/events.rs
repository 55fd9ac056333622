//! Contents of requests: JSON documents of one size, each different. Pure.
//!
//! ```text
//!  {"n":00000000000000042,"pad":"…"}                                                a record's value
//!  {"clientId":"load-42","metric":"load","amount":42,"timestamp":…,"pad":"…"}       an event for the ingest pipeline
//! ```
//!
//! The pipeline recognises resent events by client, metric, amount and time. The timestamp of an event is
//! therefore the start of the run plus its number in milliseconds, so that no two events are the same, even
//! in consecutive runs.

use std::io::Write;

/// Number of different clients in the events.
const CLIENTS: u64 = 100;
/// Size of an event with the longest possible numbers and without padding.
const EVENT_BYTES_MIN: usize = 100;
const VALUE_BYTES_MIN: usize = 40;

/// Format of the records in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    /// The documents themselves, one for each record.
    Value,
    /// `{"value":…}`, or an array of them: `POST /produce`.
    Produce,
    /// Events for the ingest pipeline, or an array of them.
    Ingest,
}

/// Generates documents.
#[derive(Clone, Debug)]
pub struct Events {
    pub shape: BodyFormat,
    /// Size of a document in bytes.
    size: usize,
    /// Milliseconds since 1970.
    started_ms: i64,
    /// Number of different keys; 0 for records without a key.
    pub keys: u64,
}

impl Events {
    /// Creates a generator of documents of `size` bytes.
    ///
    /// # Errors
    /// `size` is too small. The message names the minimum.
    pub fn new(shape: BodyFormat, size: usize, keys: u64, started_ms: i64) -> Result<Events, String> {
        let least = if shape == BodyFormat::Ingest { EVENT_BYTES_MIN } else { VALUE_BYTES_MIN };
        if size < least {
            return Err(format!("--size must be at least {least}, so that each document can be different"));
        }
        Ok(Events { shape, size, started_ms, keys })
    }

    /// Size of a document in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The key of all records of request `n`, if records have one.
    pub fn key(&self, n: u64) -> Option<String> {
        (self.keys > 0).then(|| format!("key-{:08}", n % self.keys))
    }

    /// Appends document `n`, which has exactly `size` bytes.
    pub fn document(&self, n: u64, out: &mut Vec<u8>) {
        let begun = out.len();
        // Writing to memory does not fail.
        let _ = match self.shape {
            BodyFormat::Value | BodyFormat::Produce => write!(out, r#"{{"n":{n},"pad":""#),
            BodyFormat::Ingest => write!(
                out,
                r#"{{"clientId":"load-{}","metric":"load","amount":{},"timestamp":{},"pad":""#,
                n % CLIENTS,
                n % 1_000_000,
                self.started_ms.saturating_add_unsigned(n),
            ),
        };
        out.resize((begun + self.size).saturating_sub(2).max(out.len()), b'x');
        out.extend_from_slice(br#""}"#);
    }

    /// Appends the body of request `n` with `count` records, at least 1.
    pub fn body(&self, n: u64, count: u64, out: &mut Vec<u8>) {
        let key = self.key(n);
        if count > 1 {
            out.push(b'[');
        }
        for i in 0..count {
            if i > 0 {
                out.push(b',');
            }
            if self.shape == BodyFormat::Produce {
                out.extend_from_slice(b"{");
                if let Some(key) = &key {
                    let _ = write!(out, r#""key":"{key}","#);
                }
                out.extend_from_slice(br#""value":"#);
                self.document(n * count + i, out);
                out.push(b'}');
            } else {
                self.document(n * count + i, out);
            }
        }
        if count > 1 {
            out.push(b']');
        }
    }

    /// Size of the body of a request with `count` records, in bytes. All of them have the same size.
    pub fn body_bytes(&self, count: u64) -> usize {
        let mut body = Vec::new();
        self.body(0, count, &mut body);
        body.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::collections::BTreeSet;

    const STARTED: i64 = 1_795_460_000_000;

    #[test]
    fn documents_are_json_of_one_size_and_all_different() {
        for (shape, size) in [(BodyFormat::Value, 40), (BodyFormat::Produce, 200), (BodyFormat::Ingest, 100)]
        {
            let events = Events::new(shape, size, 0, STARTED).unwrap();
            let numbers = [0, 1, 99, 100, 1_000_000, 12_345_678_901];
            let all: BTreeSet<Vec<u8>> = numbers
                .iter()
                .map(|n| {
                    let mut document = Vec::new();
                    events.document(*n, &mut document);
                    assert_eq!(document.len(), size, "{}", String::from_utf8_lossy(&document));
                    serde_json::from_slice::<Value>(&document).unwrap();
                    document
                })
                .collect();
            assert_eq!(all.len(), numbers.len());
            assert!(Events::new(shape, 39, 0, STARTED).unwrap_err().contains("--size"));
        }
    }

    #[test]
    fn bodies_are_what_the_gateway_takes_and_have_one_length() {
        let events = Events::new(BodyFormat::Produce, 200, 7, STARTED).unwrap();
        for (request, count) in [(0, 1), (123_456, 1), (5, 3), (99_999, 3)] {
            let mut body = Vec::new();
            events.body(request, count, &mut body);
            assert_eq!(body.len(), events.body_bytes(count));
            let found: Value = serde_json::from_slice(&body).unwrap();
            let all = if count == 1 { vec![found] } else { found.as_array().unwrap().clone() };
            assert_eq!(all.len() as u64, count);
            for (event, n) in all.iter().zip(request * count..) {
                assert_eq!(event["value"]["n"], n);
                assert_eq!(event["key"], format!("key-{:08}", request % 7));
            }
        }
        let events = Events::new(BodyFormat::Ingest, 150, 0, STARTED).unwrap();
        let mut body = Vec::new();
        events.body(41, 2, &mut body);
        let found: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!((&found[1]["amount"], &found[1]["timestamp"]), (&83.into(), &(STARTED + 83).into()));
    }
}
