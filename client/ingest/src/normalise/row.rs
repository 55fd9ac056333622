//! The identity of the rows of a table, since version 4 of the rules.
//!
//! Statements have days without times, and often no ids, so client, metric, amount and time do not tell their rows
//! apart. A row without an id is identified by all its cells, and by the number of equal rows above it. A row with an
//! id keeps the identity that it would have as JSON, so a later export may change its other cells. Different rows
//! with one such identity, like the items of an order, are numbered.
//!
//! Saving a file in another way must not change an identity, so cells are compared by their values. The digest is a
//! stored format: a rebuild computes it again for the records of `strandline produce`.

use super::columns::UNUSED;
use super::event_time::time_of_day;
use super::fields::{Fields, Value, letters};
use super::{Amount, EventId, NormalisedEvent, Rules, composed, format_time, time};
use jiff::fmt::strtime;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use strandline_input::{DecimalSign, Evidence, plain_amount, trimmed, without_separators};

/// Equal rows are counted among at least half as many different rows above them.
const REMEMBERED: usize = 1_000_000;

/// The facts about a row that decide which other rows are the same event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableRow {
    /// Digest of the cells other than client, metric, amount and time.
    pub(super) cells: EventId,
    /// Whether the sender has given the row an id.
    pub(super) has_id: bool,
    /// Whether the cells are a part of the identity. It then differs from that of the same event in JSON, and from
    /// that of the row in earlier versions of the rules.
    pub is_identified_by_cells: bool,
}

/// The same facts about a row whose values the rules cannot read.
pub(super) struct RejectedRow {
    /// Digest of all cells.
    pub(super) cells: EventId,
    /// For a row with an id: that id, and the digest of the cells that will be a part of its identity.
    pub(super) identity: Option<(String, EventId)>,
}

/// Numbers the rows of one table that have the same identity.
#[derive(Debug, Default)]
pub struct RowCounter {
    recent: HashMap<u64, u64>,
    older: HashMap<u64, u64>,
}

impl RowCounter {
    /// Adds the next row, and returns its number for [`NormalisedEvent::after_equal_ones`].
    pub fn add(&mut self, found: &NormalisedEvent) -> u64 {
        let Some(row) = found.row else { return 0 };
        if !row.has_id || found.is_log_line {
            return self.count(key_of(found.id()));
        }
        self.add_with_id(key_of(found.id()), row.cells)
    }

    /// Adds a row that the rules reject, and returns the number that it would have if they could read its values. After
    /// a resubmission, it is therefore the same event as in a later upload of its file.
    pub fn add_rejected(&mut self, rules: &Rules, text: &str) -> u64 {
        match rules.describe_rejected_row(text) {
            Ok(RejectedRow { cells, identity: Some(identity) }) => self.add_with_id(key_of(identity), cells),
            Ok(RejectedRow { cells, identity: None }) => self.count(key_of(cells)),
            Err(_) => self.count(key_of(text)),
        }
    }

    /// Numbers the different rows of one identity. The id shows that a row which is equal in every cell is a copy.
    fn add_with_id(&mut self, identity: u64, cells: EventId) -> u64 {
        let copy = key_of((identity, cells));
        let number = match self.get(copy) {
            Some(number) => number,
            None => self.count(identity),
        };
        self.insert(copy, number);
        number
    }

    fn count(&mut self, key: u64) -> u64 {
        let earlier = self.get(key).unwrap_or(0);
        self.insert(key, earlier + 1);
        earlier
    }

    fn get(&self, key: u64) -> Option<u64> {
        self.recent.get(&key).or_else(|| self.older.get(&key)).copied()
    }

    fn insert(&mut self, key: u64, value: u64) {
        if self.recent.len() >= REMEMBERED {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, value);
    }
}

fn key_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Digest of the chosen cells that are not blank, whatever their order and the spelling of their names.
pub(super) fn digest_of_cells(row: &Fields<'_>, is_chosen: &dyn Fn(&str) -> bool) -> EventId {
    let mut cells = Vec::new();
    for (name, json) in row.iter() {
        if !is_chosen(name) {
            continue;
        }
        let value = match Value::of(json) {
            Value::Text(text) => canonical(trimmed(&text)),
            _ => canonical(json),
        };
        if !value.is_empty() {
            let name = composed(name.strip_suffix(UNUSED).unwrap_or(name));
            cells.push((letters(&name).collect::<String>(), value));
        }
    }
    cells.sort_unstable();
    EventId::of(&serde_json::to_vec(&cells).expect("strings are JSON"))
}

