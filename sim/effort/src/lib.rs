//! The length of searches in tests. `cargo test` runs their quick form. With `TEST_EFFORT=whole`, as in
//! `.ci/full whole-tests`, they try all their cases.
#![warn(missing_docs)]

use std::iter::StepBy;

/// Whether searches try all their cases.
///
/// # Panics
/// If `TEST_EFFORT` has an unknown value.
#[allow(clippy::disallowed_methods, reason = "an option for those who run tests")]
pub fn is_whole() -> bool {
    match std::env::var_os("TEST_EFFORT") {
        None => false,
        Some(value) if value == "quick" => false,
        Some(value) if value == "whole" => true,
        Some(value) => panic!("TEST_EFFORT is {value:?}; set it to quick or whole"),
    }
}

/// Chooses a number of cases, seeds or rounds.
pub fn quick_or_whole<T>(quick: T, whole: T) -> T {
    if is_whole() { whole } else { quick }
}

/// Returns all cases, or every seventh in the quick form. Cases often repeat a pattern of two to five variants, and
/// seven reaches each of them.
pub fn sample<I: IntoIterator>(cases: I) -> StepBy<I::IntoIter> {
    cases.into_iter().step_by(quick_or_whole(7, 1))
}
