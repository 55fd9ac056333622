//! Exact decimal amounts.
//!
//! An amount has at most [`MAX_DIGITS`] digits on either side of the decimal point. Sums are unbounded, so
//! addition never rounds or overflows. Only two things are rounded: means, and small binary fractions, of
//! which programs print more digits than they have (1/300 is 0.0033333333333333335).
//!
//! Nearly every amount and sum is a multiple of 10⁻¹⁸ that fits in 128 bits, and is stored that way; larger
//! ones are a `BigDecimal`. Each value has only one representation, so equal amounts compare and hash equal,
//! however they were computed.
//!
//! `rust_decimal` (96 bits) and scaled 128-bit integers alone would overflow: 36 digits leave room for only some
//! hundred addends. The stores therefore add in 128 bits, and count the overflows in another 64.

use bigdecimal::{BigDecimal, RoundingMode, Zero};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

/// Maximum number of digits before the decimal point, and after it.
const MAX_DIGITS: i64 = 18;

/// Maximum length of a number as text.
const MAX_TEXT: usize = 64;

/// Number of significant digits that distinguish any two 64-bit floating-point numbers.
const DIGITS_OF_A_DOUBLE: u64 = 17;

/// Digits after the decimal point of a mean.
const MEAN_DIGITS: i64 = 12;

/// The number 1 in units of 10⁻¹⁸.
const ONE: u64 = 10u64.pow(MAX_DIGITS as u32);

/// An exact decimal number.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Amount(Form);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Form {
    /// A multiple of 10⁻¹⁸.
    Small(i128),
    /// Any other number, without trailing zeros.
    Large(BigDecimal),
}

impl From<BigDecimal> for Amount {
    fn from(number: BigDecimal) -> Self {
        let number = number.normalized();
        let small = number.with_scale(MAX_DIGITS);
        // `with_scale` truncates digits; the numbers are equal only if there were none to truncate.
        let units =
            if small == number { i128::try_from(small.as_bigint_and_exponent().0).ok() } else { None };
        Amount(units.map_or(Form::Large(number), Form::Small))
    }
}

impl Ord for Amount {
    fn cmp(&self, other: &Self) -> Ordering {
        match (&self.0, &other.0) {
            (Form::Small(this), Form::Small(other)) => this.cmp(other),
            _ => self.large().cmp(&other.large()),
        }
    }
}

impl PartialOrd for Amount {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Amount {
    /// Zero.
    pub fn zero() -> Self {
        Amount(Form::Small(0))
    }

    /// Parses a number of an event: sign, digits, decimal point, exponent.
    ///
    /// # Errors
    /// A predicate that follows the name of the field: what is wrong with the value.
    pub fn from_event(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(units) = plain(text) {
            return Ok(Amount(Form::Small(units)));
        }
        if !is_number(text) {
            return Err("is not a number (expected digits such as 1200, -3 or 12.50)".into());
        }
        let exponent = text.find(['e', 'E']).map_or(Ok(0), |at| text[at + 1..].parse::<i16>());
        if text.len() > MAX_TEXT || exponent.map_or(true, |e| i64::from(e).abs() > 2 * MAX_DIGITS) {
            return Err("is too long for an amount".into());
        }
        let exact = BigDecimal::from_str(text).map_err(|_| "is not a number".to_owned())?.normalized();
        let rounded =
            match exact.fractional_digit_count() > MAX_DIGITS && exact.digits() <= DIGITS_OF_A_DOUBLE {
                true => exact.with_scale_round(MAX_DIGITS, RoundingMode::HalfEven),
                false => exact.clone(),
            };
        // A number that would be rounded to zero is refused, like any other with too many digits.
        let number = if rounded.is_zero() { exact } else { rounded };
        match Amount::from(number) {
            // The largest 128-bit values have 21 digits before the decimal point.
            Amount(Form::Small(units)) if units.unsigned_abs() < u128::from(ONE) * u128::from(ONE) => {
                Ok(Amount(Form::Small(units)))
            }
            _ => Err(format!(
                "has more digits than supported ({MAX_DIGITS} before and {MAX_DIGITS} after the decimal point)"
            )),
        }
    }

