//! Splits an export of OpenTelemetry logs in JSON (`resourceLogs`) into an event for each log record. Pure.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;

/// Members with which an export begins. Only logs are events.
const LOGS: &str = "resourceLogs";
const OTHERS: [&str; 2] = ["resourceMetrics", "resourceSpans"];

/// Bytes that the events of one request may have. Each repeats its resource and scope, so a small export can
/// describe gigabytes.
pub const MAX_SPLIT_BYTES: usize = 64 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Export<'a> {
    #[serde(borrow)]
    resource_logs: Vec<ResourceLogs<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResourceLogs<'a> {
    #[serde(borrow, default)]
    resource: Option<&'a RawValue>,
    #[serde(borrow, default)]
    scope_logs: Vec<ScopeLogs<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ScopeLogs<'a> {
    #[serde(borrow, default)]
    scope: Option<&'a RawValue>,
    #[serde(borrow, default)]
    log_records: Vec<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Resource<'a> {
    #[serde(borrow)]
    attributes: Vec<Attribute<'a>>,
}

#[derive(Deserialize)]
struct Attribute<'a> {
    #[serde(borrow)]
    key: Cow<'a, str>,
    #[serde(default)]
    value: AttributeValue,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AttributeValue {
    string_value: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Times<'a> {
    #[serde(borrow)]
    time_unix_nano: Option<&'a RawValue>,
    #[serde(borrow)]
    observed_time_unix_nano: Option<&'a RawValue>,
}

/// The event of one log record.
#[derive(Serialize)]
struct LogEvent<'a> {
    /// Name of the service, which is the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scope: Option<&'a RawValue>,
    log: &'a RawValue,
}

/// Whether the text is an export without any member, which the standard allows.
pub fn is_empty(text: &str) -> bool {
    text.bytes().filter(|byte| !byte.is_ascii_whitespace()).eq(*b"{}")
}

/// The events of an export, at most `most` of them; `None` if the text is another event. Their bytes are taken
/// from `room`.
///
/// # Errors
/// If the export has no logs, is damaged, or needs more room.
pub fn split(text: &str, most: usize, room: &mut usize) -> Result<Option<Vec<Box<RawValue>>>, String> {
    let begins_with = |member: &str| {
        let rest = text.strip_prefix('{').and_then(|rest| rest.trim_start().strip_prefix('"'));
        rest.and_then(|rest| rest.strip_prefix(member)).is_some_and(|rest| rest.starts_with('"'))
    };
    if let Some(member) = OTHERS.into_iter().find(|member| begins_with(member)) {
        return Err(format!("{member} are no events; send only logs ({LOGS}) of OpenTelemetry"));
    }
    if !begins_with(LOGS) {
        return Ok(None);
    }
    let export: Export<'_> = serde_json::from_str(text).map_err(|error| format!("{LOGS}: {error}"))?;
    let mut events = Vec::new();
    for of_resource in &export.resource_logs {
        let resource: Resource<'_> = of_resource
            .resource
            .and_then(|resource| serde_json::from_str(resource.get()).ok())
            .unwrap_or_default();
        let service = resource.attributes.into_iter().find(|attribute| attribute.key == "service.name");
        let source = service.and_then(|service| service.value.string_value);
        for of_scope in &of_resource.scope_logs {
            for log in of_scope.log_records.iter().take(most - events.len()) {
                let times: Times<'_> = serde_json::from_str(log.get()).unwrap_or_default();
                let is_set = |time: &&RawValue| !matches!(time.get(), "0" | "\"0\"" | "null");
                let event = LogEvent {
                    source: source.as_deref(),
                    time: times
                        .time_unix_nano
                        .filter(is_set)
                        .or(times.observed_time_unix_nano)
                        .filter(is_set),
                    resource: of_resource.resource,
                    scope: of_scope.scope,
                    log,
                };
                let event = serde_json::value::to_raw_value(&event).map_err(|error| error.to_string())?;
                *room = room.checked_sub(event.get().len()).ok_or(
                    "the log records are too large as events, each of which repeats its resource; send fewer at once",
                )?;
                events.push(event);
            }
        }
    }
    Ok(Some(events))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_resource_is_not_repeated_without_a_limit() {
        let text = format!(
            r#"{{"resourceLogs":[{{"resource":{{"name":"{}"}},"scopeLogs":[{{"logRecords":[{}]}}]}}]}}"#,
            "x".repeat(1000),
            ["{}"; 100].join(",")
        );
        let mut room = 150_000;
        assert_eq!(split(&text, 100, &mut room).unwrap().unwrap().len(), 100);
        assert!(split(&text, 100, &mut room).unwrap_err().contains("send fewer at once"));
    }

    #[test]
    fn an_export_is_an_event_for_each_log_record() {
        let split = |text: &str, most| split(text, most, &mut { MAX_SPLIT_BYTES });
        let text = r#"{"resourceLogs":[{"resource":{"attributes":[{"key":"service.name","value":{"stringValue":"shop"}}]},
            "scopeLogs":[{"logRecords":[{"timeUnixNano":"1767225600500000000","body":{"stringValue":"one"}},
            {"timeUnixNano":"0","observedTimeUnixNano":"1767225600600000000","body":{"stringValue":"two"}}]}]},
            {"scopeLogs":[{"scope":{},"logRecords":[{}]}]}]}"#;
        let events = split(text, 10).unwrap().unwrap();
        assert_eq!(events.len(), 3);
        let event: serde_json::Value = serde_json::from_str(events[1].get()).unwrap();
        assert_eq!((&event["source"], &event["time"]), (&"shop".into(), &"1767225600600000000".into()));
        assert_eq!(event["log"]["body"]["stringValue"], "two");
        assert_eq!(events[2].get(), r#"{"scope":{},"log":{}}"#);
        assert_eq!(split(text, 2).unwrap().unwrap().len(), 2);
        assert!(split(r#"{"client":"a"}"#, 10).unwrap().is_none());
        assert!(split(r#"{"resourceSpans":[]}"#, 10).unwrap_err().contains("resourceSpans are no events"));
    }
}
