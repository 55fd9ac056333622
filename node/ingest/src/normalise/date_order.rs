//! The order of day and month in the dates of a table.
//!
//! `01/02/2024` may have either first, `15/01/2024` only the day. Programs write one column in one order, so a single
//! such cell decides, and a table with both orders is refused. A year needs four digits: `15.01.24` may begin with it.

use super::event_time::time_of_day;
use super::time::{parse, with_format};

/// The order of a date that ends with its year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// As in `15.01.2024`.
    DayFirst,
    /// As in `1/15/2024`.
    MonthFirst,
}

/// The dates of one column so far.
#[derive(Debug, Default)]
pub(super) struct Dates {
    pub(super) order: Option<DateOrder>,
    /// The date that has shown the order.
    evidence: String,
}

impl Dates {
    /// Returns the cell with its year first. `None` leaves it to the rules: it is no such date, the order is not
    /// known, or one of the configured `formats` is meant for it.
    ///
    /// # Errors
    /// If an earlier cell has the other order. The text follows the number of the line.
    pub(super) fn rewrite(&mut self, cell: &str, formats: &[String]) -> Result<Option<String>, String> {
        let (date, rest) =
            cell.split_at(cell.find(|c: char| c.is_whitespace() || c == ',').unwrap_or(cell.len()));
        let Some((first, second, year, separator)) = numbers(date) else { return Ok(None) };
        let in_both_orders = format!("01{separator}01{separator}{year}{rest}");
        if formats.iter().any(|format| with_format(format, &in_both_orders).is_some()) {
            return Ok(None);
        }
        let shown = match (first, second) {
            (13..=31, 1..=12) => Some(DateOrder::DayFirst),
            (1..=12, 13..=31) => Some(DateOrder::MonthFirst),
            _ => None,
        };
        if shown.is_some() && shown != self.order {
            if self.order.is_some() {
                return Err(format!(
                    "has {date}, but {} above has day and month in the other order; write all dates as 2024-01-15",
                    self.evidence
                ));
            }
            (self.order, self.evidence) = (shown, date.to_owned());
        }
        let (day, month) = match self.order {
            Some(DateOrder::DayFirst) => (first, second),
            Some(DateOrder::MonthFirst) => (second, first),
            None => return Ok(None),
        };
        let rest = rest.trim_start_matches(',');
        let time = time_of_day(rest.trim()).map_or(rest.to_owned(), |ms| {
            format!(" {:02}:{:02}:{:02}.{:03}", ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60, ms % 1000)
        });
        Ok(Some(format!("{year}-{month:02}-{day:02}{time}")).filter(|text| parse(text, &[]).is_ok()))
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
        ] {
            assert_eq!(dates.rewrite(cell, &[]).unwrap().as_deref(), expected, "{cell}");
        }
        assert!(dates.rewrite("15/1/2024", &[]).unwrap_err().contains("1/15/2024 above"));
        assert_eq!(dates.rewrite("1/15/2024", &["%d/%m/%Y".to_owned()]), Ok(None), "a rule counts first");
    }
}
