//! Recognises a list of events inside an object, such as `{"events":[…],"count":2}`, whatever the list is called.
//!
//! Such an object is rejected only before it is written. Records that are in the log already keep their meaning, so
//! that all stores agree.
//!
//! So a wrapper that another producer writes to `ingest.events` counts as one event. `strandline produce` rejects it,
//! and does not write it.

use super::fields::{Fields, is_alike};
use super::nested::DATA_FIELDS;
use super::{Amount, NormalisedEvent, Reason, Rejection, Rules, RulesVersion, excerpt};
use serde_json::value::RawValue;
use std::fmt;

/// Levels of nested objects that are searched.
const MAX_DEPTH: usize = 4;
/// Objects of a list that are examined.
const EXAMINED: usize = 3;
/// Names of the list in a page of results, whose `count` or `total` is the number of results on all pages.
const PAGE_LISTS: [&str; 6] = ["data", "events", "hits", "records", "results", "rows"];

/// A list of objects that may be events.
pub(super) struct Batch<'a> {
    path: String,
    items: Vec<&'a RawValue>,
}

impl fmt::Display for Batch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.items.len();
        write!(f, "{} is a list of {count} object{}", excerpt(&self.path), if count == 1 { "" } else { "s" })
    }
}

impl Rules {
    /// Passes on an event that is more than the wrapper of a list.
    ///
    /// # Errors
    /// If it has a list of events, and no id, client, metric, amount or time of its own.
    pub fn unless_batch(&self, text: &str, found: NormalisedEvent) -> Result<NormalisedEvent, Rejection> {
        let is_event =
            found.has_time || found.own_id.is_some() || self.has_client(&found) || self.has_metric(&found);
        if is_event || self.version() == RulesVersion::V1 {
            return Ok(found);
        }
        match self.batch(text, &found) {
            Some(list) if !self.has_own_amount(text, &found, &list) => Err(Rejection::new(
                Reason::NotAnObject,
                format!("{list}; send an event for each, or the list alone"),
            )),
            _ => Ok(found),
        }
    }

    /// Tells the total of an order from the number of results that a wrapper has under the same name.
    fn has_own_amount(&self, text: &str, outer: &NormalisedEvent, list: &Batch<'_>) -> bool {
        let items: Vec<NormalisedEvent> =
            list.items.iter().filter_map(|item| self.identify(item.get(), 0).ok()).collect();
        let has_whole_events = items.iter().any(|item| self.is_whole(item));
        let Some(field) = self.chosen_fields(text).ok().and_then(|chosen| chosen.amount) else {
            return !self.defaults_to_zero() && !has_whole_events;
        };
        let mut sum = Amount::zero();
        items.iter().for_each(|item| sum.add(&item.event.amount));
        let Ok(number) = field.text.parse::<usize>() else { return true };
        let is_length = number == list.items.len() && (has_whole_events || is_alike(&field.name, "count"));
        // The lines of an order do not name clients.
        let has_clients = items.iter().any(|item| self.has_client(item));
        sum == outer.event.amount || !(is_length || has_clients)
    }

    /// Finds a list of events that `outer` hides. The items of an order with its own amount are no such list.
    pub(super) fn batch<'a>(&self, text: &'a str, outer: &NormalisedEvent) -> Option<Batch<'a>> {
        if outer.is_log_line || !text.contains('[') {
            return None;
        }
        self.find_batch(text, outer, MAX_DEPTH)
    }

    fn find_batch<'a>(&self, text: &'a str, outer: &NormalisedEvent, depth: usize) -> Option<Batch<'a>> {
        let below = depth.checked_sub(1)?;
        Fields::parse(text).ok()?.iter().find_map(|(name, text)| {
            if text.starts_with('{') {
                return self
                    .find_batch(text, outer, below)
                    .map(|list| Batch { path: format!("{name}.{}", list.path), ..list });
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
            let is_page = !outer.has_time && PAGE_LISTS.iter().any(|known| is_alike(known, name));
            let has_own_amount = outer.has_amount && outer.event.amount != length && !is_page;
            let mut found = items.iter().take(EXAMINED).filter_map(|item| self.identify(item.get(), 0).ok());
            let has_events = found.any(|item| {
                self.is_whole(&item) && !(has_own_amount && outer.has_time)
                    || item.has_amount && !has_own_amount
            });
            has_events.then(|| Batch { path: name.to_owned(), items })
        })
    }

    /// Whether an item has enough parts to be an event by itself.
    fn is_whole(&self, item: &NormalisedEvent) -> bool {
        let parts = [item.has_time, self.has_client(item), item.has_amount || self.has_metric(item)];
        parts.into_iter().filter(|has| *has).count() >= 2
    }

    fn has_client(&self, found: &NormalisedEvent) -> bool {
        self.config.default_client.as_ref() != Some(&found.event.client)
    }

    fn has_metric(&self, found: &NormalisedEvent) -> bool {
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
            (r#"{"order_id":"A1","total":2,"lines":LIST}"#, false, true),
            (r#"{"total":119,"lines":[{"date":"2024-01-15","amount":100}]}"#, false, true),
            (r#"{"total":1,"items":[{"sku":"sticker","price":0.84}]}"#, false, true),
            (r#"{"total":1700,"payments":LIST}"#, false, true),
            (r#"{"total":1,"rows":[{"date":"2024-01-15","amount":100}]}"#, true, true),
            (r#"{"count":250,"next":null,"results":[{"id":1,"amount":7}]}"#, false, true),
            (r#"{"count":1,"rows":[{"amount":100}]}"#, true, true),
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
