//! Recognises rows of totals, which would count every amount twice.
//!
//! One sign alone may be chance, so it takes two: the row adds up those above it, it lacks a cell that they all have,
//! or it has a word for a total.
//!
//! A first row with such a word is a total if it holds the sum of all other rows.

use super::{Amount, Decimals, Rows, trimmed, with_comma};
use std::io::BufRead;

/// Labels that spreadsheets and reports give their totals.
const LABELS: &[&str] = &[
    "total",
    "totals",
    "grand total",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "insgesamt",
    "gesamtsumme",
    "zwischensumme",
    "ergebnis",
    "gesamtergebnis",
    "totaal",
    "totale",
    "totalt",
    "somme",
    "suma",
    "summa",
    "razem",
    "celkem",
    "toplam",
    "итого",
    "всего",
    "合計",
    "合计",
    "总计",
    "합계",
];

fn is_label(text: &str) -> bool {
    match text.is_ascii() {
        true => LABELS.iter().any(|label| label.eq_ignore_ascii_case(text)),
        false => LABELS.contains(&text.to_lowercase().as_str()),
    }
}

impl<R: BufRead> Rows<R> {
    /// Takes every row for an event.
    pub fn without_totals(self) -> Self {
        Rows { refuses_totals: false, ..self }
    }

    /// The error for a total in this line.
    pub(super) fn total_in(&self, line: u64) -> String {
        let remedy = match self.columns.iter().any(|column| column.is_amount) {
            true => "say that all lines are events (/api/events?noTotals=true, --no-totals)",
            false => "fill its empty cells if it is an event",
        };
        format!("line {line} looks like a total of the other lines; remove it, or {remedy}")
    }

    /// Refuses, at the end of the table, a first row that has a label and the sum of all other amounts.
    pub(super) fn check_leading_total(&self) -> Result<(), String> {
        let Some((line, first)) = self.leading_total.as_ref().filter(|_| self.events > 2) else {
            return Ok(());
        };
        let adds_up = first.iter().zip(&self.columns).any(|(first, all)| {
            let mut twice = first.sum.clone();
            twice.add(&first.sum);
            all.is_amount && twice == all.sum && twice != Amount::zero()
        });
        if adds_up { Err(self.total_in(*line)) } else { Ok(()) }
    }

    /// Whether the current row is a total. It must be called once for each row.
    pub(super) fn is_total(&mut self) -> bool {
        let has_commas = self.has_commas() || self.decimals == Decimals::Configured;
        let mut has_gap = false;
        let mut lacks = false;
        let mut has_new_label = false;
        let mut texts = 0;
        let mut numbers = 0;
        let mut sums = 0;
        let mut amount_adds_up = false;
        for (cell, column) in self.row.iter().map(trimmed).zip(&mut self.columns) {
            if cell.is_empty() {
                (has_gap, lacks) = (true, lacks || !column.has_gap);
                column.has_gap = true;
                continue;
            }
            let number = if has_commas && column.follows_sign() {
                with_comma(cell)
            } else {
                column.resolve(cell, self.decimals).or_else(|| Amount::from_cell(cell))
            };
            let Some(number) = number else {
                texts += 1;
                if !column.has_label && cell.split([' ', '\u{a0}', ':', '-', '(', ')', '*']).any(is_label) {
                    (has_new_label, column.has_label) = (true, true);
                }
                continue;
            };
            if number != Amount::zero() || column.sum != number {
                numbers += 1;
                sums += usize::from(number == column.sum);
                amount_adds_up |= column.is_amount && number == column.sum;
            }
            column.sum.add(&number);
        }
        self.events += 1;
        if self.events == 1 && has_new_label {
            self.leading_total = Some((self.line(), self.columns.clone()));
        }
        let first = self.row.iter().map(trimmed).find(|cell| !cell.is_empty()).unwrap_or_default();
        let is_called_total = is_label(first.trim_end_matches(':'));
        // The second of two equal rows would be the sum of the first.
        let follows_two = self.events > 2;
        self.ends_with_sum = follows_two && amount_adds_up;
        let has_amounts = self.columns.iter().any(|column| column.is_amount);
        let is_bare = texts == 0 && sums > 0 && sums == numbers;
        (is_called_total && has_gap)
            || ((is_called_total || lacks) && has_new_label && has_amounts && texts == 1 && follows_two)
            || (amount_adds_up && has_new_label && (follows_two || lacks || is_called_total))
            || (follows_two && lacks && (is_bare || (amount_adds_up && texts <= 1 && self.events > 3)))
    }
}
