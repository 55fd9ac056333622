//! Bounds that a file must keep before the parser and the linker see it. They recurse without a limit in options, and
//! copy names and options, so a small file could otherwise overflow the stack or fill the memory.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

/// Deepest nesting of braces in a text, and of values in an option. protoc allows one more level of messages.
pub(super) const MAX_NESTING: usize = 30;
/// Longest full name, in bytes.
pub(super) const MAX_NAME_BYTES: usize = 512;
/// Most fields of one message, and values of one enum.
const MAX_MEMBERS: usize = 20_000;
/// Most reserved and extension ranges of one message or enum.
const MAX_RANGES: usize = 2_000;
/// Most bytes of options that `extensions 1, 2, 3 [...]` may repeat for its ranges.
const MAX_REPEATED_OPTION_BYTES: usize = 1 << 20;

/// Returns the text with spaces in place of its comments, after checking its nesting. Lines and columns stay.
pub(super) fn without_comments(text: &str) -> Result<String, String> {
    let mut bytes = text.as_bytes().to_vec();
    let refusal = |at: usize, cause: &str| {
        let line = 1 + text.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count();
        format!("line {line}: {cause}")
    };
    let mut at = 0;
    let mut braces = 0usize;
    let mut brackets = 0usize;
    let mut commas = 0usize;
    let mut repeated = 0usize;
    while at < bytes.len() {
        let rest = &text.as_bytes()[at..];
        let mut length = 1;
        match rest {
            [b'/', b'/', ..] | [b'#', ..] => {
                length = rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
                bytes[at..at + length].fill(b' ');
            }
            [b'/', b'*', inside @ ..] => {
                let end = inside.windows(2).position(|pair| pair == b"*/");
                length = 4 + end.ok_or_else(|| refusal(at, "a comment does not end"))?;
                bytes[at..at + length]
                    .iter_mut()
                    .filter(|byte| **byte != b'\n')
                    .for_each(|byte| *byte = b' ');
            }
            [b'"' | b'\'', ..] => {
                length =
                    string_length(rest).ok_or_else(|| refusal(at, "a string does not end on its line"))?;
            }
            [b'{', ..] if braces == MAX_NESTING => {
                return Err(refusal(at, &format!("braces are nested more than {MAX_NESTING} deep")));
            }
            [b'{', ..] => braces += 1,
            [b'}', ..] => braces = braces.saturating_sub(1),
            [b'[', ..] => brackets += 1,
            [b']', ..] => brackets = brackets.saturating_sub(1),
            [b',', ..] if brackets == 0 => commas += 1,
            _ => {}
        }
        if brackets > 0 {
            repeated = repeated.saturating_add(commas.saturating_mul(length));
            if repeated > MAX_REPEATED_OPTION_BYTES {
                return Err(refusal(at, "the options are repeated for too many ranges"));
            }
        } else if matches!(rest[0], b';' | b'{' | b'}') {
            commas = 0;
        }
        at += length;
    }
    Ok(String::from_utf8(bytes).expect("only whole comments were replaced"))
}

/// Returns the length of the string at the start of `bytes`, with its quotes.
pub(super) fn string_length(bytes: &[u8]) -> Option<usize> {
    let mut escaped = false;
    for (index, &byte) in bytes.iter().enumerate().skip(1) {
        if byte == b'\n' {
            return None;
        } else if byte == bytes[0] && !escaped {
            return Some(index + 1);
        }
        escaped = byte == b'\\' && !escaped;
    }
    None
}

/// Checks the names and sizes of a file. A descriptor that passes can be printed as a text.
pub(super) fn check(file: &FileDescriptorProto) -> Result<(), String> {
    if !file.package().is_empty() {
        check_type_name(file.package())?;
    }
    let scope = file.package().len();
    file.message_type.iter().try_for_each(|message| check_message(message, scope, 1))?;
    file.enum_type.iter().try_for_each(|definition| check_enum(definition, scope))?;
    file.extension.iter().try_for_each(|field| check_field(field, scope))?;
    for service in &file.service {
        let scope = check_name(service.name(), scope)?;
        for method in &service.method {
            check_name(method.name(), scope)?;
            check_type_name(method.input_type())?;
            check_type_name(method.output_type())?;
        }
    }
    Ok(())
}

