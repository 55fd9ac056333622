//! Recognises amounts and times under names that the rules do not know, so that no default replaces them silently.

use super::fields::{Fields, Value, is_alike};
use super::{Amount, Normalised, Rules, excerpt, time};
use jiff::civil::Date;

/// Levels of nested objects that are searched.
const MAX_DEPTH: usize = 4;
/// The years 2000 to 2039, in milliseconds. Other numbers are not taken for times.
const RECENT_MS: std::ops::Range<i64> = 946_684_800_000..2_208_988_800_000;
/// Currencies that are written with letters, and may touch their number. Other letters there make a code, as in `A12`.
const CURRENCIES: &[&str] = &[
    "eur", "euro", "euros", "usd", "dollars", "gbp", "chf", "jpy", "inr", "rs", "kr", "zł", "kč", "円", "元",
    "원",
];

/// Whether a name such as `Amount (EUR)`, `net_amount` or `netAmount` has one of these words.
pub(super) fn has_word(name: &str, words: &[impl AsRef<str>]) -> bool {
    let mut spaced = String::with_capacity(name.len());
    let mut after_lower = false;
    for c in name.chars() {
        if after_lower && c.is_uppercase() {
            spaced.push(' ');
        }
        spaced.push(c);
        after_lower = c.is_lowercase();
    }
    spaced
        .split(|c: char| !c.is_alphanumeric())
        .any(|own| words.iter().any(|word| is_alike(own, word.as_ref())))
}

/// Whether the text is a number other than 0, possibly with a currency: `1.200,50 €`, `USD 12`, `(3.50)`.
pub(super) fn is_amount(text: &str) -> bool {
    let is_currency = |word: &str| {
        (word.len() <= "US$".len() && word.ends_with('$'))
            || CURRENCIES.contains(&word.to_lowercase().as_str())
    };
    let currency = text.split(|c: char| !c.is_alphabetic() && c != '$').find(|word| is_currency(word));
    let text = currency.map_or_else(|| text.to_owned(), |currency| text.replacen(currency, "", 1));
    let is_part = |word: &&str| word.chars().count() > 3 || word.contains(|c: char| c.is_ascii_digit());
    let number: String = text.split_whitespace().filter(is_part).collect();
    let number = number.trim_matches(|c: char| !c.is_alphanumeric() && c != '#');
    number.contains(|c| ('1'..='9').contains(&c))
        && (number.chars().all(|c| c.is_ascii_digit() || ".,'\u{2019}".contains(c))
            || number.parse::<f64>().is_ok())
}

impl Rules {
    /// Whether a field has a date, even one that the rules would reject.
    pub(super) fn is_date(&self, name: &str, text: &str) -> bool {
        if text.len() > 80 || !text.contains(|c: char| c.is_ascii_digit()) {
            return false;
        }
        if has_word(name, &["date", "timestamp", "datum", "fecha"]) {
            return true;
        }
        // A table may have millions of small numbers.
        if text.len() < 4 && self.times.formats.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return false;
        }
        let is_year = |digits: &str| digits.len() == 4 && digits.starts_with("20");
        let has_year = text.split(|c: char| !c.is_ascii_digit()).any(is_year);
        match time::parse(text, &self.times.formats) {
            Err(_) if has_year && has_word(name, &["day", "week", "month", "period"]) => true,
            Err(_) if text.split_once(' ').is_some_and(|(day, _)| day.parse::<Date>().is_ok()) => true,
            Ok(moment) => text.parse::<f64>().is_err() || RECENT_MS.contains(&moment.ms),
            // Not a version such as 1.2.3.
            Err(why) => why.contains("the day or the month first") && text.len() >= "1/2/24".len(),
        }
    }

    /// Whether an event without an amount counts as 0. Another default shows that events are meant to have none.
    pub(super) fn defaults_to_zero(&self) -> bool {
        self.default_amount == Some(Amount::zero())
    }

    /// Names a field that looks like the amount or the time for which the event has got a default, or a list
    /// of events.
    pub(crate) fn unread(&self, text: &str, found: &Normalised) -> Option<String> {
        if let Some(list) = self.batch(text, found) {
            return Some(format!(
                "counts as one event although {list}; if those are events, send the list alone"
            ));
        }
        let lacks_amount = !found.has_amount && !found.is_log_line && self.defaults_to_zero();
        let amount = |name: &str, text: &str| is_amount(text) && has_word(name, &self.config.amount_fields);
        if lacks_amount && let Some(path) = search(text, &amount, MAX_DEPTH) {
            return Some(format!(
                "counts as 0 although it has {:?}; add that to rules.amount_fields",
                excerpt(&path)
            ));
        }
        let date = |name: &str, text: &str| self.is_date(name, text) && !has_word(name, &["id"]);
        let path = excerpt(&search(text, &date, if found.has_time { 0 } else { MAX_DEPTH })?);
        Some(format!("has the time of its arrival although it has {path:?}; add that to rules.time_fields"))
    }
}

/// The path of the first field whose name and text fit.
fn search(text: &str, fits: &dyn Fn(&str, &str) -> bool, depth: usize) -> Option<String> {
    let depth = depth.checked_sub(1)?;
    Fields::parse(text).ok()?.iter().find_map(|(name, text)| match Value::of(text) {
        Value::Number(digits) => fits(name, digits).then(|| name.to_owned()),
        Value::Text(text) => fits(name, &text).then(|| name.to_owned()),
        Value::Other(_) | Value::Null => search(text, fits, depth).map(|rest| format!("{name}.{rest}")),
    })
}
