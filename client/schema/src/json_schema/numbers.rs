//! Numbers in schemas and records: their spelling, order and divisibility.

use std::cmp::Ordering;

use serde_json::{Number, Value};

use super::shorten;
use crate::json::Json;

/// Converts a tree for the validator. Fails for a number beyond the range of a 64-bit float.
pub(super) fn to_value(tree: &Json) -> Result<Value, String> {
    Ok(match tree {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(text) => {
            Value::Number(text.parse().map_err(|_| format!("the number {} is out of range", shorten(text)))?)
        }
        Json::String(text) => Value::String(text.clone()),
        Json::Array(items) => {
            let mut values = Vec::with_capacity(items.len());
            for item in items {
                values.push(to_value(item)?);
            }
            Value::Array(values)
        }
        Json::Object(members) => {
            let mut values = serde_json::Map::new();
            for (name, member) in members {
                values.insert(name.clone(), to_value(member)?);
            }
            Value::Object(values)
        }
    })
}

/// Spells every number as Java's `BigDecimal` prints it, which is how Java clients send it.
pub(super) fn respell(tree: &mut Json) {
    match tree {
        Json::Number(text) => {
            if let Some(decimal) = Decimal::parse(text) {
                *text = decimal.java_text();
            }
        }
        Json::Array(items) => items.iter_mut().for_each(respell),
        Json::Object(members) => members.iter_mut().for_each(|member| respell(&mut member.1)),
        Json::Null | Json::Bool(_) | Json::String(_) => {}
    }
}

/// Compares two numbers; integers exactly.
pub(super) fn order(a: &Number, b: &Number) -> Ordering {
    match (a.as_i128(), b.as_i128()) {
        (Some(a), Some(b)) => a.cmp(&b),
        _ => a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal),
    }
}

/// Returns whether `multiple` is an integer times `divisor`, in decimal arithmetic: 0.3 is a multiple of 0.1.
pub(super) fn is_multiple(multiple: &Number, divisor: &Number) -> bool {
    let split = |number: &Number| {
        let decimal = Decimal::parse(&number.to_string())?;
        let digits = decimal.digits.trim_end_matches('0');
        let exponent = decimal.exponent + (decimal.digits.len() - digits.len()) as i64;
        Some((u128::from(digits.parse::<u64>().ok()?), exponent))
    };
    let (Some((multiple, high)), Some((divisor, low))) = (split(multiple), split(divisor)) else {
        return false;
    };
    // Neither has trailing zeros, so a divisor with the larger exponent never divides.
    high >= low && (low..high).fold(multiple % divisor, |rest, _| rest * 10 % divisor) == 0
}

/// A number as `digits` times ten to the power of `exponent`.
struct Decimal {
    negative: bool,
    /// Without leading zeros, but at least one digit.
    digits: String,
    exponent: i64,
}

impl Decimal {
    fn parse(text: &str) -> Option<Decimal> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = format!("{}{fraction}", whole.trim_start_matches('-'));
        let digits = all.trim_start_matches('0');
        Some(Decimal {
            negative: text.starts_with('-') && !digits.is_empty(),
            digits: if digits.is_empty() { "0" } else { digits }.to_owned(),
            exponent: i64::from(exponent.parse::<i32>().ok()?) - fraction.len() as i64,
        })
    }

    fn java_text(&self) -> String {
        let Decimal { digits, exponent, .. } = self;
        let sign = if self.negative { "-" } else { "" };
        let magnitude = exponent + digits.len() as i64 - 1;
        if *exponent == 0 {
            format!("{sign}{digits}")
        } else if *exponent > 0 || magnitude < -6 {
            let (first, rest) = digits.split_at(1);
            format!("{sign}{first}{}{rest}E{magnitude:+}", if rest.is_empty() { "" } else { "." })
        } else if magnitude >= 0 {
            let (whole, fraction) = digits.split_at(magnitude as usize + 1);
            format!("{sign}{whole}.{fraction}")
        } else {
            format!("{sign}0.{}{digits}", "0".repeat((-magnitude - 1) as usize))
        }
    }
}
