//! Warnings for requests that succeed, and whose sums are probably not what the sender expects.

use crate::cluster_rules::ActiveRules;
use crate::normalise::{Amount, EventId, RulesVersion};
use crate::pipeline::outdated;
use crate::submit::Submitted;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Number of events of a request that are read a second time.
const EXAMINED: usize = 20;

/// The warnings for the events of a request.
pub(super) fn of(
    events: &[&RawValue],
    submitted: &[Submitted],
    rules: &ActiveRules,
    is_table: bool,
) -> Vec<String> {
    let examined = || events.iter().zip(submitted).enumerate();
    // Every event that counts as 0 is suspect.
    let is_zero = |one: &Submitted| one.found.as_ref().is_some_and(|found| !found.has_amount);
    let first = examined().take(EXAMINED);
    let mut examined =
        first.chain(examined().skip(EXAMINED).filter(|(_, (_, one))| is_zero(one)).take(EXAMINED));
    let misread = examined.find_map(|(at, (text, one))| {
        let unread = || rules.unread(text.get(), one.found.as_ref().filter(|_| !is_table)?);
        Some(format!("event {at} {}", by_latest(text.get(), one, rules).or_else(unread)?))
    });
    let count = merged(events, submitted, is_table);
    let merged = (count > 0).then(|| {
        let advice = match rules.version() {
            RulesVersion::V1 => outdated(RulesVersion::V1),
            _ => "give each an id, in a field such as \"id\" or one that ingest.rules.id_fields names".to_owned(),
        };
        format!(
            "{count} events have the same client, metric, amount and time as another one of this request, and count \
             once with it; if they are different events: {advice}"
        )
    });
    misread.into_iter().chain(merged).collect()
}

/// Says that the latest version of the rules would read an event in another way.
fn by_latest(text: &str, one: &Submitted, rules: &ActiveRules) -> Option<String> {
    if rules.version() == RulesVersion::LATEST {
        return None;
    }
    let own = one.found.as_ref().map(|found| &found.event);
    let latest =
        rules.in_force.rules_of(RulesVersion::LATEST).normalise(text, own.map_or(0, |own| own.time_ms));
    let what = match (own, latest.ok()) {
        (own, latest) if own == latest.as_ref() => return None,
        (None, _) if rules.normalise(text, 0).is_ok() => return None,
        (Some(own), Some(latest)) if own.amount == Amount::zero() && latest.amount != own.amount => {
            "has an amount that was not found, and such events count as 0"
        }
        _ => "would be read differently by the latest rules",
    };
    Some(format!("{what}: {}", outdated(rules.version())))
}

/// Number of events that count as one with an earlier one: of different text, or in another row of a table.
fn merged(events: &[&RawValue], submitted: &[Submitted], is_table: bool) -> usize {
    let mut firsts: BTreeMap<EventId, usize> = BTreeMap::new();
    let is_merged = |(at, one): &(usize, &Submitted)| {
        let first = *firsts.entry(one.id).or_insert(*at);
        one.found.is_some() && first != *at && (is_table || events[first].get() != events[*at].get())
    };
    submitted.iter().enumerate().filter(is_merged).count()
}
