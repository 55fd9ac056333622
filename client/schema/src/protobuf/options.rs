//! The options of a file, as values that can be printed: from a text as written, from a descriptor as encoded.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};

use super::limits::{MAX_NAME_BYTES, MAX_NESTING, string_length};
use super::lists;
use super::tree::{child, tag};

/// Most values in all options of a descriptor. Two bytes there can become a long name in the text.
const MAX_VALUES: usize = 100_000;
/// Most parts of an option's name, such as `(a).b.c`.
const MAX_NAME_PARTS: usize = 16;

/// Options by the element that has them. The key is the element's path in the descriptor: field numbers and indexes.
pub(super) type Settings = BTreeMap<Vec<i32>, Vec<Setting>>;

/// One option.
#[derive(Clone)]
pub(super) struct Setting {
    /// The name, with parentheses around extensions.
    pub name: String,
    pub value: Literal,
}

#[derive(Clone)]
pub(super) enum Literal {
    /// A number, a boolean or the name of an enum value.
    Word(String),
    Text(Vec<u8>),
    List(Vec<Literal>),
    Message(Vec<(String, Literal)>),
}

impl Setting {
    pub fn sort_key(&self) -> &str {
        self.name.trim_start_matches('(')
    }
}

/// Returns the options of a parsed text.
pub(super) fn written(proto: &mut FileDescriptorProto) -> Result<Settings, String> {
    let mut lists = Vec::new();
    for_each_list(proto, &mut |path, _, list| lists.push((path.to_vec(), list.clone())));
    convert_lists(lists)
}

/// Removes and returns the options that neither Google's types, the linked imports nor the file itself define.
///
/// The others get a dot in front of a name that can only be a full one. Printed texts lack it, as Confluent's do, and
/// the linker would look for `shop.pii` in `events.shop` first.
pub(super) fn take_undefined(
    proto: &mut FileDescriptorProto,
    imports: &DescriptorPool,
) -> Result<Settings, String> {
    let mut full_names: Vec<String> =
        imports.all_extensions().map(|field| field.full_name().to_owned()).collect();
    own_extensions(proto.package(), &proto.extension, &proto.message_type, &mut full_names);
    // A name is relative to some scope, so it can only mean an extension whose full name ends with it.
    let full_names: BTreeSet<&str> = full_names.iter().map(|name| name.trim_start_matches('.')).collect();
    let suffixes: BTreeSet<&str> =
        full_names.iter().flat_map(|name| name.match_indices('.').map(|(dot, _)| &name[dot + 1..])).collect();
    let google = DescriptorPool::global();
    let mut lists = Vec::new();
    for_each_list(proto, &mut |path, type_name, list| {
        let options = google.get_message_by_name(&format!("google.protobuf.{type_name}"));
        let is_defined = |option: &UninterpretedOption| match option.name.first() {
            Some(first) if first.is_extension => {
                let name = first.name_part.trim_start_matches('.');
                full_names.contains(name) || suffixes.contains(name)
            }
            Some(first) => {
                options.as_ref().is_some_and(|of| of.get_field_by_name(&first.name_part).is_some())
            }
            None => false,
        };
        let (defined, undefined) = std::mem::take(list).into_iter().partition(is_defined);
        *list = defined;
        for part in list.iter_mut().flat_map(|option| &mut option.name).filter(|part| part.is_extension) {
            if full_names.contains(part.name_part.as_str()) && !suffixes.contains(part.name_part.as_str()) {
                part.name_part.insert(0, '.');
            }
        }
        lists.push((path.to_vec(), undefined));
    });
    convert_lists(lists)
}

fn own_extensions(
    scope: &str,
    fields: &[FieldDescriptorProto],
    messages: &[DescriptorProto],
    out: &mut Vec<String>,
) {
    out.extend(fields.iter().map(|field| format!("{scope}.{}", field.name())));
    for message in messages {
        own_extensions(&format!("{scope}.{}", message.name()), &message.extension, &message.nested_type, out);
    }
}

/// Takes an element's path, the name of its type of options, and its options as they were written.
type ListVisitor<'a> = dyn FnMut(&[i32], &str, &mut Vec<UninterpretedOption>) + 'a;

macro_rules! visit {
    ($visitor:ident, $path:expr, $type_name:literal, $element:expr) => {
        if let Some(options) = &mut $element.options {
            $visitor($path, $type_name, &mut options.uninterpreted_option);
        }
    };
    ($visitor:ident, $path:expr, $type_name:literal, each $elements:expr, $tag:expr) => {
        for (index, element) in $elements.iter_mut().enumerate() {
            visit!($visitor, &child($path, $tag, index), $type_name, element);
        }
    };
}