    /// Parses a cell of a spreadsheet, with a decimal point or a decimal comma; `None` if it is not a number.
    pub(super) fn from_cell(text: &str) -> Option<Self> {
        let plain = without_separators(text, false).or_else(|| without_separators(text, true))?;
        Self::from_event(&plain).ok()
    }

    /// Parses a cell of a spreadsheet with a decimal comma; `None` if it is not a number.
    pub(super) fn from_cell_with_comma(text: &str) -> Option<Self> {
        Self::from_event(&without_separators(text, true)?).ok()
    }

    /// Parses the [`Display`](fmt::Display) form, or a sum that a database computed.
    pub fn from_stored(text: &str) -> Option<Self> {
        if let Some(units) = plain(text) {
            return Some(Amount(Form::Small(units)));
        }
        is_number(text).then(|| BigDecimal::from_str(text).ok()).flatten().map(Amount::from)
    }

    /// The amount of `units` times 10⁻¹⁸.
    pub fn from_units(units: i128) -> Self {
        Amount(Form::Small(units))
    }

    /// The amount in units of 10⁻¹⁸; `None` if it does not fit. The amount of an event always fits.
    pub fn units(&self) -> Option<i128> {
        let Form::Small(units) = self.0 else { return None };
        Some(units)
    }

    /// Adds exactly.
    pub fn add(&mut self, other: &Amount) {
        if let (Form::Small(this), Form::Small(other)) = (&self.0, &other.0)
            && let Some(sum) = this.checked_add(*other)
        {
            self.0 = Form::Small(sum);
            return;
        }
        *self = Amount::from(self.large() + other.large());
    }

    /// Divides by `count`, rounded half to even at the twelfth digit after the decimal point; `None` if
    /// `count` is 0.
    pub fn mean(&self, count: u64) -> Option<Amount> {
        if count == 0 {
            return None;
        }
        let exact = self.large() / BigDecimal::from(count);
        Some(exact.with_scale_round(MEAN_DIGITS, RoundingMode::HalfEven).into())
    }

