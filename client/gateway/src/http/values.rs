//! Bodies of senders that do not know this API, such as webhooks and log shippers (`?body=value`): each value
//! in the body becomes the value of a record, as it was sent. Pure.

use super::cloudevents::essence;
use crate::input::Rows;
use axum::http::HeaderMap;
use bytes::Bytes;
use serde_json::value::RawValue;
use strandline_operations::event::MAX_EVENTS;

/// A large body may have one value for so many of its bytes. fluent-bit cannot limit the number of lines in a batch,
/// and drops one that is refused.
const BYTES_PER_VALUE: usize = 40;

/// The values of a body.
#[derive(Debug)]
pub(crate) struct Values {
    pub(crate) values: Vec<Bytes>,
    /// The body is a value, and not a list of values.
    pub(crate) is_single: bool,
}

/// Splits a body into its values: the elements of a JSON array, JSON values, the rows of a table, or the lines
/// of any other text.
///
/// # Errors
/// The error in the body, and its place.
pub(crate) fn split(headers: &HeaderMap, body: &Bytes) -> Result<Values, String> {
    let most = MAX_EVENTS.max(body.len() / BYTES_PER_VALUE);
    let first = body.trim_ascii_start().first();
    let values = match (&*essence(headers), first) {
        ("text/csv" | "text/tab-separated-values", _) => rows(body, most)?,
        // A line of a log may begin with a bracket.
        ("text/plain", _) => lines(body, most),
        (_, Some(b'[')) => {
            let values: Vec<&RawValue> = serde_json::from_slice(body).map_err(not_json)?;
            let values = values.into_iter().take(most + 1);
            values.map(|value| body.slice_ref(value.get().as_bytes())).collect()
        }
        (_, Some(b'{')) => {
            let values = serde_json::Deserializer::from_slice(body).into_iter::<&RawValue>();
            let values = values.map(|value| value.map(|value| body.slice_ref(value.get().as_bytes())));
            values.take(most + 1).collect::<Result<_, _>>().map_err(not_json)?
        }
        _ => lines(body, most),
    };
    match values.len() {
        0 if first.is_none() => Err("the body is empty".to_owned()),
        count if count > most => {
            Err(format!("a body of this size can contain at most {most} values; split the batch"))
        }
        count => Ok(Values { values, is_single: count == 1 && first == Some(&b'{') }),
    }
}

fn not_json(error: serde_json::Error) -> String {
    format!("the body is not well-formed JSON: {error}; to store lines of text, send content-type text/plain")
}

fn rows(body: &[u8], most: usize) -> Result<Vec<Bytes>, String> {
    let mut rows = Rows::open(body, |_| true)?.bounded(body.len());
    let mut values = Vec::new();
    while values.len() <= most
        && let Some(row) = rows.next_event()?
    {
        values.push(row.into());
    }
    Ok(values)
}

/// The lines that are not blank, without their ends.
fn lines(body: &Bytes, most: usize) -> Vec<Bytes> {
    let lines = body.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let lines = lines.filter(|line| !line.trim_ascii().is_empty());
    lines.take(most + 1).map(|line| body.slice_ref(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_of_a_body_is_kept_as_it_was_sent() {
        let split = |kind: &str, body: &'static str| {
            let headers = HeaderMap::from_iter([("content-type".parse().unwrap(), kind.parse().unwrap())]);
            let found = split(&headers, &Bytes::from_static(body.as_bytes()))?;
            let values: Vec<String> =
                found.values.iter().map(|value| String::from_utf8(value.to_vec()).unwrap()).collect();
            Ok::<_, String>((values.join("|"), found.is_single))
        };
        for (kind, body, values, is_single) in [
            ("application/json", "{ \"value\": 1.50 }\n", "{ \"value\": 1.50 }", true),
            ("application/json", "[{\"log\":\"a\"}, 7]", "{\"log\":\"a\"}|7", false),
            ("application/json", "[]", "", false),
            ("application/x-ndjson", "{\"a\":1}\n{\"b\":2}\n", "{\"a\":1}|{\"b\":2}", false),
            ("text/plain", "[12:00] started\r\n\n{x\n", "[12:00] started|{x", false),
            ("", "<134>a syslog line", "<134>a syslog line", false),
            ("text/csv", "a;b\n1;2\n", "{\"a\":\"1\",\"b\":\"2\"}", false),
        ] {
            assert_eq!(split(kind, body), Ok((values.to_owned(), is_single)), "{body}");
        }
        assert!(split("application/json", "[12:00] started").unwrap_err().contains("text/plain"));
        assert!(split("application/json", " \n").unwrap_err().contains("empty"));
    }

    #[test]
    fn the_number_of_values_is_limited_by_the_size_of_the_body() {
        let many = |line: &str| split(&HeaderMap::new(), &line.repeat(2 * MAX_EVENTS).into());
        assert_eq!(
            many("{\"date\":1767225600.5,\"log\":\"a short line\"}\n").unwrap().values.len(),
            2 * MAX_EVENTS
        );
        assert!(many("{}\n").unwrap_err().contains("split the batch"));
    }
}