/// Visits every element of a parsed text that has options.
pub(super) fn for_each_list(file: &mut FileDescriptorProto, visitor: &mut ListVisitor) {
    visit!(visitor, &[], "FileOptions", file);
    visit!(visitor, &[], "FieldOptions", each file.extension, tag::FILE_EXTENSION);
    visit_enums(&mut file.enum_type, &[], tag::FILE_ENUM, visitor);
    visit_messages(&mut file.message_type, &[], tag::FILE_MESSAGE, visitor);
    for (index, service) in file.service.iter_mut().enumerate() {
        let path = &child(&[], tag::FILE_SERVICE, index);
        visit!(visitor, path, "ServiceOptions", service);
        visit!(visitor, path, "MethodOptions", each service.method, tag::MEMBER);
    }
}

fn visit_messages(messages: &mut [DescriptorProto], parent: &[i32], list: i32, visitor: &mut ListVisitor) {
    for (index, message) in messages.iter_mut().enumerate() {
        let path = &child(parent, list, index);
        visit!(visitor, path, "MessageOptions", message);
        visit!(visitor, path, "FieldOptions", each message.field, tag::MEMBER);
        visit!(visitor, path, "FieldOptions", each message.extension, tag::EXTENSION);
        visit!(visitor, path, "OneofOptions", each message.oneof_decl, tag::ONEOF);
        visit!(visitor, path, "ExtensionRangeOptions", each message.extension_range, tag::EXTENSION_RANGE);
        visit_enums(&mut message.enum_type, path, tag::NESTED_ENUM, visitor);
        visit_messages(&mut message.nested_type, path, tag::NESTED_MESSAGE, visitor);
    }
}

fn visit_enums(enums: &mut [EnumDescriptorProto], parent: &[i32], list: i32, visitor: &mut ListVisitor) {
    for (index, definition) in enums.iter_mut().enumerate() {
        let path = &child(parent, list, index);
        visit!(visitor, path, "EnumOptions", definition);
        visit!(visitor, path, "EnumValueOptions", each definition.value, tag::MEMBER);
    }
}

pub(super) fn name_of(option: &UninterpretedOption) -> String {
    let parts = option.name.iter().map(|part| match part.is_extension {
        true => format!("({})", part.name_part),
        false => part.name_part.clone(),
    });
    parts.collect::<Vec<_>>().join(".")
}

fn convert_lists(lists: Vec<(Vec<i32>, Vec<UninterpretedOption>)>) -> Result<Settings, String> {
    let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
    lists.map(|(path, list)| Ok((path, list.iter().map(convert).collect::<Result<_, String>>()?))).collect()
}

pub(super) fn convert(option: &UninterpretedOption) -> Result<Setting, String> {
    let name = name_of(option);
    if option.name.len() > MAX_NAME_PARTS || name.len() > MAX_NAME_BYTES {
        return Err(format!(
            "the name of option {name:.80} has more than {MAX_NAME_PARTS} parts or {MAX_NAME_BYTES} bytes"
        ));
    }
    let value = if let Some(text) = &option.aggregate_value {
        Aggregate { rest: text }.message("", 1).map_err(|cause| format!("option {name:.200}: {cause}"))?
    } else if let Some(bytes) = &option.string_value {
        Literal::Text(bytes.clone())
    } else if let Some(number) = option.double_value {
        Literal::Word(format!("{number:?}"))
    } else if let Some(number) = option.positive_int_value {
        Literal::Word(number.to_string())
    } else if let Some(number) = option.negative_int_value {
        Literal::Word(number.to_string())
    } else {
        Literal::Word(option.identifier_value().to_owned())
    };
    Ok(Setting { name, value: lists::unwrap(value) })
}

/// The rest of an option's value in braces, as protox hands it over: tokens with a space between them.
struct Aggregate<'a> {
    rest: &'a str,
}

