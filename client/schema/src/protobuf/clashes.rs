//! Names that prost-reflect refuses although records do not depend on them: fields that differ only in underscores or
//! case, equal JSON names, and equal values in two enums of one scope.
//!
//! The linker gets the later name with a suffix, such as `id#1`. [`written`] removes it wherever a name is shown.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};
use prost_reflect::{DynamicMessage, Value};

use super::tree::camel_case;

/// The beginning of a suffix. No written name has it.
const MARK: char = '#';

/// Returns the name of a linked field or enum value as its file has it.
pub(super) fn written(name: &str) -> &str {
    name.split_once(MARK).map_or(name, |(written, _)| written)
}

/// Returns the JSON name of the linked field `name` without that field's suffix.
pub(super) fn written_json_name<'a>(name: &str, json_name: &'a str) -> &'a str {
    json_name.strip_suffix(&name[written(name).len()..]).unwrap_or(json_name)
}

/// Removes the suffixes from the members of a linked file's descriptor.
pub(super) fn restore(element: &mut DynamicMessage) {
    let lists = element.fields_mut().filter_map(|(_, value)| value.as_list_mut());
    for child in lists.flatten().filter_map(Value::as_message_mut) {
        let text = |field: &str| Some(child.get_field_by_name(field)?.as_str()?.to_owned());
        if let Some(name) = text("name").filter(|name| name.contains(MARK)) {
            if let Some(json_name) = text("json_name") {
                child.set_field_by_name(
                    "json_name",
                    Value::String(written_json_name(&name, &json_name).to_owned()),
                );
            }
            child.set_field_by_name("name", Value::String(written(&name).to_owned()));
        }
        restore(child);
    }
}

/// The enum values of the files that are linked together.
#[derive(Default)]
pub(super) struct Clashes {
    /// By the full name of their scope, which is that around their enum.
    values: BTreeMap<String, BTreeSet<String>>,
    /// The first clash in the latest file for which no code can be generated.
    pub flaw: Option<String>,
}

impl Clashes {
    /// Adds a suffix to each name of a file that clashes with an earlier one.
    pub fn separate(&mut self, file: &mut FileDescriptorProto) {
        self.flaw = None;
        let package = file.package().to_owned();
        let is_proto3 = file.syntax() == "proto3";
        self.scope(&package, &mut file.message_type, &mut file.enum_type, is_proto3);
    }

    fn scope(
        &mut self,
        scope: &str,
        messages: &mut [DescriptorProto],
        enums: &mut [EnumDescriptorProto],
        is_proto3: bool,
    ) {
        for definition in enums {
            let taken = self.values.entry(scope.to_owned()).or_default();
            let owner = definition.name().to_owned();
            for value in definition.value.iter_mut().filter(|value| taken.contains(value.name())) {
                self.flaw.get_or_insert_with(|| {
                    format!(
                        "the value '{}' of enum '{owner}' is also in another enum of its scope",
                        value.name()
                    )
                });
                value.name = Some(format!("{}{MARK}{}", value.name(), taken.len()));
            }
            taken.extend(definition.value.iter().map(|value| value.name().to_owned()));
        }
        for message in messages {
            separate_hidden_oneofs(message);
            separate_fields(message, is_proto3);
            let inner = format!("{scope}.{}", message.name());
            self.scope(&inner, &mut message.nested_type, &mut message.enum_type, is_proto3);
        }
    }
}

/// Renames the oneof `_id` of an `optional` field `id` if a field has that name, as protoc does.
fn separate_hidden_oneofs(message: &mut DescriptorProto) {
    let mut taken: BTreeSet<String> = message.field.iter().map(|field| field.name().to_owned()).collect();
    for field in message.field.iter().filter(|field| field.proto3_optional()) {
        let oneof =
            field.oneof_index.and_then(|index| message.oneof_decl.get_mut(usize::try_from(index).ok()?));
        let Some(name) = oneof.and_then(|oneof| oneof.name.as_mut()) else { continue };
        // The bound matters for a file that repeats a field, which the linker then refuses.
        for _ in 0..8 {
            if taken.insert(name.clone()) {
                break;
            }
            name.insert(0, 'X');
        }
    }
}

fn separate_fields(message: &mut DescriptorProto, is_proto3: bool) {
    let names: BTreeSet<&str> = message.field.iter().map(|field| field.name()).collect();
    if names.len() < message.field.len() {
        // The linker reports the repeated name with its line.
        return;
    }
    let mut folded_names = BTreeSet::new();
    let mut json_names = BTreeSet::new();
    for (index, field) in message.field.iter_mut().enumerate() {
        let json_name = field.json_name.clone().unwrap_or_else(|| camel_case(field.name(), false));
        let is_similar =
            is_proto3 && !folded_names.insert(field.name().replace('_', "").to_ascii_lowercase());
        let is_same_in_json = !json_names.insert(json_name.clone());
        if is_similar || is_same_in_json {
            field.name = Some(format!("{}{MARK}{index}", field.name()));
            field.json_name =
                Some(if is_same_in_json { format!("{json_name}{MARK}{index}") } else { json_name });
        }
    }
}
