//! Checks for JSON that is valid but that many parsers reject. Embedded in a response, it would make the whole response
//! unreadable, so it is returned as text instead. Pure.

/// Maximum nesting depth that is returned as JSON. `jq` accepts 256 levels, Python about 1 000, serde_json
/// 128; the response adds a few more levels.
const MOST: usize = 100;

/// Whether common parsers accept a response that contains this valid JSON.
pub fn is_readable(json: &[u8]) -> bool {
    !is_too_deep(json) && !has_half_a_pair(json)
}

/// Whether a string contains an unpaired surrogate (`"\ud800"`), which is well-formed JSON but not valid
/// Unicode.
fn has_half_a_pair(json: &[u8]) -> bool {
    let unit = |at: usize| {
        let digits = json.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut at = 0;
    while let Some(found) = memchr::memchr(b'\\', &json[at..]) {
        at += found;
        at += match unit(at) {
            Some(0xd800..=0xdbff) if matches!(unit(at + 6), Some(0xdc00..=0xdfff)) => 12,
            Some(0xd800..=0xdfff) => return true,
            Some(_) => 6,
            None => 2,
        };
        at = at.min(json.len());
    }
    false
}

/// Whether valid JSON is nested more deeply than [`MOST`] levels.
fn is_too_deep(json: &[u8]) -> bool {
    let mut depth = 0usize;
    let mut quoted = false;
    let mut escaped = false;
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = quoted,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b'[' | b'{' => {
                depth += 1;
                if depth > MOST {
                    return true;
                }
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpaired_surrogates_are_detected() {
        for (json, is_text) in [
            (r#"{"a":"\ud83d\ude00 \u00e9 \\ud800 \n"}"#, true),
            (r#"{"a":"\ud83d"}"#, false),
            (r#"{"a":"\ud83d\n"}"#, false),
            (r#"{"a":"\uDE00\ud83d"}"#, false),
            (r#"{"\ud83d\ud83d\ude00":1}"#, false),
        ] {
            assert_eq!(is_readable(json.as_bytes()), is_text, "{json}");
        }
    }

    #[test]
    fn nesting_is_measured_without_brackets_in_strings() {
        let nested = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(!is_too_deep(nested(MOST).as_bytes()));
        assert!(is_too_deep(nested(MOST + 1).as_bytes()));
        assert!(!is_too_deep(format!("[{}0]", "[],{},".repeat(1_000)).as_bytes()));
        let text = format!(r#"{{"a":"\\\"{}"}}"#, "[".repeat(1_000));
        serde_json::from_str::<serde_json::Value>(&text).unwrap();
        assert!(!is_too_deep(text.as_bytes()));
    }
}
