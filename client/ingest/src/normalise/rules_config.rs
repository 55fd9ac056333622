//! The configuration of the rules, and its defaults.

use super::version::RulesVersion;
use serde::{Deserialize, Serialize};

/// Keys of the table `[ingest.rules]`. Missing keys have their default. Where it is `None`, it depends on the
/// [version](RulesVersion) of the rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RulesConfig {
    /// Names of a nested object that may contain the fields of the event.
    pub payload_fields: Vec<String>,
    /// Names of the client field, in order of preference.
    pub client_fields: Vec<String>,
    /// Names of the metric field.
    pub metric_fields: Vec<String>,
    /// Names of the amount field.
    pub amount_fields: Vec<String>,
    /// Names of the time field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_fields: Option<Vec<String>>,
    /// Names of fields with an id assigned by the sender. Events with different ids are different events
    /// even if everything else is equal. If empty, such ids are ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_fields: Option<Vec<String>>,
    /// Headers of an HTTP request in which webhooks send the id of a delivery, and repeat it when they send the
    /// event again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_headers: Option<Vec<String>>,
    /// Additional time formats, in the notation of strftime.
    pub time_formats: Vec<String>,
    /// Zone of times without an offset, in events and in queries, such as `Europe/Berlin`. UTC if `None`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Whether amounts in strings use a decimal comma, as in `1.200,50`. JSON numbers always have a decimal
    /// point.
    pub decimal_comma: bool,
    /// Client of events without one. If `None` or empty, they are rejected.
    pub default_client: Option<String>,
    /// Metric of events without one. If `None` or empty, they are rejected.
    pub default_metric: Option<String>,
    /// Amount of events without one. If `None` or empty, they are rejected.
    pub default_amount: Option<String>,
    /// Whether events without a time get the time of their arrival. Otherwise they are rejected.
    pub default_time_is_arrival: bool,
    /// Maximum length of a client or metric, in bytes.
    pub max_name_bytes: usize,
    /// Maximum size of an event as it was sent, in bytes.
    pub max_event_bytes: usize,
}

impl Default for RulesConfig {
    fn default() -> Self {
        RulesConfig {
            payload_fields: names(&["payload"]),
            client_fields: names(&["source", "client_id", "clientId", "client", "origin"]),
            metric_fields: names(&["metric", "event_type", "type", "eventType", "name"]),
            amount_fields: names(&["amount", "value", "count", "quantity", "total", "price"]),
            time_fields: None,
            id_fields: None,
            id_headers: None,
            time_formats: Vec::new(),
            time_zone: None,
            decimal_comma: false,
            default_client: Some("unknown".into()),
            default_metric: Some("unknown".into()),
            default_amount: Some("0".into()),
            default_time_is_arrival: true,
            max_name_bytes: 256,
            max_event_bytes: 64 << 10,
        }
    }
}

impl RulesConfig {
    /// The keys that follow the version of the rules because they are not set, with their latest defaults.
    pub(crate) fn versioned_defaults(&self) -> Vec<(&'static str, Vec<String>)> {
        let latest = VersionedNames::new(self, RulesVersion::LATEST);
        let all = [
            ("time_fields", &self.time_fields, latest.time_fields),
            ("id_fields", &self.id_fields, latest.id_fields),
            ("id_headers", &self.id_headers, latest.id_headers),
        ];
        all.into_iter().filter(|(_, set, _)| set.is_none()).map(|(key, _, names)| (key, names)).collect()
    }
}

/// Lists of names whose default depends on the version of the rules.
#[derive(Clone, Debug)]
pub(super) struct VersionedNames {
    pub(super) time_fields: Vec<String>,
    pub(super) id_fields: Vec<String>,
    pub(super) id_headers: Vec<String>,
}

impl VersionedNames {
    pub(super) fn new(config: &RulesConfig, version: RulesVersion) -> Self {
        let is_first = version == RulesVersion::V1;
        let chosen = |set: &Option<Vec<String>>, first: &[&str], more: &[&str]| match set {
            Some(set) => set.clone(),
            None if is_first => names(first),
            None => names(&[first, more].concat()),
        };
        VersionedNames {
            time_fields: chosen(
                &config.time_fields,
                &["timestamp", "time", "date", "created_at", "createdAt", "ts"],
                &["created", "occurred_at", "event_time"],
            ),
            id_fields: chosen(
                &config.id_fields,
                &[],
                &[
                    "id",
                    "event_id",
                    "uuid",
                    "message_id",
                    "transaction_id",
                    "payment_id",
                    "order_id",
                    "order_number",
                    "invoice_id",
                    "invoice_number",
                ],
            ),
            id_headers: chosen(
                &config.id_headers,
                &[],
                &["webhook-id", "x-github-delivery", "x-shopify-event-id"],
            ),
        }
    }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_shows_the_defaults() {
        let page = include_str!("../../../../ops/docs/develop/ingest.md");
        let toml = page.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
        let shown = crate::IngestConfig::from_toml(toml).unwrap().rules;
        let all = |config: &RulesConfig| format!("{:?}", VersionedNames::new(config, RulesVersion::LATEST));
        assert_eq!(all(&shown), all(&RulesConfig::default()));
        let time_fields = None;
        let id_fields = None;
        let id_headers = None;
        let rest = RulesConfig { time_fields, id_fields, id_headers, ..shown };
        assert_eq!(rest, RulesConfig::default());
    }
}
