//! CSV with a header: each row becomes an event, a JSON object whose members are named after the columns.
//!
//! The separator (comma, semicolon or tab) is the one that divides the header best: into the most known field
//! names, then into the most cells. A first line such as `sep=;`, which Excel reads, names any other. Title
//! lines above the header, empty rows, and the row numbers that some programs write into a first column
//! without a name are skipped. Any other mismatch is an error: in a row with a surplus cell, values would end
//! up in the wrong columns, and a value without a name would be lost.

mod accounting;
mod signs;
mod totals;

use super::decimals::{DecimalSign, Decimals, Evidence, as_thousands, with_comma};
use super::header::{
    Head, SEPARATORS, ambiguous, cells, excerpt, look_at, named_separator, no_header, not_a_header,
};
use super::workbook::NUMBER_MARK;
use super::{Amount, is_number, trimmed};
use accounting::AccountingAmounts;
pub use accounting::plain_amount;
use csv::{ReaderBuilder, StringRecord};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use signs::Signs;
use std::collections::BTreeSet;
use std::io::{BufRead, Chain, Cursor, Read};

/// The header is looked for within this many bytes.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// Most lines of text above the header. Each is parsed once for each separator.
const MAX_TITLE_LINES: usize = 1_000;
/// Most columns of a table, as in Excel.
const MAX_COLUMNS: usize = 16_384;
/// Longest column name. Every event repeats the names, so long ones would turn a small table into large
/// events.
const MAX_NAME_BYTES: usize = 256;

/// A sentinel row that is appended to the input: if a quote is still open at the end, the sentinel ends up
/// inside a cell.
const END: &str = "\n\u{ffff}";

type Input<R> = Chain<Chain<Cursor<Vec<u8>>, R>, &'static [u8]>;

/// An iterator over the rows of a CSV table, as events.
pub struct Rows<R> {
    rows: csv::Reader<Input<R>>,
    names: Vec<String>,
    row: StringRecord,
    columns: Vec<Column>,
    /// Number of events so far.
    events: u64,
    /// Whether the amount of the last row is the sum of those above it.
    ends_with_sum: bool,
    /// Whether rows that look like totals are refused.
    refuses_totals: bool,
    /// The line of the first row and the columns after it, if it has the label of a total.
    leading_total: Option<(u64, Vec<Column>)>,
    /// Number of lines before those that the reader gets.
    lines_above: u64,
    /// Bytes that the remaining events may have in total.
    room: u64,
    /// Lines end in CR LF. The CSV reader consumes the LF only with the next row, which matters for line
    /// numbers.
    crlf: bool,
    /// Number of the last row, if the first column has no name and numbers the rows.
    row_number: Option<u64>,
    decimals: Decimals,
    /// The value of `decimals` before [`Rows::with_configured_comma`] replaced it.
    spelling: Decimals,
    signs: Signs,
    separator: u8,
    /// Present if the amounts that are added up may be written as in accounting.
    accounting: Option<AccountingAmounts>,
}

/// The cells of a column so far.
#[derive(Clone)]
struct Column {
    has_gap: bool,
    /// Whether a cell has had a word such as "total".
    has_label: bool,
    /// The sum of the cells that are numbers.
    sum: Amount,
    /// Whether the column has amounts, which share one decimal sign.
    is_amount: bool,
    /// Whether its amounts are those that are added up.
    is_counted: bool,
    /// Whether the current cell is a number of a workbook, which has a decimal point in any table.
    has_point: bool,
}

impl Column {
    /// Whether the current cell is read with the decimal sign of the table.
    fn follows_sign(&self) -> bool {
        self.is_amount && !self.has_point
    }

    /// The amount in the current cell, if the rules could not read it without knowing the table. Other cells keep
    /// their text, which may be a part of the event's identity.
    fn resolve(&self, cell: &str, decimals: Decimals) -> Option<Amount> {
        match decimals {
            _ if !self.is_amount => None,
            Decimals::Known(Some(DecimalSign::Comma)) | Decimals::Configured if self.has_point => {
                Amount::from_event(cell).ok()
            }
            Decimals::Known(Some(DecimalSign::Comma)) => with_comma(cell),
            _ if !self.is_counted || self.has_point => None,
            Decimals::Inferred(DecimalSign::Comma) if Evidence::of(cell) == Evidence::Ambiguous => {
                with_comma(cell)
            }
            Decimals::Known(Some(DecimalSign::Point)) | Decimals::Inferred(DecimalSign::Point)
                if cell.contains(',') =>
            {
                as_thousands(cell)
            }
            _ => None,
        }
    }
}

