//! The order of day and month in the dates of a table.
//!
//! `01/02/2024` may have either first, `15/01/2024` only the day. Programs write one column in one order, so a single
//! such cell decides for the dates with its separator, unless another one contradicts it.
//! A year needs four digits: `15.01.24` may begin with it.

use super::event_time::time_of_day;
use super::time::{parse, with_format};

/// The order of a date that ends with its year, with its separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// As in `15.01.2024`.
    DayFirst(char),
    /// As in `1/15/2024`.
    MonthFirst(char),
    /// The column has several forms, so no date decides for another.
    Mixed,
}

/// The dates of one column so far.
#[derive(Debug, Default)]
pub(super) struct Dates {
    pub(super) order: Option<DateOrder>,
}

impl Dates {
    /// Returns the cell with its year first. `None` leaves it to the rules: it is no such date, the order is not
    /// known, or one of the configured `formats` is meant for it.
    pub(super) fn rewrite(&mut self, cell: &str, formats: &[String]) -> Option<String> {
        let (date, rest) =
            cell.split_at(cell.find(|c: char| c.is_whitespace() || c == ',').unwrap_or(cell.len()));
        let (first, second, year, separator) = numbers(date)?;
        let in_both_orders = format!("01{separator}01{separator}{year}{rest}");
        if formats.iter().any(|format| with_format(format, &in_both_orders).is_some()) {
            return None;
        }
        let shown = match (first, second) {
            (13..=31, 1..=12) => Some(DateOrder::DayFirst(separator)),
            (1..=12, 13..=31) => Some(DateOrder::MonthFirst(separator)),
            _ => None,
        };
        if shown.is_some() && shown != self.order {
            self.order = if self.order.is_none() { shown } else { Some(DateOrder::Mixed) };
        }
        let (day, month) = match shown.or(self.order)? {
            DateOrder::DayFirst(known) if known == separator => (first, second),
            DateOrder::MonthFirst(known) if known == separator => (second, first),
            _ => return None,
        };
        let rest = rest.trim_start_matches(',');
        let time = time_of_day(rest.trim()).map_or(rest.to_owned(), |ms| {
            format!(" {:02}:{:02}:{:02}.{:03}", ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60, ms % 1000)
        });
        Some(format!("{year}-{month:02}-{day:02}{time}")).filter(|text| parse(text, &[]).is_ok())
    }
}

/// The three numbers of a date that ends with its year, and their separator.
fn numbers(date: &str) -> Option<(u8, u8, u16, char)> {
    let separator = date.chars().find(|c| !c.is_ascii_digit()).filter(|c| "./-".contains(*c))?;
    let (first, rest) = date.split_once(separator)?;
    let (second, year) = rest.split_once(separator)?;
    let year = year.parse::<u16>().ok().filter(|year| (1000..=9999).contains(year))?;
    Some((first.parse().ok()?, second.parse().ok()?, year, separator))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_cell_decides_the_order_of_its_column() {
        let mut dates = Dates::default();
        for (cell, expected) in [
            ("1/2/2024", None),
            ("15/1/24", None),
            ("2024-01-15", None),
            ("1/15/2024", Some("2024-01-15")),
            ("1/2/2024, 2:30 PM", Some("2024-01-02 14:30:00.000")),
            ("2/30/2024", None),
            ("1.2.2024", None),
            // After both orders, only dates that show their own are read.
            ("15/1/2024", Some("2024-01-15")),
            ("1/16/2024", Some("2024-01-16")),
            ("1/2/2024", None),
        ] {
            assert_eq!(dates.rewrite(cell, &[]).as_deref(), expected, "{cell}");
        }
        assert_eq!(dates.rewrite("1/15/2024", &["%d/%m/%Y".to_owned()]), None, "a rule counts first");
    }
}