impl<'a> Aggregate<'a> {
    /// Returns the next token, which is empty at the end.
    fn peek(&self) -> &'a str {
        let end = match self.rest.starts_with('"') {
            true => string_length(self.rest.as_bytes()),
            false => self.rest.find(' '),
        };
        &self.rest[..end.unwrap_or(self.rest.len())]
    }

    fn next(&mut self) -> &'a str {
        let token = self.peek();
        self.rest = self.rest[token.len()..].trim_start();
        token
    }

    fn skip(&mut self, token: &str) -> bool {
        let found = self.peek() == token;
        if found {
            self.next();
        }
        found
    }

    fn word(&mut self) -> Result<&'a str, String> {
        match self.next() {
            word if word.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_') => Ok(word),
            other => Err(format!("expected a name or a value, but found '{other:.40}'")),
        }
    }

    fn message(&mut self, end: &str, depth: usize) -> Result<Literal, String> {
        let mut members: Vec<(String, Literal)> = Vec::new();
        let mut positions = BTreeMap::new();
        while !self.skip(end) {
            let name = self.member_name()?;
            self.skip(":");
            let value = self.value(depth)?;
            let _separated = self.skip(",") || self.skip(";");
            let position = *positions.entry(name.clone()).or_insert(members.len());
            match members.get_mut(position) {
                // A name that is repeated is another way to write a list.
                Some((_, earlier)) => {
                    let mut items = std::mem::replace(earlier, Literal::List(Vec::new())).into_items();
                    items.extend(value.into_items());
                    *earlier = Literal::List(items);
                }
                None => members.push((name, value)),
            }
        }
        Ok(Literal::Message(members))
    }

    fn member_name(&mut self) -> Result<String, String> {
        if !self.skip("[") {
            return Ok(self.word()?.to_owned());
        }
        let mut name = format!("[{}", self.word()?);
        while matches!(self.peek(), "." | "/") {
            name += self.next();
            name += self.word()?;
        }
        if self.skip("]") { Ok(name + "]") } else { Err(format!("expected ']' after '{name:.200}'")) }
    }

    fn value(&mut self, depth: usize) -> Result<Literal, String> {
        if depth > MAX_NESTING {
            Err(format!("values are nested more than {MAX_NESTING} deep"))
        } else if self.skip("{") {
            self.message("}", depth + 1)
        } else if self.skip("<") {
            self.message(">", depth + 1)
        } else if self.skip("[") {
            let mut items = Vec::new();
            while !self.skip("]") {
                items.push(self.value(depth + 1)?);
                self.skip(",");
            }
            Ok(Literal::List(items))
        } else if self.peek().starts_with('"') {
            let mut bytes = Vec::new();
            while self.peek().starts_with('"') {
                let quoted = &self.next()[1..];
                bytes.extend(unescape(quoted.strip_suffix('"').unwrap_or(quoted)));
            }
            Ok(Literal::Text(bytes))
        } else {
            let sign = if self.skip("-") { "-" } else { "" };
            Ok(Literal::Word(format!("{sign}{}", self.word()?)))
        }
    }
}

impl Literal {
    fn into_items(self) -> Vec<Literal> {
        match self {
            Literal::List(items) => items,
            single => vec![single],
        }
    }
}

/// Resolves the escapes of C.
pub(super) fn unescape(text: &str) -> Vec<u8> {
    let mut bytes = text.bytes().peekable();
    let mut out = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        let escape = bytes.next().unwrap_or(b'\\');
        let mut number = |mut value: u32, radix: u32| {
            for _ in 0..2 {
                let Some(digit) = bytes.peek().and_then(|byte| char::from(*byte).to_digit(radix)) else {
                    break;
                };
                value = value * radix + digit;
                bytes.next();
            }
            value as u8
        };
        out.push(match escape {
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            b'x' | b'X' => number(0, 16),
            b'0'..=b'7' => number(u32::from(escape - b'0'), 8),
            other => other,
        });
    }
    out
}

/// Returns the type of a file's descriptor. If it comes from `pool`, it knows the custom options of that pool.
pub(super) fn file_type(pool: Option<&DescriptorPool>) -> MessageDescriptor {
    const NAME: &str = "google.protobuf.FileDescriptorProto";
    pool.and_then(|pool| pool.get_message_by_name(NAME))
        .filter(|found| found.parent_file().name() == "google/protobuf/descriptor.proto")
        .or_else(|| DescriptorPool::global().get_message_by_name(NAME))
        .expect("prost-reflect has Google's types built in")
}

/// Returns the options of an encoded descriptor that Google's types or `pool` define. With `normalize`, members
/// are sorted and a list of one item becomes that item.
pub(super) fn interpreted(bytes: &[u8], pool: &DescriptorPool, normalize: bool) -> Result<Settings, String> {
    let file = DynamicMessage::decode(file_type(Some(pool)), bytes)
        .map_err(|error| format!("the descriptor's options cannot be read ({error})"))?;
    let mut reader = Reader { settings: Settings::new(), values: 0, normalize };
    reader.element(&file, &[])?;
    Ok(reader.settings)
}

struct Reader {
    settings: Settings,
    values: usize,
    normalize: bool,
}

