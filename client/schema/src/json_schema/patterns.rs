//! Regular expressions. They run in linear time, so look-around and back references cannot be applied.

use jsonschema::{PatternOptions, Regex, Validator};
use serde_json::{Value, json};

/// The memory for all compiled patterns of one schema, in bytes.
const ALL_MAX_BYTES: usize = 64 << 20;
/// The memory for one compiled pattern, in bytes.
const ONE_MAX_BYTES: usize = 8 << 20;

/// Returns the options for a schema that has `count` different patterns.
pub(super) fn options(count: usize) -> PatternOptions<Regex> {
    let bytes = (ALL_MAX_BYTES / count.max(1)).min(ONE_MAX_BYTES);
    PatternOptions::regex().size_limit(bytes).dfa_size_limit(bytes / 4)
}

/// One compiled pattern.
pub(super) struct Pattern(Validator);

impl Pattern {
    /// Compiles one of a schema's `count` patterns. Returns `None` if it is invalid, not linear or too large.
    pub(super) fn new(pattern: &str, count: usize) -> Option<Pattern> {
        let options = jsonschema::draft202012::options().offline().with_pattern_options(options(count));
        options.build(&json!({ "pattern": pattern })).ok().map(Pattern)
    }

    /// Returns whether the pattern occurs in `text`.
    pub(super) fn is_match(&self, text: &str) -> bool {
        self.0.is_valid(&Value::from(text))
    }
}

/// Returns the first of `patterns` that is no regular expression, neither of ECMA 262 nor of our engine.
pub(super) fn first_invalid(patterns: &[String]) -> Option<&String> {
    if patterns.is_empty() {
        return None;
    }
    let options = jsonschema::draft202012::options().offline().should_validate_formats(true);
    let syntax = options.build(&json!({ "format": "regex" })).expect("the schema is valid");
    patterns.iter().find(|pattern| {
        !syntax.is_valid(&Value::from(pattern.as_str())) && Pattern::new(pattern, patterns.len()).is_none()
    })
}