fn check_message(message: &DescriptorProto, scope: usize, depth: usize) -> Result<(), String> {
    let name = message.name();
    let scope = check_name(name, scope)?;
    // The hidden message of a map is one level below the deepest braces.
    if depth > MAX_NESTING + 1 {
        return Err(format!("message '{name}' is nested more than {MAX_NESTING} deep"));
    }
    if message.field.len() > MAX_MEMBERS {
        return Err(format!("message '{name}' has more than {MAX_MEMBERS} fields"));
    }
    let reserved = message.reserved_range.iter().map(|range| (range.start(), range.end()));
    let extensions = message.extension_range.iter().map(|range| (range.start(), range.end()));
    check_ranges(
        name,
        reserved.chain(extensions).map(|(start, end)| (start, end.saturating_sub(1))).collect(),
    )?;
    for oneof in &message.oneof_decl {
        check_name(oneof.name(), scope)?;
    }
    message.field.iter().chain(&message.extension).try_for_each(|field| check_field(field, scope))?;
    message.enum_type.iter().try_for_each(|definition| check_enum(definition, scope))?;
    message.nested_type.iter().try_for_each(|nested| check_message(nested, scope, depth + 1))
}

fn check_field(field: &FieldDescriptorProto, scope: usize) -> Result<(), String> {
    check_name(field.name(), scope)?;
    if field.r#type.is_none() && field.type_name().is_empty() {
        return Err(format!("field '{}' has no type", field.name()));
    }
    [field.type_name(), field.extendee()]
        .into_iter()
        .filter(|name| !name.is_empty())
        .try_for_each(check_type_name)
}

fn check_enum(definition: &EnumDescriptorProto, scope: usize) -> Result<(), String> {
    let name = definition.name();
    check_name(name, scope)?;
    if definition.value.len() > MAX_MEMBERS {
        return Err(format!("enum '{name}' has more than {MAX_MEMBERS} values"));
    }
    for value in &definition.value {
        check_name(value.name(), scope)?;
    }
    check_ranges(name, definition.reserved_range.iter().map(|range| (range.start(), range.end())).collect())
}

/// Checks ranges with inclusive ends.
fn check_ranges(owner: &str, mut ranges: Vec<(i32, i32)>) -> Result<(), String> {
    if ranges.len() > MAX_RANGES {
        return Err(format!("'{owner}' has more than {MAX_RANGES} reserved and extension ranges"));
    }
    ranges.sort_unstable();
    match ranges.windows(2).find(|pair| pair[1].0 <= pair[0].1) {
        Some(pair) => {
            Err(format!("'{owner}' has the number {} in two reserved or extension ranges", pair[1].0))
        }
        None => Ok(()),
    }
}

/// Checks a name in a scope whose full name has `scope` bytes, and returns the length of its own full name.
fn check_name(name: &str, scope: usize) -> Result<usize, String> {
    let length = scope + 1 + name.len();
    if length > MAX_NAME_BYTES {
        Err(format!("the full name of '{name:.40}' is longer than {MAX_NAME_BYTES} bytes"))
    } else if !is_identifier(name) {
        Err(format!("{name:?} is not a valid name"))
    } else {
        Ok(length)
    }
}

fn check_type_name(name: &str) -> Result<(), String> {
    let mut parts = name.strip_prefix('.').unwrap_or(name).split('.');
    parts.try_fold(0, |scope, part| check_name(part, scope)).map(drop)
}

fn is_identifier(name: &str) -> bool {
    // The parser is stricter about the first character, and sees the text of every descriptor.
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}
