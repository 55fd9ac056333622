//! The decimal sign of the amounts in a table.
//!
//! `1.200` is 1.2 with a decimal point and 1200 with a decimal comma. Other cells decide which one it is:
//! `12,50` can only have a comma, `12.50` only a point. Programs write one table with one sign, so a table with
//! both is refused.

use super::{Amount, trimmed};

/// The character between the whole part of a number and its fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecimalSign {
    /// As in `12.50`.
    Point,
    /// As in `12,50`.
    Comma,
}

/// Knowledge about the decimal sign of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Decimals {
    /// The whole table has been read once, and has this sign; `None` if no cell shows it.
    Known(Option<DecimalSign>),
    /// No amount shows the sign, but the other columns have this one. It applies only to ambiguous amounts.
    Inferred(DecimalSign),
    /// The table can be read only once. The first cell that shows the sign decides, and comes too late if an
    /// ambiguous one was read before it.
    #[default]
    Unknown,
    /// The rules read every amount with a decimal comma (`ingest.rules.decimal_comma`).
    Configured,
}

/// A cell's evidence about the decimal sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The number can only have this sign.
    Sign(DecimalSign),
    /// The number is another one with each sign.
    Ambiguous,
    /// The cell has no sign, or is not a number.
    None,
}

impl Evidence {
    /// The evidence of an amount.
    pub fn of(cell: &str) -> Self {
        use DecimalSign::{Comma, Point};
        let is_space = |c: char| matches!(c, ' ' | '\u{a0}' | '\u{202f}' | '\'' | '\u{2019}');
        let number = trimmed(cell).trim_start_matches(['+', '-']).replace(is_space, "");
        if !number.bytes().any(|byte| byte.is_ascii_digit())
            || !number.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b','))
        {
            return Evidence::None;
        }
        let signs: Vec<char> = number.chars().filter(|c| !c.is_ascii_digit()).collect();
        match signs[..] {
            [] => Evidence::None,
            [one] => {
                let (whole, fraction) = number.split_once(one).unwrap_or_default();
                let may_separate_thousands =
                    fraction.len() == 3 && (1..=3).contains(&whole.len()) && !whole.starts_with('0');
                match may_separate_thousands {
                    true => Evidence::Ambiguous,
                    false => Evidence::Sign(if one == ',' { Comma } else { Point }),
                }
            }
            // A date or a version, for instance.
            _ if Amount::from_cell(&number).is_none() && with_comma(&number).is_none() => Evidence::None,
            // Only the sign of thousands occurs more than once, and the decimal sign comes last.
            [first, .., last] if first == last => Evidence::Sign(if first == ',' { Point } else { Comma }),
            [.., last] => Evidence::Sign(if last == ',' { Comma } else { Point }),
        }
    }
}

impl DecimalSign {
    /// The sign in a cell that need not be a number. Only a price such as `228,00` or `0.50 €` counts, because `1.2`
    /// may be a version, and `1,2` a list.
    pub(super) fn of_price(cell: &str) -> Option<Self> {
        let number = cell.trim_matches(|c: char| c.is_whitespace() || "€$£%".contains(c));
        if !matches!(number.as_bytes(), [.., b'.' | b',', _, _]) {
            return None;
        }
        match Evidence::of(number) {
            Evidence::Sign(sign) => Some(sign),
            Evidence::Ambiguous | Evidence::None => None,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            DecimalSign::Point => "a decimal point",
            DecimalSign::Comma => "a decimal comma",
        }
    }
}

/// The two values of an ambiguous amount, as in `1.2 or 1200`; `None` for any other text.
pub fn both_readings(text: &str) -> Option<String> {
    let large = as_thousands(text)?;
    let small = Amount::from_event(&trimmed(text).replace(',', ".")).ok()?;
    Some(format!("{small} or {large}"))
}

/// Reads an ambiguous amount as a whole number; `None` for any other text.
pub(super) fn as_thousands(text: &str) -> Option<Amount> {
    if Evidence::of(text) != Evidence::Ambiguous {
        return None;
    }
    Amount::from_event(&trimmed(text).replace(['.', ','], "")).ok()
}

/// Reads a cell of a table with decimal commas. `None` if it is not such a number, and is left to the rules.
pub(super) fn with_comma(cell: &str) -> Option<Amount> {
    // The rules recognise numbers that a spreadsheet has shortened by their exponent.
    if cell.contains(['e', 'E']) {
        return None;
    }
    Amount::from_cell_with_comma(trimmed(cell))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_cells_show_the_decimal_sign() {
        let comma = Evidence::Sign(DecimalSign::Comma);
        let point = Evidence::Sign(DecimalSign::Point);
        for (cell, shown) in [
            ("12,50", comma),
            ("1.200,50", comma),
            ("1 200,5", comma),
            ("-0,200", comma),
            ("1.234.567", comma),
            ("12.50", point),
            ("1,200.50", point),
            ("0.200", point),
            ("1,234,567", point),
            ("1.200", Evidence::Ambiguous),
            ("1,200", Evidence::Ambiguous),
            ("1200", Evidence::None),
            ("1 200", Evidence::None),
            ("2024-01-15", Evidence::None),
            ("many, many", Evidence::None),
            ("15.01.2024", Evidence::None),
            ("10.0.0.1", Evidence::None),
            ("1,2,3", Evidence::None),
            ("", Evidence::None),
        ] {
            assert_eq!(Evidence::of(cell), shown, "{cell}");
        }
    }
}
