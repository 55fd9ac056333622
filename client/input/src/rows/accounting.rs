//! Amounts as tills and accounting programs write them: `$12.00`, `(12.25)`, `12.25-` and `−12.25`.

use super::trimmed;

/// The digits and separators of an amount in such a notation, after a minus if it is negative; `None` for other text.
/// The identity of stored rows depends on the result.
pub fn plain_amount(cell: &str) -> Option<String> {
    AccountingAmounts::default().plain(cell)
}

/// Converts the amounts of one column to plain numbers.
#[derive(Default)]
pub(super) struct AccountingAmounts {
    /// The first currency sign of the column. An amount with another one is not converted, so it is not added up.
    currency: Option<char>,
}

impl AccountingAmounts {
    /// Like [`plain_amount`], for the next cell of the column.
    pub(super) fn plain(&mut self, cell: &str) -> Option<String> {
        let cell = trimmed(cell);
        let start = cell.find(|c: char| c.is_ascii_digit() || c == '.' || c == ',')?;
        let end = cell.rfind(|c: char| c.is_ascii_digit())? + 1;
        let digits = cell.get(start..end)?;
        if digits.len() == cell.len() || digits.contains(char::is_alphabetic) {
            return None;
        }
        let mut currency = None;
        let mut signs = String::new();
        for c in cell[..start].chars().chain(['0']).chain(cell[end..].chars()) {
            if currency.is_none() && "$€£¥".contains(c) {
                currency = Some(c);
            } else if !c.is_whitespace() {
                signs.push(c);
            }
        }
        let minus = match signs.as_str() {
            "0" | "+0" => "",
            "-0" | "\u{2212}0" | "0-" | "(0)" => "-",
            _ => return None,
        };
        if let Some(currency) = currency
            && *self.currency.get_or_insert(currency) != currency
        {
            return None;
        }
        Some(format!("{minus}{digits}")).filter(|plain| plain != cell)
    }
}
