//! Finds the decimal sign of a table: in its amounts, or else in the prices of its other columns.
//!
//! Prices are numbers with two decimal places, and they must agree. They do not decide in a pipe that stays open, for
//! a decimal comma in a comma-separated file, or for a decimal point in a file with semicolons. A hint names the cell
//! that decided, except in a comma-separated file with decimal points.

use super::{Rows, trimmed};
use crate::decimals::{DecimalSign, Decimals, Evidence, both_readings};
use crate::header::excerpt;
use std::fmt;
use std::io::BufRead;

/// The evidence of the rows so far.
#[derive(Default)]
pub(super) struct Signs {
    /// The first amount that shows the decimal sign.
    shown: Option<(DecimalSign, QuotedCell)>,
    /// Whether an amount has the configured comma. It is not in `shown`, because a point beside it refuses no table.
    has_configured_comma: bool,
    /// The first amount that is another number with each sign.
    ambiguous: Option<QuotedCell>,
    /// The first such amount in the column that is added up.
    ambiguous_counted: Option<QuotedCell>,
    /// The first cell with each sign in the other columns.
    elsewhere: Vec<(DecimalSign, QuotedCell)>,
}

/// A cell for a message.
struct QuotedCell {
    line: u64,
    text: String,
}

impl fmt::Display for QuotedCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in line {}", self.text, self.line)
    }
}

impl<R: BufRead> Rows<R> {
    /// The knowledge from the rows so far, for a second pass.
    pub fn found_decimals(&self) -> Decimals {
        match (self.shown_sign(), &self.signs.elsewhere[..]) {
            // The separator contradicts the other column, whose `10,20` may be a list, and whose `14.30` a time.
            (None, [(DecimalSign::Point, _)]) if self.separator == b';' => Decimals::Known(None),
            (None, [(DecimalSign::Comma, _)]) if self.separator == b',' => Decimals::Known(None),
            (None, [(sign, _)]) if self.has_ambiguous_amount() => Decimals::Inferred(*sign),
            (shown, _) => Decimals::Known(shown),
        }
    }

    /// The decimal sign, if an amount so far shows it.
    pub(super) fn shown_sign(&self) -> Option<DecimalSign> {
        if self.signs.has_configured_comma {
            return Some(DecimalSign::Comma);
        }
        self.signs.shown.as_ref().map(|(sign, _)| *sign)
    }

    /// The sign that decides which amounts of the current row are written as numbers.
    pub(super) fn row_spelling(&self) -> Decimals {
        match self.spelling {
            _ if self.decimals != Decimals::Configured => self.decimals,
            Decimals::Configured | Decimals::Known(Some(DecimalSign::Comma)) => self.spelling,
            Decimals::Unknown if self.signs.has_configured_comma => Decimals::Known(Some(DecimalSign::Comma)),
            // The rules would misread the number of a workbook if it were text.
            _ if self.columns.iter().any(|column| column.is_counted && column.has_point) => {
                Decimals::Configured
            }
            _ => Decimals::Known(None),
        }
    }

    /// Whether the sum of the rows so far depends on the decimal sign.
    pub fn has_ambiguous_amount(&self) -> bool {
        self.signs.ambiguous_counted.is_some()
    }

    /// A warning if the sum depends on a decimal sign that no amount shows.
    pub fn decimal_doubt(&self) -> Option<String> {
        if self.signs.shown.is_some() || self.decimals == Decimals::Configured {
            return None;
        }
        let amount = self.signs.ambiguous_counted.as_ref()?;
        let decision = match (self.decimals, &self.signs.elsewhere[..]) {
            // The separator confirms the other column.
            (Decimals::Inferred(DecimalSign::Point), _) if self.separator == b',' => return None,
            (Decimals::Inferred(sign), [(_, other)]) => {
                format!("amounts are read with {}, like {other}", sign.name())
            }
            _ if amount.text.contains(',') => "is rejected".to_owned(),
            _ => "is read with a decimal point".to_owned(),
        };
        Some(format!(
            "the amount {amount} may be {}, and {decision}; to settle it, write one amount with two decimal places",
            both_readings(&amount.text)?
        ))
    }

    /// Notes the evidence of the current row, and refuses a table whose amounts contradict each other.
    pub(super) fn check_decimals(&mut self) -> Result<(), String> {
        for at in 0..self.columns.len() {
            if self.columns[at].follows_sign() {
                match Evidence::of(self.cell(at)) {
                    Evidence::Sign(sign) => self.note_sign(sign, at)?,
                    Evidence::Ambiguous => self.note_ambiguous(at),
                    Evidence::None => {}
                }
            } else if self.signs.shown.is_none()
                && !self.columns[at].has_point
                && let Some(sign) = DecimalSign::of_price(self.cell(at))
                && self.signs.elsewhere.iter().all(|(seen, _)| *seen != sign)
            {
                let cell = self.quote(at);
                self.signs.elsewhere.push((sign, cell));
            }
        }
        match (self.decimals, &self.signs.shown, &self.signs.ambiguous) {
            (Decimals::Configured, Some((_, QuotedCell { line, text })), Some(other)) => Err(format!(
                "line {line}: {text} has a decimal point, but {other} would be read with a decimal \
                 comma (ingest.rules.decimal_comma is set); write all amounts with a decimal comma"
            )),
            _ => Ok(()),
        }
    }

    fn note_ambiguous(&mut self, column: usize) {
        if self.signs.ambiguous.is_none() {
            self.signs.ambiguous = Some(self.quote(column));
        }
        if self.signs.ambiguous_counted.is_none() && self.columns[column].is_counted {
            self.signs.ambiguous_counted = Some(self.quote(column));
        }
    }

    fn note_sign(&mut self, sign: DecimalSign, column: usize) -> Result<(), String> {
        let is_configured = self.decimals == Decimals::Configured && sign == DecimalSign::Comma;
        self.signs.has_configured_comma |= is_configured;
        if is_configured || self.signs.shown.as_ref().is_some_and(|(first, _)| *first == sign) {
            return Ok(());
        }
        let cell = self.quote(column);
        let QuotedCell { line, text } = &cell;
        if let Some((first, other)) = &self.signs.shown {
            return Err(format!(
                "line {line}: {text} has {}, but {other} has {}; write all amounts in one way",
                sign.name(),
                first.name()
            ));
        }
        if self.decimals == Decimals::Unknown {
            if sign == DecimalSign::Comma
                && let Some(other) = &self.signs.ambiguous
            {
                return Err(format!(
                    "line {line}: {text} has a decimal comma, but {other} was read with a decimal \
                     point; pass the file itself (`< FILE`), which is read twice"
                ));
            }
            self.decimals = Decimals::Known(Some(sign));
        }
        self.signs.shown = Some((sign, cell));
        Ok(())
    }

    fn quote(&self, column: usize) -> QuotedCell {
        QuotedCell { line: self.line(), text: excerpt(trimmed(self.cell(column)).as_bytes()) }
    }
}
