//! The syntax of Java's properties files, of JAAS options, and of PEM text inside them.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// Parses a file as `java.util.Properties` does, but as UTF-8 if it is valid. The last value of a key counts.
pub fn properties(bytes: &[u8]) -> BTreeMap<String, String> {
    let latin = |_| bytes.iter().copied().map(char::from).collect();
    let text = std::str::from_utf8(bytes).map_or_else(latin, str::to_owned);
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim_start);
    let mut values = BTreeMap::new();
    while let Some(first) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let (mut line, mut part) = (String::new(), first);
        while part.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            line.push_str(&part[..part.len() - 1]);
            part = lines.next().unwrap_or_default();
        }
        line.push_str(part);
        let mut chars = line.chars().peekable();
        let key = unescape(&mut chars, |c| c == '=' || c == ':' || c.is_whitespace());
        skip_spaces(&mut chars);
        chars.next_if(|c| *c == '=' || *c == ':');
        skip_spaces(&mut chars);
        values.insert(key, unescape(&mut chars, |_| false));
    }
    values
}

/// Returns the `name=value` options of a JAAS entry: `Module required name="value" other='value';`.
pub fn jaas_options(entry: &str) -> BTreeMap<String, String> {
    let (mut options, mut chars) = (BTreeMap::new(), entry.chars().peekable());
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
