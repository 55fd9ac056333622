//! Hints for events that are accepted, and whose sums are probably not what their sender expects. Gateways and
//! `strandline produce` pass every event through a [`Review`]. It changes no event.

use super::fields::Scalar;
use super::time_parts::may_name_zone;
use super::unread::blank;
use super::{Amount, Event, NormalisedEvent, Rules, RulesVersion};
use crate::pipeline::outdated;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{DefaultHasher, Hash, Hasher};
use strandline_input::{DecimalSign, Evidence, both_readings};

/// Number of events of one [`shape`] that are read a second time.
const EXAMINED: u32 = 20;
/// Number of shapes, and of identities, after which the earlier ones are forgotten.
const REMEMBERED: usize = 500_000;

/// A kind of hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum HintKind {
    Version,
    Batch,
    BlankAmount,
    UnreadAmount,
    CompetingAmount,
    DecimalSign,
    BlankTime,
    UnreadTime,
    Zone,
    Clock,
}

impl HintKind {
    /// Whether [`Columns`](super::Columns) settles it for a table, whose header and parameters say more than its rows.
    fn is_settled_by_table(self) -> bool {
        !matches!(self, HintKind::Version | HintKind::Zone | HintKind::Clock)
    }
}

/// The hints about the events of one request or file.
#[derive(Debug)]
pub struct Review<'r> {
    rules: &'r Rules,
    latest: &'r Rules,
    /// The first hint of each kind.
    hints: BTreeMap<HintKind, String>,
    /// Whether an amount such as `"12.50"` has shown how `"1.200"` is meant.
    has_decimal_point: bool,
    /// Number of examined events by shape.
    shapes: BTreeMap<u64, u32>,
    /// Digest of the text of the first event, by the digest of its identity.
    texts: BTreeMap<u64, u64>,
    /// Number of events that count as one with an earlier one of different text.
    merged: u64,
    /// Number of events that count as one with an earlier one of the same text.
    repeated: u64,
    /// Whether an event has had a time and no id.
    lacks_id: bool,
}

impl<'r> Review<'r> {
    /// Begins a review. `latest` are the same rules in the latest version.
    pub fn new(rules: &'r Rules, latest: &'r Rules) -> Self {
        Review {
            rules,
            latest,
            hints: BTreeMap::new(),
            has_decimal_point: false,
            shapes: BTreeMap::new(),
            texts: BTreeMap::new(),
            merged: 0,
            repeated: 0,
            lacks_id: false,
        }
    }

    /// Adds the event that hints call by this `number`. `found` is `None` if it is rejected.
    pub fn add(&mut self, number: u64, text: &str, found: Option<&NormalisedEvent>) {
        if let Some(found) = found {
            self.compare(text, found);
        }
        if self.shapes.len() >= REMEMBERED {
            self.shapes.clear();
        }
        let examined = self.shapes.entry(shape(text, found)).or_default();
        if *examined == EXAMINED {
            return;
        }
        *examined += 1;
        self.note(HintKind::Version, number, self.by_latest(text, found));
        if let Some(found) = found {
            self.examine(number, text, found);
        }
    }

    /// The hints about the events so far.
    pub fn hints(&self, is_table: bool) -> Vec<String> {
        let mut hints = Vec::new();
        for (kind, hint) in &self.hints {
            let is_settled = (is_table && kind.is_settled_by_table())
                || (*kind == HintKind::DecimalSign && self.has_decimal_point);
            if !is_settled {
                hints.push(hint.clone());
            }
        }
        hints.extend(if is_table { self.merged_rows() } else { self.merged_events() });
        hints
    }

    /// The hint about different events that count as one. Equal JSON is a retry, and needs none.
    fn merged_events(&self) -> Option<String> {
        if self.merged == 0 {
            return None;
        }
        let advice = match self.rules.version() {
            RulesVersion::V1 => outdated(RulesVersion::V1),
            _ => "give each an id, in a field such as \"id\" or one that ingest.rules.id_fields names"
                .to_owned(),
        };
        Some(format!(
            "{} events have the same client, metric, amount and time as an earlier one, and count once with it; if \
             they are different events: {advice}",
            self.merged
        ))
    }

    /// The hint about rows that count as one. Earlier rules may also merge a row with one of another file.
    fn merged_rows(&self) -> Option<String> {
        let count = self.merged + self.repeated;
        if self.rules.tells_rows_apart() {
            return (count > 0)
                .then(|| format!("{count} rows repeat an earlier row and its id, and count once with it"));
        }
        (count > 0 || self.lacks_id).then(|| {
            format!(
                "rows with the same client, metric, amount, time and id count once, also across files ({count} rows \
                 repeat one of this file), because {}",
                outdated(self.rules.version())
            )
        })
    }

    fn note(&mut self, kind: HintKind, number: u64, hint: Option<String>) {
        if let Some(hint) = hint {
            self.hints.entry(kind).or_insert_with(|| format!("event {number} {hint}"));
        }
    }

