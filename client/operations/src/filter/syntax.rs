//! Parses the text of a filter. Pure.

use super::json::MAX_DEPTH;
use super::member::Member;
use super::{Field, Operand, Subject, Term, Test};
use memchr::memmem::Finder;
use regex::bytes::{Regex, RegexBuilder};
use std::cmp::Ordering;
use strandline_client::schemas::codec::Part;

const MAX_BYTES: usize = 2_000;
const MAX_TERMS: usize = 16;
/// Memory of one compiled regular expression.
const MAX_REGEX_BYTES: usize = 1 << 20;
/// Longer operators come before those with which they begin.
const OPERATORS: [&str; 9] = ["==", "!=", "<=", ">=", "=", "<", ">", ":", "~"];

pub(super) fn terms(text: &str) -> Result<Vec<Term>, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("the filter has {} bytes, and at most {MAX_BYTES} are allowed", text.len()));
    }
    let mut terms = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        if terms.len() == MAX_TERMS {
            return Err(format!("a filter has at most {MAX_TERMS} terms; put a longer text in quotes"));
        }
        let (term, after) = match comparison(rest)? {
            Some((term, after)) => (Some(term), after),
            None => free_text(rest)?,
        };
        terms.extend(term);
        rest = after.trim_start();
    }
    Ok(terms)
}

/// Parses `SUBJECT OPERATOR OPERAND`, if the text begins with a subject. Returns the rest too.
fn comparison(text: &str) -> Result<Option<(Term, &str)>, String> {
    let (root, mut rest) = name(text);
    if !["key", "value", "header", "headers"].contains(&root) {
        return Ok(None);
    }
    let mut path = Vec::new();
    while let Some(after) = rest.strip_prefix('.') {
        let (segment, after) = quoted(after).unwrap_or_else(|| {
            let (segment, after) = name(after);
            (segment.to_owned(), after)
        });
        path.push(segment);
        rest = after;
    }
    let written = &text[..text.len() - rest.len()];
    let rest = rest.trim_start();
    let Some(operator) = OPERATORS.into_iter().find(|operator| rest.starts_with(*operator)) else {
        if path.is_empty() {
            return Ok(None);
        }
        return Err(format!("{written} needs an operator, as in {written}=1; put a text to find in quotes"));
    };
    let rest = rest[operator.len()..].trim_start();
    let (operand, rest) = match quoted(rest) {
        Some(found) => found,
        None if rest.is_empty() => {
            return Err(format!("{written}{operator} needs something to compare with"));
        }
        None if rest.starts_with('"') => {
            return Err(format!("the quote after {written}{operator} is not closed"));
        }
        None => (word(rest).0.to_owned(), word(rest).1),
    };
    let test = match operator {
        ":" => contains(&operand)?,
        "~" => Test::Pattern(regex(&operand, false)?),
        "<" => Test::Order(Operand::new(operand), Ordering::is_lt),
        "<=" => Test::Order(Operand::new(operand), Ordering::is_le),
        ">" => Test::Order(Operand::new(operand), Ordering::is_gt),
        ">=" => Test::Order(Operand::new(operand), Ordering::is_ge),
        _ => Test::Equals(Operand::new(operand)),
    };
    Ok(Some((Term { subject: subject(root, path, &test)?, test, negated: operator == "!=" }, rest)))
}

fn subject(root: &str, path: Vec<String>, test: &Test) -> Result<Subject, String> {
    if path.len() > MAX_DEPTH || path.iter().any(String::is_empty) {
        return Err(format!("a field of the {root} needs 1 to {MAX_DEPTH} names, as in {root}.customer.id"));
    }
    if path.iter().any(|name| name.ends_with(']')) {
        return Err(format!("select an element of an array with a dot, as in {root}.lines.0"));
    }
    let part = match root {
        "key" => Part::Key,
        "value" => Part::Value,
        _ if path.is_empty() => return Err("a header needs its name, as in header.source=web".to_owned()),
        _ => return Ok(Subject::Header(path.join("."))),
    };
    if path.is_empty() {
        return Ok(Subject::Whole(part));
    }
    // The index of an array is not in the text, and a number has many spellings.
    let member = path.iter().rfind(|name| name.parse::<usize>().is_err()).map(|name| Member::new(name));
    let needle = match test {
        Test::Equals(Operand { text, number: None }) => Some(Finder::new(text).into_owned()),
        _ => None,
    };
    Ok(Subject::Field(part, Box::new(Field { path, member, needle })))
}

/// Parses a word or a quoted text, which may be anywhere in a record. `AND` gives no term.
fn free_text(text: &str) -> Result<(Option<Term>, &str), String> {
    // Pasted JSON, such as `"status":"paid"`, is a word with its quotes.
    let whole = quoted(text).filter(|(_, rest)| rest.chars().next().is_none_or(char::is_whitespace));
    let (wanted, rest) = match (whole, word(text)) {
        (Some(found), _) => found,
        (None, ("AND" | "&&", rest)) => return Ok((None, rest)),
        (None, (other @ ("OR" | "||" | "NOT"), _)) => {
            return Err(format!(
                "{other} is not supported: all terms must match; use value.a~x|y or value.a!=x"
            ));
        }
        (None, _) if text.starts_with('"') && quoted(text).is_none() => {
            return Err("a quote is not closed; inside quotes, write a quote as \\\"".to_owned());
        }
        (None, (word, _)) if lacks_subject(text) => {
            return Err(format!(
                "write value.{word} to compare a field, or put the text in quotes to find it anywhere"
            ));
        }
        (None, (word, rest)) => (word.to_owned(), rest),
    };
    Ok((Some(Term { subject: Subject::Anywhere, test: contains(&wanted)?, negated: false }), rest))
}

/// Whether the text begins as `status=paid` does, which as a text would silently match no JSON.
fn lacks_subject(text: &str) -> bool {
    let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || matches!(c, '_' | '.'));
    rest.len() < text.len()
        && ["=", "!=", "<", ">"].iter().any(|operator| rest.trim_start().starts_with(*operator))
}

fn contains(text: &str) -> Result<Test, String> {
    regex(&regex::escape(text), true).map(Test::Contains)
}

fn regex(pattern: &str, ignores_case: bool) -> Result<Regex, String> {
    let built = RegexBuilder::new(pattern).case_insensitive(ignores_case).size_limit(MAX_REGEX_BYTES).build();
    built.map_err(|error| {
        let error = error.to_string();
        let cause = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("{pattern} is not a valid regular expression: {cause}")
    })
}

fn word(text: &str) -> (&str, &str) {
    text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()))
}

fn name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| c.is_whitespace() || ".=!<>:~\"".contains(c)).unwrap_or(text.len()))
}

/// Splits off a text in double or single quotes. A backslash escapes only the quote and itself, so that regular
/// expressions keep theirs.
fn quoted(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|first| matches!(first, '"' | '\''))?;
    let mut inner = String::new();
    let mut characters = text[1..].chars();
    loop {
        match characters.next()? {
            '\\' if characters.as_str().starts_with([quote, '\\']) => inner.extend(characters.next()),
            end if end == quote => return Some((inner, characters.as_str())),
            character => inner.push(character),
        }
    }
}