/// The value of a cell, without the differences that a spreadsheet makes when it saves the file again.
fn canonical(cell: &str) -> String {
    if let Some(value) =
        number(cell).or_else(|| date(cell)).or_else(|| date_in_words(cell)).or_else(|| clock(cell))
    {
        return value;
    }
    composed(cell).to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// An ambiguous number such as `1.200` or `1,200` is read with a decimal point, as a workbook has it.
fn number(cell: &str) -> Option<String> {
    let converted = plain_amount(cell);
    let cell = converted.as_deref().unwrap_or(cell);
    let plain = match Evidence::of(cell) {
        Evidence::Sign(DecimalSign::Point) | Evidence::Ambiguous => cell.replace(',', ""),
        Evidence::Sign(DecimalSign::Comma) | Evidence::None => without_separators(cell, true)?.into_owned(),
    };
    Some(Amount::from_event(&plain).ok()?.to_string())
}

/// A date of three numbers, perhaps with a time of day. One cell does not show whether the day or the month comes
/// first, so their order is dropped.
fn date(cell: &str) -> Option<String> {
    let (day, time) = cell.split_once([' ', 'T']).unwrap_or((cell, "00:00"));
    let mut numbers: Vec<u16> =
        day.split(['-', '.', '/']).map(|part| part.parse().ok()).collect::<Option<_>>()?;
    numbers.sort_unstable();
    let [low @ 1..=12, high @ 1..=31, year @ 1900..=2199] = numbers[..] else { return None };
    Some(format!("{year}-{low}-{high} {}", clock(time)?))
}

/// A date such as `15 Mar 2024`.
fn date_in_words(cell: &str) -> Option<String> {
    // Trying all formats on every text would be slow.
    let mut beginnings = cell.split([' ', '-']).take(2).filter_map(|word| word.get(..3));
    if !beginnings.any(|beginning| strtime::parse("%b", beginning).is_ok()) {
        return None;
    }
    let moment = time::parse(cell, &[]).ok()?;
    date(format_time(moment.ms).trim_end_matches('Z'))
}

fn clock(cell: &str) -> Option<String> {
    if !cell.contains(':') {
        return None;
    }
    Some(format!("T{}", time_of_day(cell)?))
}

#[cfg(test)]
mod tests {
    use super::super::{ColumnChoice, Columns, RulesConfig};
    use super::*;
    use std::collections::BTreeSet;
    use strandline_input::Decimals;

    const STATEMENT: &str =
        "Date,Text,Amount,Balance,Valuta\n2024-03-15,Café Nord,-4.50,\"1,095.50\",2024-03-04\n";

    fn ids(table: &str) -> BTreeSet<EventId> {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let choice = ColumnChoice::default();
        let mut table = Columns::open(table.as_bytes(), &rules, &choice, Decimals::Unknown, None).unwrap();
        let mut counter = RowCounter::default();
        let mut ids = BTreeSet::new();
        while let Some(text) = table.next_event().unwrap() {
            let found = rules.identify_row(&text, 0).unwrap();
            let number = counter.add(&found);
            ids.insert(found.after_equal_ones(number).id());
        }
        ids
    }

    #[test]
    fn a_row_keeps_its_identity_when_its_file_is_saved_in_another_way() {
        for saved in [
            "Date,Text,Amount,Balance,Valuta\n15-Mar-24,CAFÉ NORD,4.50-,\"$1,095.50\",\"March 4, 2024\"\n",
            "valuta;BALANCE;amount;text;date\r\n04.03.2024;1.095,50;-4,50; Café  Nord ;15.03.2024\r\n",
            "Date\tText\tAmount\tBalance\tValuta\tNote\n3/15/2024\tCafe\u{301} Nord\t(4.5)\t1095.5\t3/4/2024\t \n",
            "Date,Text,Amount,Balance,Valuta\n2024-03-15T00:00:00,Café Nord,-$4.50,\u{fffe}1095.5,2024-03-04T00:00:00\n",
        ] {
            assert_eq!(ids(saved), ids(STATEMENT), "{saved}");
        }
    }

    #[test]
    fn rows_that_differ_in_a_cell_are_different_events() {
        for (cell, other) in [("Nord", "Süd"), ("1,095.50", "109.55"), ("03-04", "03-05"), ("Text", "Payee")]
        {
            assert_ne!(ids(&STATEMENT.replace(cell, other)), ids(STATEMENT), "{other}");
        }
        assert_ne!(ids("ts,amount,from,to\n1,5,a,b\n"), ids("ts,amount,from,to\n1,5,b,a\n"));
    }

    #[test]
    fn equal_rows_count_each_and_overlapping_statements_share_them() {
        let first = ids("ts,amount,text\n1,5,tea\n2,5,tea\n");
        let second = ids("ts,amount,text\n3,5,tea\n2,5,tea\n2,5,tea\n");
        assert_eq!(second.len(), 3);
        assert_eq!(first.union(&second).count(), 4);
    }

    #[test]
    fn the_items_of_an_order_count_each_and_a_later_export_may_change_their_cells() {
        let open = ids("order_id,ts,amount,item,state\n7,1,5,cap,open\n7,1,5,mug,open\n7,1,5,cap,open\n");
        assert_eq!(open.len(), 2);
        assert_eq!(ids("order_id,ts,amount,item,state\n7,1,5,mug,paid\n7,1,5,cap,paid\n"), open);
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        assert!(open.contains(&rules.identify(r#"{"order_id":7,"ts":1,"amount":5}"#, 0).unwrap().id()));
    }

    #[test]
    fn the_digest_of_the_cells_is_a_stored_format() {
        let row = Fields::parse(r#"{"Text":"a  b","amount":1,"Rest (unused)":"1,50","On":"4.3.2024 0:01"}"#)
            .unwrap();
        let expected = br#"[["on","2024-3-4 T60000"],["rest","1.5"],["text","a b"]]"#;
        assert_eq!(digest_of_cells(&row, &|name| name != "amount"), EventId::of(expected));
    }
}