    fn large(&self) -> BigDecimal {
        match &self.0 {
            Form::Small(units) => BigDecimal::from_bigint((*units).into(), MAX_DIGITS),
            Form::Large(number) => number.clone(),
        }
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = match &self.0 {
            Form::Small(units) => *units,
            Form::Large(number) => return f.write_str(&number.to_plain_string()),
        };
        if units < 0 {
            f.write_str("-")?;
        }
        let whole = units.unsigned_abs() / u128::from(ONE);
        let mut part = units.unsigned_abs() % u128::from(ONE);
        write!(f, "{whole}")?;
        if part == 0 {
            return Ok(());
        }
        let mut digits = MAX_DIGITS as usize;
        while part.is_multiple_of(10) {
            (part, digits) = (part / 10, digits - 1);
        }
        write!(f, ".{part:0digits$}")
    }
}

/// Parses `[+-] digits [. digits]` with at most 18 digits on either side of the decimal point, to units of
/// 10⁻¹⁸. `None` for anything else, which may still be a number.
fn plain(text: &str) -> Option<i128> {
    let (negative, rest) = match text.as_bytes() {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    let point = rest.iter().position(|byte| *byte == b'.').unwrap_or(rest.len());
    let whole = &rest[..point];
    let part = rest.get(point + 1..).unwrap_or_default();
    if whole.len() + part.len() == 0 || whole.len().max(part.len()) > MAX_DIGITS as usize {
        return None;
    }
    let number = |digits: &[u8]| {
        digits.iter().try_fold(0u64, |number, byte| {
            byte.is_ascii_digit().then(|| number * 10 + u64::from(byte - b'0'))
        })
    };
    let part = number(part)? * 10u64.pow(MAX_DIGITS as u32 - part.len() as u32);
    let units = i128::from(number(whole)?) * i128::from(ONE) + i128::from(part);
    Some(if negative { -units } else { units })
}

/// Removes thousands separators: `1,200.50`, or `1.200,50` with `decimal_comma`. `None` if the text is not
/// such a number. A single comma (`1,200`) is ambiguous and refused, unless `decimal_comma` says that it is
/// the decimal sign.
pub fn without_separators(text: &str, decimal_comma: bool) -> Option<Cow<'_, str>> {
    if !decimal_comma && !text.contains(',') {
        return Some(text.into());
    }
    let point = if decimal_comma { ',' } else { '.' };
    let is_separator = |c: char| match decimal_comma {
        true => matches!(c, '.' | ' ' | '\u{a0}' | '\u{202f}' | '\'' | '\u{2019}'),
        false => c == ',',
    };
    let (whole, fraction) = match text.split_once(point) {
        Some((whole, fraction)) => (whole, Some(fraction)),
        None => (text, None),
    };
    let groups: Vec<&str> = whole.split(is_separator).collect();
    let (first, others) = groups.split_first()?;
    let first_digits = first.trim_start_matches(['+', '-']).len();
    let is_grouped = (1..=3).contains(&first_digits)
        && others.iter().all(|group| group.len() == 3 && group.bytes().all(|byte| byte.is_ascii_digit()));
    if !others.is_empty() && !is_grouped {
        return None;
    }
    if !decimal_comma && others.len() == 1 && fraction.is_none() {
        return None;
    }
    let whole = groups.concat();
    let plain = fraction.map_or(whole.clone(), |fraction| format!("{whole}.{fraction}"));
    is_number(&plain).then(|| plain.into())
}

/// Number of digits before the exponent of a number that has lost the others: spreadsheets show 1705314600123
/// as `1.70531E+12` or `1,70531E+12`, and export what they show. `None` if no digits are missing. (Java writes
/// `1.7053146E9` without a sign, and omits only zeros.)
pub fn digits_before_exponent(text: &str) -> Option<usize> {
    let (digits, exponent) = text.split_once(['e', 'E'])?;
    let exponent: usize = exponent.strip_prefix('+')?.parse().ok()?;
    let digits = is_number(&digits.replacen(',', ".", 1))
        .then(|| digits.bytes().filter(u8::is_ascii_digit).count())?;
    (digits <= exponent).then_some(digits)
}

/// Whether text has the form `[+-] digits [. digits] [e [+-] digits]`, with at least one digit before or
/// after the decimal point.
pub fn is_number(text: &str) -> bool {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    let whole = digits(rest);
    rest = &rest[whole..];
    let mut fraction = 0;
    if let Some(after) = rest.strip_prefix('.') {
        fraction = digits(after);
        rest = &after[fraction..];
    }
    if let Some(after) = rest.strip_prefix(['e', 'E']) {
        let after = after.strip_prefix(['+', '-']).unwrap_or(after);
        let exponent = digits(after);
        if exponent == 0 {
            return false;
        }
        rest = &after[exponent..];
    }
    whole + fraction > 0 && rest.is_empty()
}

impl Amount {
    /// The number in JSON, with all digits.
    pub fn to_json(&self) -> Box<serde_json::value::RawValue> {
        serde_json::value::RawValue::from_string(self.to_string()).expect("digits are JSON")
    }
}

impl serde::Serialize for Amount {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(text: &str) -> String {
        Amount::from_event(text).map_or_else(|why| why, |amount| amount.to_string())
    }

    #[test]
    fn the_spelling_of_a_number_does_not_matter() {
        for (text, plain) in [
            ("1200", "1200"),
            (" 12.50 ", "12.5"),
            ("+1.2e3", "1200"),
            ("-0", "0"),
            ("0.000", "0"),
            ("0e30", "0"),
            (".5", "0.5"),
            ("5.", "5"),
            ("100e-2", "1"),
            ("999999999999999999.999999999999999999", "999999999999999999.999999999999999999"),
        ] {
            assert_eq!(written(text), plain, "{text}");
        }
    }

    #[test]
    fn invalid_and_too_long_numbers_are_refused() {
        for text in ["", "many", "1,200", "1_000", "0x10", "NaN", "inf", "1e", "e5", "--1", "1 2", "$5", "."]
        {
            assert!(written(text).contains("not a number"), "{text}: {}", written(text));
        }
        for text in ["1000000000000000000", "0.0000000000000000001", "1e18", "1e-19"] {
            assert!(written(text).contains("more digits"), "{text}: {}", written(text));
        }
        for text in ["1e999999999", "1e-99999", &"9".repeat(65)] {
            assert!(written(text).contains("too long"), "{text}: {}", written(text));
        }
    }

