//! The JSON parser (RFC 8259).

use std::collections::BTreeMap;

use super::Json;

/// The default limit of nested arrays and objects.
pub const MAX_DEPTH: usize = 128;

/// Options of the parser. It always skips a byte order mark at the start.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The limit of nested arrays and objects. Parsing, printing and dropping recurse that deep.
    pub max_depth: usize,
    /// Whether a repeated member name is an error. By default the last value counts, at the position of the first,
    /// as in Java.
    pub unique_members: bool,
    /// Whether `//` and `/* */` comments count as white space. By default they are errors.
    pub comments: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options { max_depth: MAX_DEPTH, unique_members: false, comments: false }
    }
}

/// Why a text is not JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid JSON at line {line}, column {column}: {cause}")]
#[non_exhaustive]
pub struct JsonError {
    /// The line, from 1.
    pub line: usize,
    /// The character within the line, from 1.
    pub column: usize,
    /// Description of the error.
    pub cause: String,
}

pub(super) fn parse(text: &str, options: Options) -> Result<Json, JsonError> {
    let mut parser = Parser { text: text.strip_prefix('\u{feff}').unwrap_or(text), position: 0, options };
    let value = parser.value(0)?;
    match parser.peek_token()? {
        None => Ok(value),
        Some(_) => Err(parser.expected("the end of the text")),
    }
}

struct Parser<'a> {
    text: &'a str,
    /// Always at a character boundary.
    position: usize,
    options: Options,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Result<Json, JsonError> {
        match self.peek_token()? {
            Some(b'{' | b'[') if depth >= self.options.max_depth => {
                Err(self.error(format!("nested deeper than {depth} levels")))
            }
            Some(b'{') => self.object(depth + 1),
            Some(b'[') => self.array(depth + 1),
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ if self.skip("null") => Ok(Json::Null),
            _ if self.skip("true") => Ok(Json::Bool(true)),
            _ if self.skip("false") => Ok(Json::Bool(false)),
            _ => Err(self.expected("a value")),
        }
    }

    fn array(&mut self, depth: usize) -> Result<Json, JsonError> {
        self.position += 1;
        let mut items = Vec::new();
        while !self.skip_token(b']')? {
            if !items.is_empty() && !self.skip_token(b',')? {
                return Err(self.expected("',' or ']'"));
            }
            items.push(self.value(depth)?);
        }
        Ok(Json::Array(items))
    }

    fn object(&mut self, depth: usize) -> Result<Json, JsonError> {
        self.position += 1;
        let mut members: Vec<(String, Json)> = Vec::new();
        let mut positions = BTreeMap::new();
        while !self.skip_token(b'}')? {
            if !members.is_empty() && !self.skip_token(b',')? {
                return Err(self.expected("',' or '}'"));
            }
            let name = self.member_name()?;
            let position = *positions.entry(name.clone()).or_insert(members.len());
            if position == members.len() {
                members.push((name, Json::Null));
            } else if self.options.unique_members {
                return Err(self.error(format!("the member '{name}' appears twice")));
            }
            members[position].1 = self.value(depth)?;
        }
        Ok(Json::Object(members))
    }

    fn member_name(&mut self) -> Result<String, JsonError> {
        if self.peek_token()? != Some(b'"') {
            return Err(self.expected("a member name in double quotes"));
        }
        let name = self.string()?;
        if self.skip_token(b':')? { Ok(name) } else { Err(self.expected("':'")) }
    }

    fn string(&mut self) -> Result<String, JsonError> {
        self.position += 1;
        let mut text = String::new();
        loop {
            text.push_str(self.take_while(|byte| byte >= b' ' && byte != b'"' && byte != b'\\'));
            if self.skip("\"") {
                return Ok(text);
            } else if self.skip("\\") {
                text.push(self.escape()?);
            } else {
                return Err(self.expected("the closing '\"'"));
            }
        }
    }

    fn escape(&mut self) -> Result<char, JsonError> {
        let character = match self.peek() {
            Some(byte @ (b'"' | b'\\' | b'/')) => char::from(byte),
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => {
                self.position += 1;
                let first = self.code_unit()?;
                let second =
                    if (0xd800..0xdc00).contains(&first) && self.skip("\\u") { self.code_unit()? } else { 0 };
                return char::decode_utf16([first, second])
                    .next()
                    .and_then(Result::ok)
                    .ok_or_else(|| self.error(format!("\\u{first:04X} is half of a surrogate pair")));
            }
            _ => return Err(self.expected("one of \" \\ / b f n r t u after '\\'")),
        };
        self.position += 1;
        Ok(character)
    }

    fn code_unit(&mut self) -> Result<u16, JsonError> {
        let digits =
            self.rest().get(..4).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let unit = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok());
        let unit = unit.ok_or_else(|| self.expected("four hexadecimal digits"))?;
        self.position += 4;
        Ok(unit)
    }

    fn number(&mut self) -> Result<Json, JsonError> {
        let start = self.position;
        self.skip("-");
        if !self.skip("0") {
            self.digits()?;
        }
        if self.skip(".") {
            self.digits()?;
        }
        if self.skip("e") || self.skip("E") {
            if !self.skip("+") {
                self.skip("-");
            }
            self.digits()?;
        }
        Ok(Json::Number(self.text[start..self.position].to_owned()))
    }

    fn digits(&mut self) -> Result<(), JsonError> {
        if self.take_while(|byte| byte.is_ascii_digit()).is_empty() {
            Err(self.expected("a digit"))
        } else {
            Ok(())
        }
    }

    /// Skips white space and comments, and returns the next byte without consuming it.
    fn peek_token(&mut self) -> Result<Option<u8>, JsonError> {
        loop {
            match self.peek() {
                Some(b' ' | b'\t' | b'\n' | b'\r') => self.position += 1,
                Some(b'/') if self.options.comments && self.skip("//") => {
                    self.take_while(|byte| byte != b'\n' && byte != b'\r');
                }
                Some(b'/') if self.options.comments && self.skip("/*") => {
                    let length =
                        self.rest().find("*/").ok_or_else(|| self.error("the comment has no end".into()))?;
                    self.position += length + 2;
                }
                next => return Ok(next),
            }
        }
    }

    fn skip_token(&mut self, token: u8) -> Result<bool, JsonError> {
        let found = self.peek_token()? == Some(token);
        self.position += usize::from(found);
        Ok(found)
    }

    fn skip(&mut self, word: &str) -> bool {
        let found = self.rest().starts_with(word);
        if found {
            self.position += word.len();
        }
        found
    }

    /// Consumes the bytes that `wanted` accepts. It must treat all bytes outside ASCII alike.
    fn take_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a str {
        let rest = self.rest();
        let length = rest.bytes().position(|byte| !wanted(byte)).unwrap_or(rest.len());
        self.position += length;
        &rest[..length]
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.position).copied()
    }

    fn rest(&self) -> &'a str {
        &self.text[self.position..]
    }

    fn expected(&self, what: &str) -> JsonError {
        self.error(match self.rest().chars().next() {
            Some(found) => format!("expected {what}, found {found:?}"),
            None => format!("expected {what}, but the text ends"),
        })
    }

    fn error(&self, cause: String) -> JsonError {
        let before = &self.text[..self.position];
        let line = before.rsplit('\n').next().unwrap_or_default();
        JsonError { line: before.matches('\n').count() + 1, column: line.chars().count() + 1, cause }
    }
}