/// The number in a cell that a workbook had as a number with a fraction.
fn marked_number(cell: &str) -> Option<&str> {
    cell.strip_prefix(NUMBER_MARK).filter(|rest| is_number(rest))
}

impl<R> std::fmt::Debug for Rows<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rows").field("names", &self.names).finish_non_exhaustive()
    }
}

impl<R: BufRead> Rows<R> {
    /// Reads the input up to and including the header. `is_field` tells whether a column name is known.
    ///
    /// # Errors
    /// If the input has no header, too many columns, or a column name twice or too long.
    pub fn open(mut input: R, is_field: impl Fn(&str) -> bool) -> Result<Self, String> {
        let mut separators = SEPARATORS.to_vec();
        // The lines that may be the header, and those above it.
        let mut head = Vec::new();
        let mut titles = Vec::new();
        let mut in_quotes = false;
        let mut title_lines = 0;
        let (separator, above) = loop {
            let before = head.len();
            let room = (MAX_HEAD_BYTES - titles.len() - before) as u64;
            let read =
                input.by_ref().take(room).read_until(b'\n', &mut head).map_err(|error| error.to_string())?;
            // A name in quotes may continue in the next line.
            in_quotes ^= head[before..].iter().filter(|byte| **byte == b'"').count() % 2 == 1;
            if in_quotes && read > 0 {
                continue;
            }
            if let Some(separator) = named_separator(&head) {
                separators = vec![separator];
            } else if !head.trim_ascii().is_empty() {
                match look_at(&head, &separators, &is_field) {
                    Head::Header { separator, above } => break (separator, above),
                    Head::Titles => title_lines += 1,
                    Head::NoTable => return Err(no_header(&titles, &head)),
                    Head::Ambiguous => return Err(ambiguous(&head)),
                }
            }
            titles.append(&mut head);
            in_quotes = false;
            if read == 0 || title_lines > MAX_TITLE_LINES {
                return Err(no_header(&titles, &[]));
            }
        };
        let lines_above = titles.iter().filter(|byte| **byte == b'\n').count() as u64;
        let mut builder = ReaderBuilder::new();
        builder.delimiter(separator).flexible(true).has_headers(false);
        let crlf = head.ends_with(b"\r\n");
        let mut rows = builder.from_reader(Cursor::new(head).chain(input).chain(END.as_bytes()));
        let mut row = StringRecord::new();
        for _ in 0..=above {
            rows.read_record(&mut row).map_err(|error| error.to_string())?;
        }
        if row.iter().next_back().is_some_and(|name| name.ends_with('\u{ffff}')) {
            return Err("a quote in the header is not closed".into());
        }
        if row.len() > MAX_COLUMNS {
            return Err(format!("the header has {} columns, and a table may have {MAX_COLUMNS}", row.len()));
        }
        let mut seen = BTreeSet::new();
        let names: Vec<String> =
            row.iter().map(|name| trimmed(marked_number(name).unwrap_or(name)).to_owned()).collect();
        for (at, name) in names.iter().enumerate() {
            if name.len() > MAX_NAME_BYTES {
                return Err(format!("the name of column {} is longer than {MAX_NAME_BYTES} bytes", at + 1));
            }
            if !name.is_empty() && !seen.insert(name.clone()) {
                return Err(format!("two columns are named {name:?}"));
            }
        }
        if let Some(what) = not_a_header(&names) {
            return Err(format!(
                "{:?} is {what}, not the header of a table; remove it",
                excerpt(names[0].as_bytes())
            ));
        }
        let column = Column {
            has_gap: false,
            has_label: false,
            sum: Amount::zero(),
            is_amount: false,
            is_counted: false,
            has_point: false,
        };
        let columns = vec![column; names.len()];
        Ok(Rows {
            rows,
            names,
            row,
            columns,
            events: 0,
            ends_with_sum: false,
            refuses_totals: true,
            leading_total: None,
            lines_above,
            room: u64::MAX,
            crlf,
            row_number: None,
            decimals: Decimals::Known(None),
            spelling: Decimals::Known(None),
            signs: Signs::default(),
            separator,
            accounting: None,
        })
    }