    #[test]
    fn the_last_digits_of_a_small_double_are_rounded_and_those_of_a_decimal_are_not() {
        assert_eq!(written("0.0033333333333333335"), "0.003333333333333334");
        assert_eq!(written("5.551115123125783e-17"), "0.000000000000000056");
        assert!(written("0.1234567890123456789").contains("more digits"));
    }

    #[test]
    fn thousands_separators_are_accepted_if_unambiguous() {
        let plain = |text, decimal_comma| without_separators(text, decimal_comma).map(Cow::into_owned);
        for (text, with_point, with_comma) in [
            ("1200", Some("1200"), Some("1200")),
            ("-12.50", Some("-12.50"), None),
            ("1,200.50", Some("1200.50"), None),
            ("1,234,567", Some("1234567"), None),
            ("1,200", None, Some("1.200")),
            ("12,00", None, Some("12.00")),
            ("1.200,50", None, Some("1200.50")),
            ("-1.200", Some("-1.200"), Some("-1200")),
            ("1\u{202f}200,5", None, Some("1200.5")),
        ] {
            assert_eq!(plain(text, false).as_deref(), with_point, "{text}");
            assert_eq!(plain(text, true).as_deref(), with_comma, "{text} with a decimal comma");
        }
    }

    #[test]
    fn sums_are_exact_where_floats_are_not() {
        let mut sum = Amount::zero();
        for _ in 0..10 {
            sum.add(&Amount::from_event("0.1").unwrap());
        }
        assert_eq!(sum.to_string(), "1");
        sum.add(&Amount::from_event("999999999999999999").unwrap());
        sum.add(&Amount::from_event("0.000000000000000001").unwrap());
        assert_eq!(sum.to_string(), "1000000000000000000.000000000000000001");
    }

    #[test]
    fn equal_amounts_are_equal_however_they_were_computed() {
        let most = Amount::from_event("999999999999999999").unwrap();
        let mut sum = Amount::zero();
        for _ in 0..1000 {
            sum.add(&most);
        }
        assert_eq!(sum.to_string(), "999999999999999999000");
        assert_eq!(sum, Amount::from_stored("999999999999999999000.0").unwrap());
        let mut less = sum.clone();
        less.add(&Amount::from_event("-0.000000000000000001").unwrap());
        assert!(less < sum && most < less && Amount::zero() < less);
        assert_eq!(less.to_string(), "999999999999999998999.999999999999999999");
        let minus = Amount::from_stored("-999999999999999998999.999999999999999999").unwrap();
        assert!(minus < less && minus < Amount::zero());
        less.add(&minus);
        assert_eq!(less, Amount::zero());
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config { failure_persistence: None, ..Default::default() })]

        #[test]
        fn reading_adding_comparing_and_writing_agree_with_big_decimals(
            texts in proptest::collection::vec("[+-]?[0-9]{1,25}(\\.[0-9]{0,20})?", 2..6),
        ) {
            let numbers: Vec<BigDecimal> = texts.iter().map(|text| text.parse().unwrap()).collect();
            let amounts: Vec<Amount> = texts.iter().map(|text| Amount::from_stored(text).unwrap()).collect();
            proptest::prop_assert_eq!(amounts[0].cmp(&amounts[1]), numbers[0].cmp(&numbers[1]));
            let mut sum = Amount::zero();
            let mut expected = BigDecimal::default();
            for (amount, number) in amounts.iter().zip(&numbers) {
                proptest::prop_assert_eq!(amount.to_string(), number.normalized().to_plain_string());
                sum.add(amount);
                expected += number;
                proptest::prop_assert_eq!(sum.to_string(), expected.normalized().to_plain_string());
                proptest::prop_assert_eq!(&sum, &Amount::from(expected.clone()));
            }
        }
    }

    #[test]
    fn a_mean_is_rounded_half_to_even_at_the_twelfth_digit() {
        let mean = |sum: &str, count| Amount::from_stored(sum).unwrap().mean(count).unwrap().to_string();
        assert_eq!(mean("10", 4), "2.5");
        assert_eq!(mean("10", 3), "3.333333333333");
        assert_eq!(mean("0.000000000001", 2), "0");
        assert_eq!(mean("0.000000000003", 2), "0.000000000002");
        assert_eq!(Amount::zero().mean(0), None);
    }
}
