//! The syntax of Java's properties files, of JAAS options, and of PEM text inside them.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// A key with its value. Has no `Debug`, because the value may be a secret.
#[derive(Clone)]
#[non_exhaustive]
pub struct Property {
    /// The line on which the key is, counted from 1.
    pub line: usize,
    pub key: String,
    pub value: String,
}

/// Returns the values of a file. The last value of a key counts.
pub fn properties(bytes: &[u8]) -> BTreeMap<String, String> {
    entries(bytes).into_iter().map(|entry| (entry.key, entry.value)).collect()
}

/// Parses a file as `java.util.Properties` does, and returns its entries in their order, with repeated keys.
pub fn entries(bytes: &[u8]) -> Vec<Property> {
    let text = decode(bytes).replace("\r\n", "\n");
    // Files that were joined have a byte order mark in front of each part.
    let is_blank = |c: char| c.is_whitespace() || c == '\u{feff}';
    let mut lines = (1..).zip(text.split(['\n', '\r']).map(|line| line.trim_start_matches(is_blank)));
    let mut entries = Vec::new();
    while let Some((number, first)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut line = String::new();
        let mut part = first;
        while part.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            line.push_str(&part[..part.len() - 1]);
            part = lines.next().map_or("", |(_, next)| next);
        }
        line.push_str(part);
        let mut chars = line.chars().peekable();
        let key = unescape(&mut chars, |c| c == '=' || c == ':' || c.is_whitespace());
        skip_spaces(&mut chars);
        chars.next_if(|c| *c == '=' || *c == ':');
        skip_spaces(&mut chars);
        entries.push(Property { line: number, key, value: unescape(&mut chars, |_| false) });
    }
    entries
}

/// Decodes UTF-16, which Windows writes, UTF-8 if it is valid, and otherwise ISO-8859-1 as Java does.
fn decode(bytes: &[u8]) -> String {
    let utf_16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks::<2>().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => utf_16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => utf_16(u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let latin = |_| bytes.iter().copied().map(char::from).collect();
            std::str::from_utf8(bytes).map_or_else(latin, str::to_owned)
        }
    }
}

/// Returns the `name=value` options of a JAAS entry: `Module required name="value" other='value';`.
pub fn jaas_options(entry: &str) -> BTreeMap<String, String> {
    let mut options = BTreeMap::new();
    let mut chars = entry.chars().peekable();
    while chars.peek().is_some_and(|c| *c != ';') {
        let name = unescape(&mut chars, |c| c == '=' || c == ';' || c.is_whitespace());
        skip_spaces(&mut chars);
        if chars.next_if_eq(&'=').is_none() {
            continue;
        }
        skip_spaces(&mut chars);
        let quote = chars.next_if(|c| *c == '"' || *c == '\'');
        let value = unescape(&mut chars, |c| quote.map_or(c == ';' || c.is_whitespace(), |quote| c == quote));
        chars.next_if(|c| Some(*c) == quote);
        options.insert(name, value);
    }
    options
}

/// Returns the blocks whose label ends with `label`, with proper lines. A properties file joins the lines of a value.
pub fn pem_blocks(text: &str, label: &str) -> String {
    let mut pem = String::new();
    for block in text.split("-----BEGIN ").skip(1) {
        let Some((name, rest)) = block.split_once("-----") else { continue };
        let Some((body, _)) = rest.split_once("-----END ").filter(|_| name.ends_with(label)) else {
            continue;
        };
        let body: Vec<char> = body.chars().filter(|c| !c.is_whitespace()).collect();
        let lines: String = body.chunks(64).flat_map(|line| line.iter().chain(&['\n'])).collect();
        pem.push_str(&format!("-----BEGIN {name}-----\n{lines}-----END {name}-----\n"));
    }
    pem
}

fn skip_spaces(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(|c| c.is_whitespace()).is_some() {}
}

/// Reads up to the first character that `ends` the text and is not escaped.
fn unescape(chars: &mut Peekable<Chars<'_>>, ends: impl Fn(char) -> bool) -> String {
    // Java's escapes are UTF-16, so two of them may form one character.
    let mut units = Vec::new();
    while let Some(c) = chars.next_if(|c| !ends(*c)) {
        let c = match (c, chars.next_if(|_| c == '\\')) {
            (_, Some('u')) => {
                let digits: String = chars.take(4).collect();
                units.push(u16::from_str_radix(&digits, 16).unwrap_or(0xfffd));
                continue;
            }
            (_, Some('n')) => '\n',
            (_, Some('r')) => '\r',
            (_, Some('t')) => '\t',
            (_, Some('f')) => '\x0c',
            (_, Some(c)) | (c, None) => c,
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16_lossy(&units)
}
