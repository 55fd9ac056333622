//! Prints a file's tree. Order, blank lines and indentation are those of Confluent's registry, because clients and
//! imports compare texts.

use super::options::{Literal, Setting};
use super::tree::{Enum, Extend, Field, File, ImportKind, Message, Range, Ranges, Service};

pub(super) fn file(file: &File) -> String {
    let mut out = Printer::default();
    if let Some(syntax) = &file.syntax {
        out.line(&format!("syntax = \"{syntax}\";"));
    }
    if !file.package.is_empty() {
        out.line(&format!("package {};", file.package));
    }
    out.section(&file.imports, |out, (kind, name)| {
        let kind = match kind {
            ImportKind::Plain => "",
            ImportKind::Public => "public ",
            ImportKind::Weak => "weak ",
        };
        out.line(&format!("import {kind}{};", quoted(name.as_bytes())));
    });
    out.section(&file.options, Printer::option);
    out.types(&file.messages, &file.enums);
    out.section(&file.extends, Printer::extend);
    out.section(&file.services, Printer::service);
    out.text
}

#[derive(Default)]
struct Printer {
    text: String,
    depth: usize,
}

impl Printer {
    fn write(&mut self, text: &str) {
        if self.text.ends_with('\n') {
            self.text.extend(std::iter::repeat_n("  ", self.depth));
        }
        self.text.push_str(text);
    }

    fn line(&mut self, text: &str) {
        self.write(text);
        self.text.push('\n');
    }

    /// Prints statements of one kind. The line break before them ends the line of an opening brace, or is a blank line.
    fn section<T>(&mut self, items: impl IntoIterator<Item = T>, mut print: impl FnMut(&mut Self, T)) {
        for (index, item) in items.into_iter().enumerate() {
            if index == 0 {
                self.separate();
            }
            print(self, item);
        }
    }

    /// Writes the break before a section. It belongs to the enclosing definition, and has that one's indentation.
    fn separate(&mut self) {
        if self.text.ends_with('\n') {
            self.text.extend(std::iter::repeat_n("  ", self.depth.saturating_sub(1)));
        }
        self.text.push('\n');
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        self.write(head);
        self.write(" {");
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.write("}");
    }

    fn definition(&mut self, keyword: &str, name: &str, body: impl FnOnce(&mut Self)) {
        self.block(&format!("{keyword} {name}"), body);
        self.line("");
    }

    fn types(&mut self, messages: &[Message], enums: &[Enum]) {
        if !messages.is_empty() || !enums.is_empty() {
            self.separate();
        }
        for message in messages {
            self.definition("message", &message.name, |out| out.message_body(message));
        }
        for definition in enums {
            self.definition("enum", &definition.name, |out| out.enum_body(definition));
        }
    }

    fn message_body(&mut self, message: &Message) {
        self.section(&message.reserved, |out, ranges| out.ranges("reserved", ranges));
        self.section(&message.options, Self::option);
        self.fields(&message.fields, false);
        self.section(&message.oneofs, |out, oneof| {
            out.definition("oneof", &oneof.name, |out| {
                out.section(&oneof.options, Self::option);
                out.fields(&oneof.fields, false);
                out.fields(&oneof.fields, true);
            });
        });
        self.fields(&message.fields, true);
        self.section(&message.extensions, |out, ranges| out.ranges("extensions", ranges));
        self.section(&message.extends, Self::extend);
        self.types(&message.messages, &message.enums);
    }

    fn enum_body(&mut self, definition: &Enum) {
        self.separate();
        definition.reserved.iter().for_each(|ranges| self.ranges("reserved", ranges));
        definition.options.iter().for_each(|option| self.option(option));
        for value in &definition.values {
            self.write(&format!("{} = {}", value.name, value.number));
            self.option_list(&value.options);
            self.line(";");
        }
    }

    fn fields(&mut self, fields: &[Field], groups: bool) {
        self.section(fields.iter().filter(|field| field.group.is_some() == groups), Self::field);
    }

    fn field(&mut self, field: &Field) {
        if let Some(label) = field.label {
            self.write(&format!("{label} "));
        }
        match &field.group {
            Some(group) => {
                self.write(&format!("group {} = {}", group.name, field.number));
                self.option_list(&field.options);
                self.block("", |out| out.message_body(group));
                self.line("");
            }
            None => {
                self.write(&format!("{} {} = {}", field.type_name, field.name, field.number));
                self.option_list(&field.options);
                self.line(";");
            }
        }
    }

    fn ranges(&mut self, keyword: &str, ranges: &Ranges) {
        let items = ranges.items.iter().map(|item| match item {
            Range::Numbers(first, Some(last)) if first == last => first.to_string(),
            Range::Numbers(first, Some(last)) => format!("{first} to {last}"),
            Range::Numbers(first, None) => format!("{first} to max"),
            Range::Name(name) => quoted(name.as_bytes()),
        });
        self.write(&format!("{keyword} {}", items.collect::<Vec<_>>().join(", ")));
        self.option_list(&ranges.options);
        self.line(";");
    }

    fn extend(&mut self, extend: &Extend) {
        self.definition("extend", &extend.extendee, |out| out.section(&extend.fields, Self::field));
    }

    fn service(&mut self, service: &Service) {
        self.definition("service", &service.name, |out| {
            out.section(&service.options, Self::option);
            out.section(&service.methods, |out, method| {
                out.write(&format!("rpc {} ({}) returns ({})", method.name, method.request, method.response));
                if !method.options.is_empty() {
                    out.block("", |out| out.section(&method.options, Self::option));
                }
                out.line(";");
            });
        });
    }

    fn option(&mut self, option: &Setting) {
        self.write("option ");
        self.setting(option);
        self.line(";");
    }

    fn option_list(&mut self, options: &[Setting]) {
        match options {
            [] => {}
            [only] => {
                self.write(" [");
                self.setting(only);
                self.write("]");
            }
            _ => self.one_a_line(" [", options, "]", Self::setting),
        }
    }

    fn setting(&mut self, setting: &Setting) {
        self.write(&format!("{} = ", setting.name));
        match &setting.value {
            Literal::List(items) if items.len() == 1 => {
                self.write("[");
                self.literal(&items[0]);
                self.write("]");
            }
            value => self.literal(value),
        }
    }

    fn literal(&mut self, literal: &Literal) {
        match literal {
            Literal::Word(word) => self.write(word),
            Literal::Text(bytes) => self.write(&quoted(bytes)),
            Literal::List(items) => self.one_a_line("[", items, "]", Self::literal),
            Literal::Message(members) => self.one_a_line("{", members, "}", |out, (name, value)| {
                out.write(&format!("{name}: "));
                out.literal(value);
            }),
        }
    }

    fn one_a_line<T>(&mut self, open: &str, items: &[T], close: &str, print: impl Fn(&mut Self, &T)) {
        self.line(open);
        self.depth += 1;
        for (index, item) in items.iter().enumerate() {
            print(self, item);
            self.line(if index + 1 < items.len() { "," } else { "" });
        }
        self.depth -= 1;
        self.write(close);
    }
}

pub(super) fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match "\x07\x08\x0c\n\r\t\x0b\\'\"".find(letter) {
                Some(index) => text.extend(['\\', char::from(b"abfnrtv\\'\""[index])]),
                None if letter == '\0' => text.push_str("\\000"),
                None => text.push(letter),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\{byte:03o}")));
    }
    text + "\""
}
