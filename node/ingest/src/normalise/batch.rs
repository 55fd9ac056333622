//! Recognises a list of events inside an object, such as `{"events":[…],"count":2}`, whatever the list is called.
//!
//! Only a gateway that admits an event rejects one. Records that are in the log already keep their meaning, so that
//! all stores agree.

use super::fields::{Fields, is_alike};
use super::nested::DATA_FIELDS;
use super::{Amount, Normalised, Reason, Rejection, Rules, RulesVersion, excerpt};
use serde_json::value::RawValue;

/// Levels of nested objects that are searched.
const MAX_DEPTH: usize = 4;
/// Objects of a list that are examined.
const EXAMINED: usize = 3;

impl Rules {
    /// Rejects an object that has a list of events, and no client, metric or time of its own.
    pub(crate) fn unless_batch(&self, text: &str, found: Normalised) -> Result<Normalised, Rejection> {
        let is_event = found.has_time || self.has_client(&found) || self.has_metric(&found);
        if is_event || self.version() == RulesVersion::V1 {
            return Ok(found);
        }
        let Some(list) = self.batch(text, &found) else { return Ok(found) };
        Err(Rejection::new(Reason::NotAnObject, format!("{list}; send an event for each, or the list alone")))
    }

    /// Describes a list of events that `outer` hides. The items of an order with its own amount are no such list.
    pub fn batch(&self, text: &str, outer: &Normalised) -> Option<String> {
        if outer.is_log_line || !text.contains('[') {
            return None;
        }
        let (path, count) = self.find_batch(text, outer, MAX_DEPTH)?;
        Some(format!("{} is a list of {count} object{}", excerpt(&path), if count == 1 { "" } else { "s" }))
    }

    fn find_batch(&self, text: &str, outer: &Normalised, depth: usize) -> Option<(String, usize)> {
        let below = depth.checked_sub(1)?;
        Fields::parse(text).ok()?.iter().find_map(|(name, text)| {
            if text.starts_with('{') {
                return self
                    .find_batch(text, outer, below)
                    .map(|(rest, count)| (format!("{name}.{rest}"), count));
            }
            let mut items: Vec<&RawValue> =
                serde_json::from_str(Some(text).filter(|it| it.starts_with('['))?).ok()?;
            items.retain(|item| item.get().starts_with('{'));
            let mut payloads = self.config.payload_fields.iter().map(String::as_str).chain(DATA_FIELDS);
            if items.len() == 1 && depth == MAX_DEPTH && payloads.any(|known| is_alike(known, name)) {
                // The rules have read this object.
                return None;
            }
            let length = Amount::from_event(&items.len().to_string()).ok()?;
            let has_own_amount = outer.has_amount && outer.event.amount != length;
            let mut found = items.iter().take(EXAMINED).filter_map(|item| self.identify(item.get(), 0).ok());
            let has_events = found.any(|item| {
                let parts =
                    [item.has_time, self.has_client(&item), item.has_amount || self.has_metric(&item)];
                let is_whole = parts.into_iter().filter(|has| *has).count() >= 2;
                is_whole && !(has_own_amount && outer.has_time) || item.has_amount && !has_own_amount
            });
            has_events.then(|| (name.to_owned(), items.len()))
        })
    }

    fn has_client(&self, found: &Normalised) -> bool {
        self.config.default_client.as_ref() != Some(&found.event.client)
    }

    fn has_metric(&self, found: &Normalised) -> bool {
        self.config.default_metric.as_ref() != Some(&found.event.metric)
    }
}

#[cfg(test)]
mod tests {
    use crate::normalise::{Rules, RulesConfig};

    #[test]
    fn a_list_of_events_is_rejected_or_named_under_any_name() {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let list = r#"[{"source":"a","amount":1200},{"source":"b","amount":500}]"#;
        for (text, is_rejected, is_named) in [
            (r#"{"events":LIST,"count":2}"#, true, true),
            (r#"{"result":{"rows":LIST},"total":57}"#, true, true),
            (r#"{"items":[{"amount":7}]}"#, true, true),
            (r#"{"source":"a","batch":LIST}"#, false, true),
            (r#"{"amount":30,"items":[{"name":"pen","price":10},{"name":"ink","price":20}]}"#, false, false),
            (r#"{"data":[{"amount":1}]}"#, false, false),
            (r#"{"amount":3,"tags":["a","b","c"]}"#, false, false),
        ] {
            let text = text.replace("LIST", list);
            let found = rules.identify(&text, 0).unwrap();
            assert_eq!(rules.batch(&text, &found).is_some(), is_named, "{text}");
            assert_eq!(rules.unless_batch(&text, found).is_err(), is_rejected, "{text}");
        }
    }
}
