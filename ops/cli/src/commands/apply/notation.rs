//! The spellings of values that Helm, Kubernetes and YAML 1.1 bring into files.

/// Units of other tools, with ours and the factor between the two.
const UNITS: [(&[&str], &str, u64); 10] = [
    (&["ki"], "KiB", 1),
    (&["mi"], "MiB", 1),
    (&["gi"], "GiB", 1),
    (&["ti"], "TiB", 1),
    (&["millisecond", "milliseconds"], "ms", 1),
    (&["sec", "second", "seconds"], "s", 1),
    (&["minute", "minutes"], "min", 1),
    (&["hour", "hours"], "h", 1),
    (&["day", "days"], "d", 1),
    (&["w", "week", "weeks"], "d", 7),
];

/// Reads a value as it is written, or else in our spelling. An error is about the written text.
pub fn read<T, E>(text: &str, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, E> {
    parse(text).or_else(|error| respelled(text).and_then(|text| parse(&text).ok()).ok_or(error))
}

fn respelled(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    match text.as_str() {
        "yes" | "on" => Some("true".to_owned()),
        "no" | "off" => Some("false".to_owned()),
        text => without_exponent(text).or_else(|| with_our_unit(text)),
    }
}

/// Helm prints large numbers as doubles, such as `6.048e+08`. Those that a double may have rounded are refused.
fn without_exponent(text: &str) -> Option<String> {
    let number = text.parse::<f64>().ok().filter(|_| text.contains('e') && !text.contains("e-"))?;
    let is_exact = number.fract() == 0.0 && number.abs() < (1u64 << 53) as f64;
    // Kafka's word for "never".
    let is_largest = number == i64::MAX as f64;
    (is_exact || is_largest).then(|| (number as i64).to_string())
}

fn with_our_unit(text: &str) -> Option<String> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let &(_, ours, factor) = UNITS.iter().find(|(theirs, ..)| theirs.contains(&unit))?;
    if factor == 1 {
        return Some(format!("{number}{ours}"));
    }
    let number = number.trim().parse::<u64>().ok()?.checked_mul(factor)?;
    Some(format!("{number}{ours}"))
}
