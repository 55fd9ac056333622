//! Warnings for requests that succeed, and whose sums are probably not what the sender expects.

use crate::normalise::{Amount, EventId, Reason, Rules, RulesVersion};
use crate::pipeline::outdated;
use crate::submit::{Outcome, Submitted};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The warning for events that were read with `version`, if there is one. `latest` is the latest version of the
/// same rules.
pub(super) fn of(
    events: &[&RawValue],
    submitted: &[Submitted],
    version: RulesVersion,
    latest: &Rules,
) -> Option<String> {
    let is_latest = version == latest.version();
    let unread = if is_latest { 0 } else { unread(events, submitted, latest) };
    if unread > 0 {
        return Some(format!(
            "{unread} events have an amount that was not found, and count as 0: {}",
            outdated(version)
        ));
    }
    let count = merged(events, submitted);
    (count > 0).then(|| {
        let advice = match is_latest {
            true => "give each an id, in a field such as \"id\" or one that ingest.rules.id_fields names".to_owned(),
            false => outdated(version),
        };
        format!(
            "{count} events have the same client, metric, amount and time as another one of this request, and count \
             once with it although their text differs; if they are different events: {advice}"
        )
    })
}

/// Number of events that count as 0, and in which the latest rules find an amount or a reason to reject it.
fn unread(events: &[&RawValue], submitted: &[Submitted], latest: &Rules) -> usize {
    let zero = Amount::zero();
    let is_unread = |(text, one): &(&&RawValue, &Submitted)| match &one.outcome {
        Outcome::Settled { event, .. } if event.amount.as_ref() == Some(&zero) => {
            match latest.normalise(text.get(), event.time_ms) {
                Ok(found) => found.amount != zero,
                Err(rejection) => rejection.reason == Reason::InvalidAmount,
            }
        }
        _ => false,
    };
    events.iter().zip(submitted).filter(is_unread).count()
}

/// Number of events that count as one with an earlier one of different text.
fn merged(events: &[&RawValue], submitted: &[Submitted]) -> usize {
    let mut texts: BTreeMap<EventId, &str> = BTreeMap::new();
    let mut count = 0;
    for (event, one) in events.iter().zip(submitted) {
        count += usize::from(*texts.entry(one.id).or_insert(event.get()) != event.get());
    }
    count
}