    fn examine(&mut self, number: u64, text: &str, found: &NormalisedEvent) {
        let rules = self.rules;
        let Ok(chosen) = rules.chosen_fields(text) else { return };
        let fields = Scalar::all_in(text);
        if let Some(list) = rules.batch(text, found) {
            let hint =
                format!("counts as one event although {list}; if those are events, send the list alone");
            self.note(HintKind::Batch, number, Some(hint));
        }
        if !found.is_log_line {
            self.examine_amount(number, &fields, chosen.amount.as_ref());
        }
        self.note(
            HintKind::BlankTime,
            number,
            blank(&fields, &rules.names.time_fields, chosen.time.as_ref()),
        );
        if found.has_time {
            self.note(HintKind::Zone, number, rules.unread_zone(&fields, &chosen, found.event.time_ms));
            self.note(HintKind::Clock, number, rules.unread_clock(&fields, &chosen, found.event.time_ms));
        } else {
            self.note(HintKind::UnreadTime, number, rules.unread_times(&fields));
        }
    }

    fn examine_amount(&mut self, number: u64, fields: &[Scalar], chosen: Option<&Scalar>) {
        self.note(HintKind::BlankAmount, number, blank(fields, &self.rules.config.amount_fields, chosen));
        let Some(amount) = chosen else {
            self.note(HintKind::UnreadAmount, number, self.rules.unread_amounts(fields));
            return;
        };
        self.note(HintKind::CompetingAmount, number, self.rules.competing_amounts(fields, amount));
        if !amount.is_text || self.rules.has_decimal_comma() {
            return;
        }
        self.has_decimal_point |= Evidence::of(&amount.text) == Evidence::Sign(DecimalSign::Point);
        let hint = both_readings(&amount.text).map(|both| {
            format!(
                "has the amount {:?}, which may be {both}, and is read with a decimal point; send it as a JSON \
                 number, or set rules.decimal_comma",
                amount.text
            )
        });
        self.note(HintKind::DecimalSign, number, hint);
    }

    /// Says that the latest version of the rules would read an event in another way.
    fn by_latest(&self, text: &str, found: Option<&NormalisedEvent>) -> Option<String> {
        if self.rules.version() == RulesVersion::LATEST {
            return None;
        }
        let own = found.map(|found| &found.event);
        let latest = self.latest.normalise(text, own.map_or(0, |own| own.time_ms));
        let what = match (own, latest.ok()) {
            (own, latest) if own == latest.as_ref() => return None,
            (None, _) if self.rules.normalise(text, 0).is_ok() => return None,
            (Some(own), Some(latest)) if own.amount == Amount::zero() && latest.amount != own.amount => {
                "has an amount that was not found, and such events count as 0"
            }
            _ => "would be read differently by the latest rules",
        };
        Some(format!("{what}: {}", outdated(self.rules.version())))
    }

    /// Counts the event if an earlier one has its identity.
    fn compare(&mut self, text: &str, found: &NormalisedEvent) {
        let is_always_new = found.is_log_line || (!found.has_time && found.own_id.is_none());
        if is_always_new {
            return;
        }
        self.lacks_id |= found.own_id.is_none();
        if self.texts.len() >= REMEMBERED {
            self.texts.clear();
        }
        let Event { client, metric, amount, time_ms } = &found.event;
        let identity = digest((&found.tenant, client, metric, amount, time_ms, &found.own_id));
        match self.texts.entry(identity) {
            Entry::Vacant(entry) => {
                entry.insert(digest(text));
            }
            Entry::Occupied(first) if *first.get() == digest(text) => self.repeated += 1,
            Entry::Occupied(_) => self.merged += 1,
        }
    }
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A digest of the features on which hints depend: the names of the fields, which of them are blank or 0, the decimal
/// places of strings, and zones. Examining every event would double the cost of reading it.
///
/// The text is only split at its quotes. An escaped quote gives an event another shape, which does no harm.
fn shape(text: &str, found: Option<&NormalisedEvent>) -> u64 {
    let mut hasher = DefaultHasher::new();
    found.map(|found| (found.has_amount, found.has_time)).hash(&mut hasher);
    let mut pieces = text.as_bytes().split(|byte| *byte == b'"').skip(1);
    let mut name: &[u8] = b"";
    while let (Some(string), Some(after)) = (pieces.next(), pieces.next()) {
        if let Some(value) = after.trim_ascii_start().strip_prefix(b":") {
            name = string;
            hasher.write(name);
            hasher.write_u8(value.iter().any(|byte| matches!(byte, b'1'..=b'9')).into());
        } else if matches!(string, b"" | b"AM" | b"PM") || may_name_zone(name) {
            hasher.write(string);
        } else if let Some(places) = string.iter().rev().take(5).position(|byte| *byte == b'.') {
            hasher.write_usize(places);
        }
    }
    hasher.finish()
}
