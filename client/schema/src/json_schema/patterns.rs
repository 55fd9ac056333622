//! Regular expressions. They run in linear time, so look-around and back references cannot be applied.
//!
//! A search costs one step for each 16 positions of the pattern and each byte. For example, `a[ab]{20000}c` has
//! 20 002 positions, whereas `^[ab]{1,20000}$` has only 3, because it can match in only one way.

use jsonschema::{PatternOptions, Regex, Validator};
use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{AssertionKind, Ast, ErrorKind, RepetitionKind, RepetitionRange};
use serde_json::{Value, json};

/// The memory for all compiled patterns of one schema, in bytes.
const ALL_MAX_BYTES: usize = 64 << 20;
/// The memory for one compiled pattern, in bytes.
const ONE_MAX_BYTES: usize = 8 << 20;
/// One step advances this many states of a search by one byte.
const STATES_PER_STEP: usize = 16;

/// Returns the options for a schema that has `count` different patterns.
pub(super) fn options(count: usize) -> PatternOptions<Regex> {
    let bytes = (ALL_MAX_BYTES / count.max(1)).min(ONE_MAX_BYTES);
    PatternOptions::regex().size_limit(bytes).dfa_size_limit(bytes / 4)
}

/// One compiled pattern.
pub(super) struct Pattern(Validator, Width);

impl Pattern {
    /// Compiles one of a schema's `count` patterns. Returns `None` if it is invalid, not linear or too large.
    pub(super) fn new(pattern: &str, count: usize) -> Option<Pattern> {
        let options = jsonschema::draft202012::options().offline().with_pattern_options(options(count));
        options.build(&json!({ "pattern": pattern })).ok().map(|built| Pattern(built, Width::of(pattern)))
    }

    /// Returns the steps of [`Pattern::is_match`].
    pub(super) fn steps(&self, text: &str) -> usize {
        self.1.steps(text)
    }

    /// Returns whether the pattern occurs in `text`.
    pub(super) fn is_match(&self, text: &str) -> bool {
        self.0.is_valid(&Value::from(text))
    }
}

/// The most places of a pattern at which a search can be at once. A search takes that much time for each byte.
#[derive(Clone, Copy)]
pub(super) struct Width(usize);

impl Width {
    pub(super) fn of(pattern: &str) -> Width {
        let of_parts = || {
            let parts = jsonschema_regex::split_leading_lookaheads(pattern)?;
            parts.iter().try_fold(0_usize, |sum, part| Some(sum.saturating_add(width(part)?)))
        };
        // Each state of a compiled pattern takes several bytes.
        Width(width(pattern).or_else(of_parts).unwrap_or(ONE_MAX_BYTES))
    }

    /// Returns the steps of a search in `text`.
    pub(super) fn steps(self, text: &str) -> usize {
        1 + self.0.saturating_mul(text.len() + 1) / STATES_PER_STEP
    }
}

fn width(pattern: &str) -> Option<usize> {
    let tree = Parser::new().parse(&jsonschema_regex::to_rust_regex(pattern).ok()?).ok()?;
    let is_anchored = matches!(&tree, Ast::Concat(all) if matches!(
        all.asts.first(),
        Some(Ast::Assertion(first)) if matches!(first.kind, AssertionKind::StartLine | AssertionKind::StartText)
    ));
    let states = States::of(&tree);
    Some(if is_anchored { states.from_one_start } else { states.all })
}

/// The states of a part of a pattern, with its repetitions written out.
#[derive(Clone, Copy)]
struct States {
    all: usize,
    /// Those that are active together if the part is entered at only one position of the text.
    from_one_start: usize,
    /// The characters of a match, if all matches have the same number.
    length: Option<usize>,
}

impl States {
    /// The parser limits the depth of `tree`.
    fn of(tree: &Ast) -> States {
        let single = |length| States { all: 1, from_one_start: 1, length: Some(length) };
        match tree {
            Ast::Empty(_) | Ast::Flags(_) | Ast::Assertion(_) => single(0),
            Ast::Literal(_)
            | Ast::Dot(_)
            | Ast::ClassUnicode(_)
            | Ast::ClassPerl(_)
            | Ast::ClassBracketed(_) => single(1),
            Ast::Group(group) => States::of(&group.ast),
            Ast::Concat(parts) => parts.asts.iter().map(States::of).reduce(States::then).unwrap_or(single(0)),
            Ast::Alternation(parts) => {
                parts.asts.iter().map(States::of).reduce(States::or).unwrap_or(single(0))
            }
            Ast::Repetition(repetition) => States::of(&repetition.ast).repeated(&repetition.op.kind),
        }
    }

    fn then(self, next: States) -> States {
        let active = if self.length.is_some() { next.from_one_start } else { next.all };
        States {
            all: self.all.saturating_add(next.all),
            from_one_start: self.from_one_start.saturating_add(active),
            length: self.length.zip(next.length).and_then(|(first, second)| first.checked_add(second)),
        }
    }

    fn or(self, other: States) -> States {
        States {
            all: self.all.saturating_add(other.all),
            from_one_start: self.from_one_start.saturating_add(other.from_one_start),
            length: self.length.filter(|_| self.length == other.length),
        }
    }

    fn repeated(self, kind: &RepetitionKind) -> States {
        let (copies, is_exact) = match *kind {
            RepetitionKind::Range(RepetitionRange::Exactly(count)) => (count as usize, true),
            RepetitionKind::Range(RepetitionRange::AtLeast(count) | RepetitionRange::Bounded(_, count)) => {
                (count as usize, false)
            }
            _ => (1, false),
        };
        let all = self.all.saturating_mul(copies.max(1));
        States {
            all,
            from_one_start: if self.length.is_some_and(|length| length > 0) {
                self.from_one_start
            } else {
                all
            },
            length: self.length.filter(|_| is_exact).and_then(|length| length.checked_mul(copies)),
        }
    }
}

/// Escapes a hyphen after a class, as in `[\w-.]`. Java and browsers read it as itself, and our engine refuses it.
pub(super) fn respelled(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut letters = pattern.chars().peekable();
    let mut in_brackets = false;
    while let Some(letter) = letters.next() {
        out.push(letter);
        match letter {
            '[' | ']' => in_brackets = letter == '[',
            '\\' => {
                let escaped = letters.next();
                out.extend(escaped);
                if in_brackets
                    && escaped.is_some_and(|class| "dDsSwW".contains(class))
                    && letters.peek() == Some(&'-')
                {
                    out.push('\\');
                }
            }
            _ => {}
        }
    }
    if out == pattern || jsonschema_regex::is_valid_ecma_regex(pattern) { pattern.to_owned() } else { out }
}

/// Whether a pattern is no regular expression in any dialect, such as one with an open parenthesis.
pub(super) fn is_malformed(pattern: &str) -> bool {
    !jsonschema_regex::is_valid_ecma_regex(pattern)
        && jsonschema_regex::to_rust_regex(pattern).is_err()
        && Parser::new().parse(pattern).is_err_and(|error| {
            matches!(
                error.kind(),
                ErrorKind::GroupUnclosed
                    | ErrorKind::GroupUnopened
                    | ErrorKind::ClassUnclosed
                    | ErrorKind::ClassRangeInvalid
                    | ErrorKind::RepetitionMissing
                    | ErrorKind::EscapeUnexpectedEof
            )
        })
}
