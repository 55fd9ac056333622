//! Recognises amounts and times that the rules do not read, so that no default and no other field replaces them
//! silently. The columns of a table and the fields of JSON are judged by the same functions.

use super::fields::{Scalar, is_alike};
use super::{Amount, Rules, excerpt, time};
use jiff::civil::Date;

/// Most candidates that a hint lists.
const MAX_LISTED: usize = 8;
/// Words for amounts that the default rules do not know.
const MONEY_WORDS: [&str; 12] = [
    "revenue", "sales", "net", "gross", "sum", "subtotal", "cost", "amt", "paid", "cents", "betrag", "umsatz",
];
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
fn is_amount(text: &str) -> bool {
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

/// The likelihood that a number in another field than the chosen one is meant as the amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AmountAmbiguity {
    /// As `Total (EUR)` beside `Quantity`. A table is refused, because its sender can name the column.
    Likely,
    /// As `Weight` beside `Quantity`.
    Possible,
}

impl Rules {
    /// Whether the rules ignore a field with this name, and it is not an id.
    pub(super) fn is_unknown(&self, name: &str) -> bool {
        !self.knows_field(name) && name.contains(char::is_alphanumeric) && !has_word(name, &["id"])
    }

    /// Compares the name of a field with that from which the amount is read.
    pub(super) fn amount_ambiguity(&self, chosen: &str, other: &str) -> Option<AmountAmbiguity> {
        if self.config.amount_fields.first().is_some_and(|preferred| is_alike(preferred, chosen)) {
            return None;
        }
        let is_count = is_alike(chosen, "count") || is_alike(chosen, "quantity");
        let stronger: &[&str] = match chosen {
            _ if is_count => &["amount", "total", "value", "revenue"],
            _ if is_alike(chosen, "price") => &["amount", "total"],
            _ if is_alike(chosen, "value") => &["amount"],
            _ => &[],
        };
        let is_unknown = self.is_unknown(other);
        if is_unknown && has_word(other, stronger) {
            return Some(AmountAmbiguity::Likely);
        }
        // The chosen name may be a path.
        let is_chosen =
            is_alike(chosen, other) || chosen.rsplit('.').next().is_some_and(|last| is_alike(last, other));
        let is_candidate = !is_chosen && (is_unknown || self.is_amount(other));
        let is_possible = is_count
            || has_word(other, &["amount"])
            || (!stronger.is_empty() && has_word(other, &["total", "revenue"]));
        (is_candidate && is_possible).then_some(AmountAmbiguity::Possible)
    }

    /// Whether a field has a number other than 0, and no date such as `15.01.2024`.
    pub(super) fn looks_like_amount(&self, name: &str, text: &str) -> bool {
        is_amount(text) && (text.parse::<f64>().is_ok() || !self.is_date(name, text))
    }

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

    /// Lists the fields that may be meant as the amount in place of the `chosen` one.
    pub(super) fn competing_amounts(&self, fields: &[Scalar], chosen: &Scalar) -> Option<String> {
        let competing = fields.iter().filter(|Scalar { name, text, .. }| {
            self.amount_ambiguity(&chosen.name, name).is_some() && self.looks_like_amount(name, text)
        });
        Some(format!(
            "has its amount read from {:?}, not from {}; if that is wrong, put the right field first in \
             rules.amount_fields",
            chosen.path,
            ranked(competing.collect(), &self.config.amount_fields)?
        ))
    }

    /// Lists the fields that may be the amount of an event that has got the default.
    pub(super) fn unread_amounts(&self, fields: &[Scalar]) -> Option<String> {
        if !self.defaults_to_zero() {
            return None;
        }
        let known = &self.config.amount_fields;
        let candidates = fields.iter().filter(|Scalar { name, text, .. }| {
            // Events without an amount have many whole numbers, such as a status or a port.
            let has_fraction = text.contains('.') && text.parse::<f64>().is_ok();
            let is_suspect = has_word(name, known)
                || (self.is_unknown(name) && (has_fraction || has_word(name, &MONEY_WORDS)));
            is_suspect && self.looks_like_amount(name, text)
        });
        Some(format!(
            "counts as 0 although its amount may be in {}; add the right field to rules.amount_fields",
            ranked(candidates.collect(), known)?
        ))
    }

    /// Lists the fields that may be the time of an event that has got that of its arrival.
    pub(super) fn unread_times(&self, fields: &[Scalar]) -> Option<String> {
        let candidates = fields
            .iter()
            .filter(|Scalar { name, text, .. }| !has_word(name, &["id"]) && self.is_date(name, text));
        Some(format!(
            "has the time of its arrival although its time may be in {}; add the right field to rules.time_fields",
            ranked(candidates.collect(), &self.names.time_fields)?
        ))
    }
}

/// Names a blank field among the `known` ones that the rules prefer to the `chosen` one, or to their default.
pub(super) fn blank(fields: &[Scalar], known: &[String], chosen: Option<&Scalar>) -> Option<String> {
    let mut preferred =
        known.iter().take_while(|name| chosen.is_none_or(|chosen| !is_alike(name, &chosen.name)));
    let field = preferred
        .find_map(|name| fields.iter().find(|field| field.text.is_empty() && is_alike(name, &field.name)))?;
    let substitute = chosen.map_or("the default".to_owned(), |chosen| format!("{:?}", chosen.path));
    Some(format!("has nothing in {:?}, and {substitute} takes its place", field.path))
}

/// Lists fields: first those with a `known` name, then those with such a word in their name.
fn ranked(mut fields: Vec<&Scalar>, known: &[String]) -> Option<String> {
    fields.sort_by_cached_key(|field| {
        let rank = known.iter().position(|name| is_alike(name, &field.name));
        (rank.unwrap_or(usize::MAX), !has_word(&field.name, known))
    });
    alternatives(fields.iter().map(|field| field.path.as_str()))
}

/// Formats names as `"a" or "b"`; `None` if there are none.
pub(super) fn alternatives<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut listed: Vec<String> =
        names.by_ref().take(MAX_LISTED).map(|name| format!("{:?}", excerpt(name))).collect();
    let more = names.count();
    if more > 0 {
        listed.push(format!("{more} more"));
    }
    (!listed.is_empty()).then(|| listed.join(" or "))
}