impl Reader {
    fn element(&mut self, element: &DynamicMessage, path: &[i32]) -> Result<(), String> {
        for (field, value) in element.fields() {
            match value {
                Value::Message(options) if field.name() == "options" => {
                    let settings = self.options(options)?;
                    self.settings.insert(path.to_vec(), settings);
                }
                Value::List(items) => {
                    for (index, item) in items.iter().enumerate() {
                        if let Value::Message(item) = item {
                            self.element(item, &child(path, field.number() as i32, index))?;
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn options(&mut self, options: &DynamicMessage) -> Result<Vec<Setting>, String> {
        let mut own: Vec<_> =
            options.fields().filter(|(field, _)| field.name() != "uninterpreted_option").collect();
        // Confluent's order is that of descriptor.proto's text, which has these few out of numeric order.
        own.sort_by_key(|(field, _)| match field.name() {
            "java_multiple_files" | "java_generate_equals_and_hash" | "java_string_check_utf8" => 8,
            "jstype" => 2,
            _ => field.number(),
        });
        let own = own.into_iter().map(|(field, value)| (field.name().to_owned(), field.kind(), value));
        let custom = options
            .extensions()
            .map(|(field, value)| (format!("({})", field.full_name()), field.kind(), value));
        let mut settings = Vec::new();
        for (name, kind, value) in own.chain(custom) {
            let items = self.literal(value, &kind, 1)?.into_items();
            settings.extend(items.into_iter().map(|value| Setting { name: name.clone(), value }));
        }
        Ok(settings)
    }

    fn literal(&mut self, value: &Value, kind: &Kind, depth: usize) -> Result<Literal, String> {
        self.values += 1;
        if self.values > MAX_VALUES || depth > MAX_NESTING {
            return Err(format!("the options have more than {MAX_VALUES} values or {MAX_NESTING} levels"));
        }
        Ok(match value {
            Value::Bool(value) => Literal::Word(value.to_string()),
            Value::I32(number) => Literal::Word(number.to_string()),
            Value::I64(number) => Literal::Word(number.to_string()),
            Value::U32(number) => Literal::Word(number.to_string()),
            Value::U64(number) => Literal::Word(number.to_string()),
            Value::F32(number) => float_word(format!("{number:?}")),
            Value::F64(number) => float_word(format!("{number:?}")),
            Value::String(text) => Literal::Text(text.clone().into_bytes()),
            Value::Bytes(bytes) => Literal::Text(bytes.to_vec()),
            Value::EnumNumber(number) => {
                let known = kind.as_enum().and_then(|values| values.get_value(*number));
                Literal::Word(known.map_or_else(|| number.to_string(), |value| value.name().to_owned()))
            }
            Value::Message(message) => self.message(message, depth)?,
            Value::List(items) => {
                let items =
                    items.iter().map(|item| self.literal(item, kind, depth + 1)).collect::<Result<_, _>>()?;
                self.list(items)
            }
            Value::Map(entries) => {
                let value_kind =
                    kind.as_message().map_or(Kind::Bytes, |entry| entry.map_entry_value_field().kind());
                let mut items = Vec::new();
                for (key, value) in entries.iter().collect::<BTreeMap<_, _>>() {
                    let key = self.literal(&key.clone().into(), kind, depth + 1)?;
                    let value = self.literal(value, &value_kind, depth + 1)?;
                    items.push(Literal::Message(vec![("key".to_owned(), key), ("value".to_owned(), value)]));
                }
                self.list(items)
            }
        })
    }

    fn message(&mut self, message: &DynamicMessage, depth: usize) -> Result<Literal, String> {
        let mut members = Vec::new();
        for (field, value) in message.fields() {
            let kind = field.kind();
            let name =
                kind.as_message().filter(|_| field.is_group()).map_or(field.name(), |group| group.name());
            members.push((name.to_owned(), self.literal(value, &kind, depth + 1)?));
        }
        for (field, value) in message.extensions() {
            members
                .push((format!("[{}]", field.full_name()), self.literal(value, &field.kind(), depth + 1)?));
        }
        if self.normalize {
            members.sort_by(|a, b| a.0.cmp(&b.0));
        }
        Ok(Literal::Message(members))
    }

    fn list(&self, mut items: Vec<Literal>) -> Literal {
        if self.normalize && items.len() == 1 { items.remove(0) } else { Literal::List(items) }
    }
}

/// Spells a floating-point number, given in Rust's debug form, as the shortest text that protox reads back.
pub(super) fn float_word(debug: String) -> Literal {
    let word = if debug == "-0.0" { &debug } else { debug.strip_suffix(".0").unwrap_or(&debug) };
    Literal::Word(word.to_ascii_lowercase())
}
