//! A file as the statements of its text, built from a descriptor.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, ServiceDescriptorProto,
};

use super::clashes;
use super::options::{self, Literal, Setting, Settings};

/// Field numbers of `descriptor.proto`, of which the paths of elements consist.
pub(super) mod tag {
    pub const FILE_MESSAGE: i32 = 4;
    pub const FILE_ENUM: i32 = 5;
    pub const FILE_SERVICE: i32 = 6;
    pub const FILE_EXTENSION: i32 = 7;
    pub const FILE_SYNTAX: i32 = 12;
    /// The fields of a message, the values of an enum, and the methods of a service.
    pub const MEMBER: i32 = 2;
    pub const NESTED_MESSAGE: i32 = 3;
    pub const NESTED_ENUM: i32 = 4;
    pub const EXTENSION_RANGE: i32 = 5;
    pub const EXTENSION: i32 = 6;
    pub const ONEOF: i32 = 8;
    /// Reserved ranges. Reserved names have the next number.
    pub const RESERVED: i32 = 9;
    pub const ENUM_RESERVED: i32 = 4;
}

const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

/// Returns the path of the element `index` in the list `tag` of the element at `path`.
pub(super) fn child(path: &[i32], tag: i32, index: usize) -> Vec<i32> {
    [path, &[tag, index as i32]].concat()
}

/// Where a descriptor comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The parser. Its source positions tell which ranges and extensions were in one statement.
    Text,
    /// A client.
    Descriptor,
    /// The linker, for the normalized text.
    Linked,
}

#[derive(Clone)]
pub(super) struct File {
    pub syntax: Option<String>,
    pub package: String,
    pub imports: Vec<(ImportKind, String)>,
    pub options: Vec<Setting>,
    pub messages: Vec<Message>,
    pub enums: Vec<Enum>,
    pub extends: Vec<Extend>,
    pub services: Vec<Service>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImportKind {
    Plain,
    Public,
    Weak,
}

#[derive(Clone)]
pub(super) struct Message {
    pub name: String,
    pub reserved: Vec<Ranges>,
    pub options: Vec<Setting>,
    pub fields: Vec<Field>,
    pub oneofs: Vec<Oneof>,
    pub extensions: Vec<Ranges>,
    pub extends: Vec<Extend>,
    /// The nested messages, in the order in which message paths count them.
    pub messages: Vec<Message>,
    pub enums: Vec<Enum>,
}

#[derive(Clone)]
pub(super) struct Field {
    pub label: Option<&'static str>,
    pub type_name: String,
    pub name: String,
    pub number: i32,
    pub options: Vec<Setting>,
    pub group: Option<Box<Message>>,
}

#[derive(Clone)]
pub(super) struct Oneof {
    pub name: String,
    pub options: Vec<Setting>,
    pub fields: Vec<Field>,
}

/// A `reserved` or `extensions` statement.
#[derive(Clone)]
pub(super) struct Ranges {
    pub items: Vec<Range>,
    pub options: Vec<Setting>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Range {
    /// The first and the last number. `None` is `max`.
    Numbers(i32, Option<i32>),
    Name(String),
}

#[derive(Clone)]
pub(super) struct Extend {
    pub extendee: String,
    pub fields: Vec<Field>,
}

#[derive(Clone)]
pub(super) struct Enum {
    pub name: String,
    pub reserved: Vec<Ranges>,
    pub options: Vec<Setting>,
    pub values: Vec<EnumValue>,
}

#[derive(Clone)]
pub(super) struct EnumValue {
    pub name: String,
    pub number: i32,
    pub options: Vec<Setting>,
}

#[derive(Clone)]
pub(super) struct Service {
    pub name: String,
    pub options: Vec<Setting>,
    pub methods: Vec<Method>,
}

#[derive(Clone)]
pub(super) struct Method {
    pub name: String,
    /// The type of the request, after `stream` if it is one.
    pub request: String,
    pub response: String,
    pub options: Vec<Setting>,
}

/// Builds the tree of a file that is within the limits.
pub(super) fn build(
    proto: &FileDescriptorProto,
    settings: &Settings,
    origin: Origin,
) -> Result<File, String> {
    let mut starts: BTreeMap<&[i32], BTreeSet<&[i32]>> = BTreeMap::new();
    if origin == Origin::Text {
        for location in proto.source_code_info.iter().flat_map(|info| &info.location) {
            starts.entry(&location.path).or_default().extend(location.span.get(..2));
        }
    }
    let builder = Builder { settings, starts, origin, proto3: proto.syntax() == "proto3" };
    let package = proto.package();
    let scope = if package.is_empty() { String::new() } else { format!(".{package}") };
    let mut nested = builder.nested(&proto.message_type, &[], tag::FILE_MESSAGE, &scope)?;
    let written_syntax = builder.starts.contains_key(&[tag::FILE_SYNTAX][..]).then(|| "proto2".to_owned());
    let public: BTreeSet<_> = proto.public_dependency.iter().collect();
    let weak: BTreeSet<_> = proto.weak_dependency.iter().collect();
    let kind = |index: i32| match (public.contains(&index), weak.contains(&index)) {
        (true, _) => ImportKind::Public,
        (_, true) => ImportKind::Weak,
        _ => ImportKind::Plain,
    };
    let mut imports: Vec<_> = (0..).map(kind).zip(proto.dependency.iter().cloned()).collect();
    imports.sort_by_key(|(kind, _)| *kind);
    Ok(File {
        syntax: proto.syntax.clone().filter(|syntax| !syntax.is_empty()).or(written_syntax),
        package: package.to_owned(),
        imports,
        options: builder.options(&[]),
        extends: builder.extends(&proto.extension, &[], tag::FILE_EXTENSION, &mut nested)?,
        messages: nested.messages.into_iter().flatten().collect(),
        enums: builder.enums(&proto.enum_type, &[], tag::FILE_ENUM),
        services: proto
            .service
            .iter()
            .enumerate()
            .map(|(index, service)| builder.service(service, index))
            .collect(),
    })
}

struct Builder<'a> {
    settings: &'a Settings,
    /// The lines and columns at which the elements with a path begin. The path of a list has all its statements.
    starts: BTreeMap<&'a [i32], BTreeSet<&'a [i32]>>,
    origin: Origin,
    proto3: bool,
}

/// The messages of one scope. Fields take out those that are their map entry or their group.
struct Nested<'a> {
    scope: &'a str,
    protos: &'a [DescriptorProto],
    messages: Vec<Option<Message>>,
    positions: BTreeMap<&'a str, usize>,
    /// Position after the last message that is no map entry.
    entries_from: usize,
}