    /// Reads the numbers in the columns that `is_amount` names with the decimal sign of the table, which
    /// [`decimal_sign`](Self::decimal_sign) finds.
    pub fn with_amounts(mut self, is_amount: impl Fn(&str) -> bool, decimals: Decimals) -> Self {
        for (name, column) in self.names.iter().zip(&mut self.columns) {
            column.is_amount = is_amount(name);
        }
        Rows { decimals, spelling: decimals, ..self }
    }

    /// Checks the amounts as [`Decimals::Configured`] does. The sign that [`with_amounts`](Self::with_amounts) got
    /// still decides whether they are written as numbers or as text, because that may be a part of an event's identity.
    pub fn with_configured_comma(self) -> Self {
        Rows { decimals: Decimals::Configured, ..self }
    }

    /// Reads the remaining rows, and returns the decimal sign of the amounts if a cell shows it.
    ///
    /// # Errors
    /// The error in a row, with its line number.
    pub fn decimal_sign(mut self) -> Result<Option<DecimalSign>, String> {
        while self.next_event()?.is_some() {}
        Ok(self.shown_sign())
    }

    /// Names the one among the columns of amounts that is added up.
    pub fn counting(mut self, column: usize) -> Self {
        self.columns[column].is_counted = true;
        self
    }

    /// Reads `$12.00`, `(12.25)`, `12.25-` and `−12.25` as numbers in the column that is added up.
    pub fn with_accounting_amounts(self) -> Self {
        Rows { accounting: Some(AccountingAmounts::default()), ..self }
    }

    /// Limits the total size of the events in relation to the size of the table, for callers that hold all of
    /// them in memory. Without a limit, a small table with long column names would produce a huge result.
    pub fn bounded(self, table_bytes: usize) -> Self {
        self.with_room(8 * table_bytes + (1 << 20))
    }

    /// Limits the total size of the events, for callers that have a budget for them.
    pub fn with_room(self, bytes: usize) -> Self {
        Rows { room: bytes as u64, ..self }
    }

    /// Names of the columns; blank for a column without a name.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Gives the columns other names, one for each.
    pub fn renamed(self, names: Vec<String>) -> Self {
        assert_eq!(names.len(), self.names.len());
        Rows { names, ..self }
    }

    /// A cell of the current row.
    pub fn cell(&self, column: usize) -> &str {
        self.row.get(column).unwrap_or_default()
    }

    /// Whether the amount of the last row is the sum of all others, although nothing else marks it as a total.
    pub fn ends_with_sum(&self) -> bool {
        self.ends_with_sum
    }

    /// The next row as one line of JSON; `None` after the last one.
    ///
    /// # Errors
    /// The error in the row, with its line number.
    pub fn next_event(&mut self) -> Result<Option<String>, String> {
        loop {
            if !self.rows.read_record(&mut self.row).map_err(|error| error.to_string())? {
                return self.check_leading_total().map(|()| None);
            }
            match self.row.iter().next_back() {
                Some("\u{ffff}") if self.row.len() == 1 => return self.check_leading_total().map(|()| None),
                Some(cell) if cell.ends_with('\u{ffff}') => {
                    return Err(format!("a quote that opens in line {} is not closed", self.line()));
                }
                _ => {}
            }
            if cells(&self.row) == 0 {
                continue;
            }
            self.take_marks();
            self.make_amount_plain();
            let found = self.row.len();
            let expected = self.names.len();
            // Spreadsheets may append separators after the last column.
            let is_too_long = self.row.iter().skip(expected).any(|cell| !cell.is_empty());
            if found < expected || is_too_long {
                return Err(format!(
                    "line {} has {found} cells, but the header has {expected} (quote values that contain a separator)",
                    self.line()
                ));
            }
            if self.refuses_totals && self.is_total() {
                return Err(self.total_in(self.line()));
            }
            self.check_unnamed()?;
            self.check_decimals()?;
            let event = Event {
                names: &self.names,
                row: &self.row,
                columns: &self.columns,
                decimals: self.row_spelling(),
            };
            let event = serde_json::to_string(&event).map_err(|error| error.to_string())?;
            self.room = self.room.checked_sub(event.len() as u64).ok_or(
                "the rows are too large as JSON, which repeats the column names; send fewer at once",
            )?;
            return Ok(Some(event));
        }
    }

