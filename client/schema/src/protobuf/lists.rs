//! Options whose value is a list, as in `(confluent.field_meta).tags = ["A", "B"]`. Confluent's parser accepts them and
//! protox does not. So protox gets the list inside braces, and the linker gets one option for each item.

use prost_reflect::prost_types::{FileDescriptorProto, UninterpretedOption};

use super::limits::string_length;
use super::options::{self, Literal};
use super::print;

/// The name of the only member in those braces.
const MARK: &str = "__list__";
/// Most items of one list. Each gets a copy of the option's name.
const MAX_ITEMS: usize = 256;

/// Puts braces around each list that follows `=` in a text without comments.
pub(super) fn wrap(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    let mut copied = 0;
    let mut previous = b' ';
    let mut depth = 0usize;
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'"' | b'\'' => at += string_length(&bytes[at..]).unwrap_or(1) - 1,
            b'[' if depth > 0 => depth += 1,
            b'[' if previous == b'=' => {
                out.extend([&text[copied..at], "{", MARK, ":"]);
                (copied, depth) = (at, 1);
            }
            b']' if depth == 1 => {
                out.extend([&text[copied..=at], "}"]);
                (copied, depth) = (at + 1, 0);
            }
            b']' if depth > 1 => depth -= 1,
            _ => {}
        }
        if !byte.is_ascii_whitespace() {
            previous = byte;
        }
        at += 1;
    }
    out + &text[copied..]
}

/// Returns the list for a value that [`wrap`] made, and any other value as it is.
pub(super) fn unwrap(value: Literal) -> Literal {
    match value {
        Literal::Message(mut members) if members.len() == 1 && members[0].0 == MARK => members.remove(0).1,
        other => other,
    }
}

/// Replaces each option that has a list with one option for each item.
pub(super) fn expand(proto: &mut FileDescriptorProto) -> Result<(), String> {
    let mut result = Ok(());
    options::for_each_list(proto, &mut |_, _, list| {
        for option in std::mem::take(list) {
            let is_wrapped = option.aggregate_value().starts_with(MARK);
            match is_wrapped.then(|| options::convert(&option).map(|setting| setting.value)) {
                Some(Ok(Literal::List(items))) if items.len() > MAX_ITEMS => {
                    result = Err(format!("the list of an option has more than {MAX_ITEMS} items"));
                }
                Some(Ok(Literal::List(items))) => {
                    list.extend(items.iter().map(|item| with_value(&option, item)))
                }
                _ => list.push(option),
            }
        }
    });
    result
}

fn with_value(option: &UninterpretedOption, value: &Literal) -> UninterpretedOption {
    let mut single = UninterpretedOption { name: option.name.clone(), ..Default::default() };
    match value {
        Literal::Text(bytes) => single.string_value = Some(bytes.clone()),
        Literal::Word(word) if word.parse::<u64>().is_ok() => single.positive_int_value = word.parse().ok(),
        Literal::Word(word) if word.parse::<i64>().is_ok() => single.negative_int_value = word.parse().ok(),
        Literal::Word(word) if word.contains('.') => single.double_value = word.parse().ok(),
        Literal::Word(word) => single.identifier_value = Some(word.clone()),
        Literal::List(_) | Literal::Message(_) => single.aggregate_value = Some(tokens(value, true)),
    }
    single
}

/// Writes a value as protox hands it over: tokens with a space between them, without the outermost braces.
fn tokens(value: &Literal, outermost: bool) -> String {
    match value {
        Literal::Word(word) => word.replacen('-', "- ", usize::from(word.starts_with('-'))),
        Literal::Text(bytes) => print::quoted(bytes),
        Literal::List(items) => {
            format!("[ {} ]", items.iter().map(|item| tokens(item, false)).collect::<Vec<_>>().join(" , "))
        }
        Literal::Message(members) => {
            let members = members.iter().map(|(name, value)| format!("{name} : {}", tokens(value, false)));
            let inside = members.collect::<Vec<_>>().join(" ");
            if outermost { inside } else { format!("{{ {inside} }}") }
        }
    }
}
