//! Questions about a file's tree, and the changes that give its normalized and its reduced form.

use super::options::Setting;
use super::tree::{Enum, Extend, Field, File, ImportKind, Message, Ranges};

/// Whether the definitions and ranges of extensions are removed with the custom options.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extensions {
    Keep,
    Remove,
}

impl File {
    /// Whether the file has no statement but its syntax.
    pub fn is_empty(&self) -> bool {
        self.package.is_empty()
            && self.imports.is_empty()
            && self.options.is_empty()
            && self.has_no_definitions()
    }

    fn has_no_definitions(&self) -> bool {
        self.messages.is_empty()
            && self.enums.is_empty()
            && self.extends.is_empty()
            && self.services.is_empty()
    }

    /// Returns the imported file, if this one consists of a single `import public`.
    pub fn reexported_file(&self) -> Option<&str> {
        match &self.imports[..] {
            [(ImportKind::Public, name)] if self.has_no_definitions() => Some(name),
            _ => None,
        }
    }

    /// Sorts everything whose order has no meaning. Messages keep theirs, because message paths count them.
    pub fn normalize(&mut self) {
        self.imports.sort();
        self.imports.dedup();
        self.messages.iter_mut().for_each(normalize_message);
        self.enums.iter_mut().for_each(normalize_enum);
        self.extends.iter_mut().for_each(|extend| normalize_fields(&mut extend.fields));
    }

    /// Removes custom options other than Confluent's.
    pub fn remove_custom_options(&mut self, extensions: Extensions) {
        remove_custom(&mut self.options);
        reduce_scope(&mut self.extends, &mut self.messages, &mut self.enums, extensions);
        for service in &mut self.services {
            remove_custom(&mut service.options);
            service.methods.iter_mut().for_each(|method| remove_custom(&mut method.options));
        }
    }
}

fn normalize_message(message: &mut Message) {
    sort_ranges(&mut message.reserved);
    sort_ranges(&mut message.extensions);
    normalize_fields(&mut message.fields);
    message.oneofs.iter_mut().for_each(|oneof| normalize_fields(&mut oneof.fields));
    message.oneofs.sort_by_key(|oneof| oneof.fields.first().map(|field| field.number));
    message.extends.iter_mut().for_each(|extend| normalize_fields(&mut extend.fields));
    message.messages.iter_mut().for_each(normalize_message);
    message.enums.iter_mut().for_each(normalize_enum);
}

fn normalize_fields(fields: &mut [Field]) {
    fields.sort_by_key(|field| field.number);
    fields.iter_mut().filter_map(|field| field.group.as_deref_mut()).for_each(normalize_message);
}

fn normalize_enum(definition: &mut Enum) {
    sort_ranges(&mut definition.reserved);
    // In proto3 the first value must stay 0, even if others are negative.
    let zero_first = definition.values.first().is_some_and(|first| first.number == 0);
    let key = |number: i32| (zero_first && number != 0, number);
    definition.values.sort_by(|a, b| (key(a.number), &a.name).cmp(&(key(b.number), &b.name)));
}

fn sort_ranges(statements: &mut [Ranges]) {
    statements.sort_by(|a, b| a.items.cmp(&b.items));
}

fn remove_custom(options: &mut Vec<Setting>) {
    options.retain(|option| !option.name.starts_with('(') || option.name.starts_with("(confluent."));
}

fn reduce_scope(
    extends: &mut Vec<Extend>,
    messages: &mut [Message],
    enums: &mut [Enum],
    extensions: Extensions,
) {
    extends.retain(|_| extensions == Extensions::Keep);
    extends
        .iter_mut()
        .flat_map(|extend| &mut extend.fields)
        .for_each(|field| remove_custom(&mut field.options));
    messages.iter_mut().for_each(|message| reduce_message(message, extensions));
    for definition in enums {
        remove_custom(&mut definition.options);
        definition.values.iter_mut().for_each(|value| remove_custom(&mut value.options));
    }
}

fn reduce_message(message: &mut Message, extensions: Extensions) {
    remove_custom(&mut message.options);
    message.extensions.retain(|_| extensions == Extensions::Keep);
    message.oneofs.iter_mut().for_each(|oneof| remove_custom(&mut oneof.options));
    for field in
        message.fields.iter_mut().chain(message.oneofs.iter_mut().flat_map(|oneof| &mut oneof.fields))
    {
        remove_custom(&mut field.options);
        field.group.as_deref_mut().into_iter().for_each(|message| reduce_message(message, extensions));
    }
    reduce_scope(&mut message.extends, &mut message.messages, &mut message.enums, extensions);
}