impl Nested<'_> {
    /// Returns the position of the message that a field's type names, if it is one of this scope.
    fn position(&self, field: &FieldDescriptorProto) -> Option<usize> {
        let written = field.type_name();
        let name = written.rsplit('.').next()?;
        let position = *self.positions.get(name)?;
        let full_name = format!("{}.{name}", self.scope);
        (full_name == written || full_name.ends_with(&format!(".{written}"))).then_some(position)
    }
}

impl<'a> Builder<'a> {
    fn options(&self, path: &[i32]) -> Vec<Setting> {
        self.settings.get(path).cloned().unwrap_or_default()
    }

    /// Returns where the statement begins that holds the element `index` of a list.
    fn statement(&self, path: &[i32], tag: i32, index: usize) -> Option<&'a [i32]> {
        let element = child(path, tag, index);
        let start = *self.starts.get(element.as_slice())?.first()?;
        self.starts.get(&element[..element.len() - 1])?.range::<&[i32], _>(..=start).next_back().copied()
    }

    fn nested<'p>(
        &self,
        protos: &'p [DescriptorProto],
        path: &[i32],
        tag: i32,
        scope: &'p str,
    ) -> Result<Nested<'p>, String> {
        let mut messages = Vec::new();
        for (index, proto) in protos.iter().enumerate() {
            messages.push(Some(self.message(proto, &child(path, tag, index), scope)?));
        }
        let is_entry = |message: &Message| message.options.iter().any(is_map_entry_option);
        let entries_from =
            messages.len() - messages.iter().flatten().rev().take_while(|last| is_entry(last)).count();
        let positions = protos.iter().enumerate().map(|(index, proto)| (proto.name(), index)).collect();
        Ok(Nested { scope, protos, messages, positions, entries_from })
    }

    fn message(&self, proto: &DescriptorProto, path: &[i32], scope: &str) -> Result<Message, String> {
        let scope = format!("{scope}.{}", proto.name());
        let mut nested = self.nested(&proto.nested_type, path, tag::NESTED_MESSAGE, &scope)?;
        let mut fields = Vec::new();
        let mut oneofs = Vec::new();
        for (index, oneof) in proto.oneof_decl.iter().enumerate() {
            let options = self.options(&child(path, tag::ONEOF, index));
            oneofs.push(Oneof { name: oneof.name().to_owned(), options, fields: Vec::new() });
        }
        for (index, source) in proto.field.iter().enumerate() {
            let mut field = self.field(source, &child(path, tag::MEMBER, index), &mut nested)?;
            match source.oneof_index.filter(|_| !source.proto3_optional()) {
                Some(oneof) => {
                    let oneof = usize::try_from(oneof).ok().and_then(|oneof| oneofs.get_mut(oneof));
                    let oneof =
                        oneof.ok_or_else(|| format!("field '{}' is in an unknown oneof", field.name))?;
                    field.label = None;
                    oneof.fields.push(field);
                }
                None => {
                    self.collapse_map(source, &mut field, &mut nested);
                    fields.push(field);
                }
            }
        }
        oneofs.retain(|oneof| !oneof.fields.is_empty());
        let range = |start, end: i32| {
            Range::Numbers(start, Some(end.saturating_sub(1)).filter(|last| *last < MAX_FIELD_NUMBER))
        };
        let reserved = proto.reserved_range.iter().map(|reserved| range(reserved.start(), reserved.end()));
        let extensions = proto.extension_range.iter().map(|open| range(open.start(), open.end()));
        Ok(Message {
            name: proto.name().to_owned(),
            reserved: self.reserved(reserved, &proto.reserved_name, path, tag::RESERVED),
            options: self.options(path),
            fields,
            oneofs,
            extensions: self
                .statements(extensions, path, tag::EXTENSION_RANGE)
                .into_iter()
                .map(|(_, ranges)| ranges)
                .collect(),
            extends: self.extends(&proto.extension, path, tag::EXTENSION, &mut nested)?,
            messages: nested.messages.into_iter().flatten().collect(),
            enums: self.enums(&proto.enum_type, path, tag::NESTED_ENUM),
        })
    }

    fn field(
        &self,
        proto: &FieldDescriptorProto,
        path: &[i32],
        nested: &mut Nested,
    ) -> Result<Field, String> {
        let name = clashes::written(proto.name());
        let mut options = self.options(path);
        if let Some(default) = proto.default_value.as_ref().filter(|_| !self.proto3) {
            options.push(Setting { name: "default".to_owned(), value: default_value(proto, default)? });
        }
        // Compilers fill in the JSON name of every field.
        let is_own = |json_name: &&str| self.origin == Origin::Text || *json_name != camel_case(name, false);
        let json_name =
            proto.json_name.as_deref().map(|linked| clashes::written_json_name(proto.name(), linked));
        if let Some(json_name) = json_name.filter(is_own) {
            options.push(Setting {
                name: "json_name".to_owned(),
                value: Literal::Text(json_name.as_bytes().to_vec()),
            });
        }
        if self.origin == Origin::Linked {
            options.sort_by(|a, b| a.sort_key().cmp(b.sort_key()));
        }
        let group = match proto.r#type() {
            Type::Group => {
                let body = nested.position(proto).and_then(|position| nested.messages[position].take());
                Some(Box::new(body.ok_or_else(|| format!("the message of group '{name}' is missing"))?))
            }
            _ => None,
        };
        let label = match proto.label() {
            Label::Repeated => Some("repeated"),
            Label::Required => Some("required"),
            Label::Optional => (!self.proto3 || proto.proto3_optional()).then_some("optional"),
        };
        Ok(Field {
            label,
            type_name: type_name(proto),
            name: name.to_owned(),
            number: proto.number(),
            options,
            group,
        })
    }

    /// Turns a list of entries into `map<key, value>` and removes the entry's message.
    ///
    /// Message paths count the messages of a text, and a client that sent an entry as a message counts it too. So
    /// the entry stays if another message follows it. Clients that normalize do not count entries.
    fn collapse_map(&self, proto: &FieldDescriptorProto, field: &mut Field, nested: &mut Nested) {
        let Some(position) = nested.position(proto).filter(|_| proto.label() == Label::Repeated) else {
            return;
        };
        let (source, Some(entry)) = (&nested.protos[position], &nested.messages[position]) else { return };
        let [key, value] = &source.field[..] else { return };
        let written_as_map =
            self.origin == Origin::Text && source.options.as_ref().is_some_and(|of| of.map_entry());
        let is_plain = |member: &FieldDescriptorProto, name, number| {
            (member.name(), member.number(), member.label()) == (name, number, Label::Optional)
        };
        let is_entry = matches!(&entry.options[..], [only] if is_map_entry_option(only))
            && entry.name == camel_case(&field.name, true) + "Entry"
            && is_plain(key, "key", 1)
            && is_plain(value, "value", 2)
            && source.nested_type.is_empty()
            && source.enum_type.is_empty();
        if written_as_map || (is_entry && (self.origin == Origin::Linked || position >= nested.entries_from))
        {
            field.label = None;
            field.type_name = format!("map<{}, {}>", type_name(key), type_name(value));
            nested.messages[position] = None;
        }
    }

    fn extends(
        &self,
        protos: &[FieldDescriptorProto],
        path: &[i32],
        tag: i32,
        nested: &mut Nested,
    ) -> Result<Vec<Extend>, String> {
        let mut extends: Vec<Extend> = Vec::new();
        let mut positions = BTreeMap::new();
        for (index, proto) in protos.iter().enumerate() {
            let field = self.field(proto, &child(path, tag, index), nested)?;
            let block = (self.statement(path, tag, index), proto.extendee());
            let position = *positions.entry(block).or_insert(extends.len());
            match extends.get_mut(position) {
                Some(extend) => extend.fields.push(field),
                None => extends.push(Extend { extendee: proto.extendee().to_owned(), fields: vec![field] }),
            }
        }
        Ok(extends)
    }

    fn reserved(
        &self,
        numbers: impl Iterator<Item = Range>,
        names: &[String],
        path: &[i32],
        tag: i32,
    ) -> Vec<Ranges> {
        let mut statements = self.statements(numbers, path, tag);
        statements.extend(self.statements(names.iter().cloned().map(Range::Name), path, tag + 1));
        statements.sort_by_key(|(start, _)| *start);
        statements.into_iter().map(|(_, ranges)| ranges).collect()
    }

    /// Groups ranges as the text had them, and returns each statement with its start.
    fn statements(
        &self,
        items: impl Iterator<Item = Range>,
        path: &[i32],
        tag: i32,
    ) -> Vec<(Option<&'a [i32]>, Ranges)> {
        let mut statements: Vec<(Option<&[i32]>, Ranges)> = Vec::new();
        for (index, item) in items.enumerate() {
            let start = self.statement(path, tag, index);
            match statements.last_mut() {
                Some((last, ranges)) if start.is_some() && *last == start => ranges.items.push(item),
                _ => statements.push((
                    start,
                    Ranges { items: vec![item], options: self.options(&child(path, tag, index)) },
                )),
            }
        }
        statements
    }

    fn enums(&self, protos: &[EnumDescriptorProto], parent: &[i32], tag: i32) -> Vec<Enum> {
        let build = |(index, proto): (usize, &EnumDescriptorProto)| {
            let path = &child(parent, tag, index);
            let numbers = proto.reserved_range.iter();
            let numbers = numbers.map(|range| {
                Range::Numbers(range.start(), Some(range.end()).filter(|last| *last < i32::MAX))
            });
            let values = proto.value.iter().enumerate().map(|(index, value)| EnumValue {
                name: clashes::written(value.name()).to_owned(),
                number: value.number(),
                options: self.options(&child(path, tag::MEMBER, index)),
            });
            Enum {
                name: proto.name().to_owned(),
                reserved: self.reserved(numbers, &proto.reserved_name, path, tag::ENUM_RESERVED),
                options: self.options(path),
                values: values.collect(),
            }
        };
        protos.iter().enumerate().map(build).collect()
    }

    fn service(&self, proto: &ServiceDescriptorProto, index: usize) -> Service {
        let path = &child(&[], tag::FILE_SERVICE, index);
        let argument = |stream, name: &str| if stream { format!("stream {name}") } else { name.to_owned() };
        let methods = proto.method.iter().enumerate().map(|(index, method)| Method {
            name: method.name().to_owned(),
            request: argument(method.client_streaming(), method.input_type()),
            response: argument(method.server_streaming(), method.output_type()),
            options: self.options(&child(path, tag::MEMBER, index)),
        });
        Service { name: proto.name().to_owned(), options: self.options(path), methods: methods.collect() }
    }
}