    /// Notes which cells of the row are numbers of a workbook, and removes their marks.
    fn take_marks(&mut self) {
        for (cell, column) in self.row.iter().zip(&mut self.columns) {
            column.has_point = marked_number(cell).is_some();
        }
        if self.columns.iter().any(|column| column.has_point) {
            self.row = self.row.iter().map(|cell| marked_number(cell).unwrap_or(cell)).collect();
        }
    }

    /// Rewrites an amount in the notation of accounting, so that it is checked and read like any other number.
    fn make_amount_plain(&mut self) {
        let Some(accounting) = &mut self.accounting else { return };
        let Some(counted) = self.columns.iter().position(|column| column.is_counted) else { return };
        let Some(plain) = self.row.get(counted).and_then(|cell| accounting.plain(cell)) else { return };
        let cells = self.row.iter().enumerate();
        self.row = cells.map(|(at, cell)| if at == counted { plain.as_str() } else { cell }).collect();
    }

    /// Whether amounts have a decimal comma.
    fn has_commas(&self) -> bool {
        self.decimals == Decimals::Known(Some(DecimalSign::Comma))
    }

    /// Refuses a value in a column without a name, which would be lost.
    fn check_unnamed(&mut self) -> Result<(), String> {
        let unnamed = |(at, cell): &(usize, &str)| {
            self.names.get(*at).is_some_and(String::is_empty) && !trimmed(cell).is_empty()
        };
        for (at, cell) in self.row.iter().enumerate().filter(unnamed) {
            // Row numbers begin at 0 or 1, and grow. Those of a table that was filtered or sorted may be any numbers,
            // which are skipped only if they cannot be the missing amounts.
            let has_amounts = self.columns.iter().any(|column| column.is_amount);
            let number = trimmed(cell).parse::<u64>().ok().filter(|_| at == 0);
            let is_next = |number: &u64| self.row_number.map_or(*number < 2, |last| *number > last);
            match number.filter(|number| has_amounts || is_next(number)) {
                Some(number) => self.row_number = Some(number),
                None => {
                    return Err(format!(
                        "line {} has the value {:?} in column {}, which has no name in the header; name the column, \
                         or remove it (or the lines above the header, if there are any)",
                        self.line(),
                        excerpt(cell.as_bytes()),
                        at + 1
                    ));
                }
            }
        }
        Ok(())
    }

    /// Line number, from 1, at which the current row begins.
    pub fn line(&self) -> u64 {
        // The last row of the input is not followed by a line break.
        let is_end = self.row.iter().next_back().is_some_and(|cell| cell.ends_with('\u{ffff}'));
        let within: usize = self.row.iter().map(|cell| cell.matches('\n').count()).sum();
        let last = self.rows.position().line() - u64::from(!self.crlf && !is_end);
        self.lines_above + last.saturating_sub(within as u64).max(1)
    }
}

struct Event<'a> {
    names: &'a [String],
    row: &'a StringRecord,
    columns: &'a [Column],
    decimals: Decimals,
}

impl Serialize for Event<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for ((name, cell), column) in self.names.iter().zip(self.row).zip(self.columns) {
            if name.is_empty() || cell.is_empty() {
                continue;
            }
            match column.resolve(cell, self.decimals) {
                Some(amount) => map.serialize_entry(name, &amount)?,
                None => map.serialize_entry(name, cell)?,
            }
        }
        map.end()
    }
}

#[cfg(test)]
mod tests;