fn is_map_entry_option(option: &Setting) -> bool {
    option.name == "map_entry" && matches!(&option.value, Literal::Word(word) if word == "true")
}

fn type_name(field: &FieldDescriptorProto) -> String {
    match field.type_name() {
        "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase(),
        name => name.to_owned(),
    }
}

fn default_value(field: &FieldDescriptorProto, text: &str) -> Result<Literal, String> {
    let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    let literal = match field.r#type.map(|_| field.r#type()) {
        Some(Type::String) => Some(Literal::Text(text.as_bytes().to_vec())),
        Some(Type::Bytes) => Some(Literal::Text(options::unescape(text))),
        Some(Type::Float | Type::Double) => {
            text.parse::<f64>().ok().map(|number| options::float_word(format!("{number:?}")))
        }
        _ => is_word.then(|| Literal::Word(text.to_owned())),
    };
    literal.ok_or_else(|| format!("the default of field '{}' does not fit its type", field.name()))
}

/// Removes underscores and writes the letters after them in upper case, as protoc does for JSON names and entries.
pub(super) fn camel_case(name: &str, mut upper: bool) -> String {
    let mut result = String::with_capacity(name.len());
    for letter in name.chars() {
        if letter != '_' {
            result.push(if upper { letter.to_ascii_uppercase() } else { letter });
        }
        upper = letter == '_';
    }
    result
}
