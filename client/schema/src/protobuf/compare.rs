//! Decides whether one file reads the records of another. Each problem begins with the name that Confluent's
//! registry has for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost_reflect::{Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, OneofDescriptor};

/// Most problems that are reported.
const MAX_PROBLEMS: usize = 100;
/// Most fields that are compared. Messages of the same name in many packages could be paired in every way.
const MAX_FIELDS: usize = 1_000_000;

pub(super) fn problems(reader: &FileDescriptor, writer: &FileDescriptor) -> Vec<String> {
    let mut comparison = Comparison::default();
    let new = reader.package_name();
    let old = writer.package_name();
    if new != old {
        comparison.report(
            "PACKAGE_CHANGED",
            format!("the reader's package is '{new}' and the writer's is '{old}'"),
        );
    }
    comparison.scope(
        reader.messages(),
        writer.messages(),
        writer.extensions().filter(|field| field.is_group()).map(|field| field.kind()),
    );
    let mut fields = 0;
    while let Some((reader, writer)) = comparison.pending.pop_front() {
        fields += 1
            + reader.fields().len()
            + writer.fields().len()
            + reader.child_messages().len()
            + writer.child_messages().len();
        if fields > MAX_FIELDS {
            comparison.report("TOO_COMPLEX", format!("the comparison needs more than {MAX_FIELDS} steps"));
            break;
        }
        comparison.message(&reader, &writer);
    }
    comparison.problems
}

#[derive(Default)]
struct Comparison {
    /// Pairs of the reader's and the writer's message that are still to be compared.
    pending: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    seen: BTreeSet<(String, String)>,
    problems: Vec<String>,
}

/// Types whose values are encoded alike, so that one can be read as the other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    Varint,
    Zigzag,
    Fixed32,
    Fixed64,
    Float,
    Double,
    Text,
    Message,
    Group,
    Map,
}

impl Family {
    fn of(field: &FieldDescriptor) -> Family {
        match field.kind() {
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
                Family::Varint
            }
            Kind::Sint32 | Kind::Sint64 => Family::Zigzag,
            Kind::Fixed32 | Kind::Sfixed32 => Family::Fixed32,
            Kind::Fixed64 | Kind::Sfixed64 => Family::Fixed64,
            Kind::Float => Family::Float,
            Kind::Double => Family::Double,
            Kind::String | Kind::Bytes => Family::Text,
            Kind::Message(_) if field.is_map() => Family::Map,
            Kind::Message(_) if field.is_group() => Family::Group,
            Kind::Message(_) => Family::Message,
        }
    }

    fn is_scalar(self) -> bool {
        !matches!(self, Family::Message | Family::Group | Family::Map)
    }
}

impl Comparison {
    fn report(&mut self, code: &str, text: String) {
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.push(format!("{code}: {text}"));
        }
    }

    fn pair(&mut self, reader: MessageDescriptor, writer: MessageDescriptor) {
        if self.seen.insert((reader.full_name().to_owned(), writer.full_name().to_owned())) {
            self.pending.push_back((reader, writer));
        }
    }

    /// Pairs the messages of one scope by name. Any of the writer's may be a record, except the hidden ones.
    fn scope(
        &mut self,
        reader: impl Iterator<Item = MessageDescriptor>,
        writer: impl Iterator<Item = MessageDescriptor>,
        groups: impl Iterator<Item = Kind>,
    ) {
        let mut readers: BTreeMap<_, _> =
            reader.map(|message| (message.name().to_owned(), message)).collect();
        let groups: BTreeSet<_> =
            groups.filter_map(|kind| Some(kind.as_message()?.name().to_owned())).collect();
        for old in writer.filter(|message| !message.is_map_entry() && !groups.contains(message.name())) {
            match readers.remove(old.name()) {
                Some(new) => self.pair(new, old),
                None => self.report(
                    "MESSAGE_REMOVED",
                    format!(
                        "the reader lacks the writer's message {}; keep it, even if it is unused",
                        old.full_name()
                    ),
                ),
            }
        }
    }

    fn message(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        for oneof in reader.oneofs() {
            self.oneof(&oneof, writer);
        }
        // A oneof may go as a whole. If a part stays, the reader takes a record with a removed field for an unset one.
        let reader_oneofs: BTreeSet<_> = reader.oneofs().map(|oneof| oneof.name().to_owned()).collect();
        for oneof in writer.oneofs().filter(|oneof| !oneof.is_synthetic()) {
            let removed: Vec<_> =
                oneof.fields().filter(|field| reader.get_field(field.number()).is_none()).collect();
            if removed.len() < oneof.fields().len() || reader_oneofs.contains(oneof.name()) {
                for field in removed {
                    let text = format!(
                        "the reader lacks {}, which is in the writer's oneof {}",
                        location(&field),
                        oneof.name()
                    );
                    self.report("ONEOF_FIELD_REMOVED", text);
                }
            }
        }
        for old in writer.fields() {
            match reader.get_field(old.number()) {
                Some(new) => self.field(&new, &old),
                None if is_required(&old) => {
                    self.report(
                        "REQUIRED_FIELD_REMOVED",
                        format!("the reader lacks the required {}", location(&old)),
                    );
                }
                None => {}
            }
        }
        for new in reader.fields().filter(is_required) {
            if !writer.get_field(new.number()).is_some_and(|old| is_required(&old)) {
                let text = format!(
                    "the reader requires {}, and the writer does not; make it optional",
                    location(&new)
                );
                self.report("REQUIRED_FIELD_ADDED", text);
            }
        }
        let groups = writer.fields().filter(|field| field.is_group()).map(|field| field.kind());
        self.scope(reader.child_messages(), writer.child_messages(), groups);
    }

    /// Reports a oneof that has fields which the writer could set together.
    fn oneof(&mut self, oneof: &OneofDescriptor, writer: &MessageDescriptor) {
        let mut free = 0;
        let mut oneofs = BTreeSet::new();
        for old in oneof.fields().filter_map(|field| writer.get_field(field.number())) {
            match old.containing_oneof().filter(|oneof| !oneof.is_synthetic()) {
                Some(origin) => drop(oneofs.insert(origin.name().to_owned())),
                None => free += 1,
            }
        }
        if free + oneofs.len() > 1 {
            let code =
                if free > 1 { "MULTIPLE_FIELDS_MOVED_TO_ONEOF" } else { "FIELD_MOVED_TO_EXISTING_ONEOF" };
            let name = oneof.full_name();
            self.report(
                code,
                format!("the reader's oneof {name} has fields that the writer can set together"),
            );
        }
    }

    fn field(&mut self, reader: &FieldDescriptor, writer: &FieldDescriptor) {
        let new = Family::of(reader);
        let old = Family::of(writer);
        let code = match (reader.kind(), writer.kind()) {
            _ if new != old && new.is_scalar() && old.is_scalar() => "FIELD_SCALAR_KIND_CHANGED",
            _ if new != old => "FIELD_KIND_CHANGED",
            (Kind::Message(reader), Kind::Message(writer)) => {
                if new == Family::Message && local_name(&reader) != local_name(&writer) {
                    "FIELD_NAMED_TYPE_CHANGED"
                } else {
                    return self.pair(reader, writer);
                }
            }
            // Repeated numbers may be packed, which a single field cannot read.
            _ if new != Family::Text && reader.is_list() != writer.is_list() => "FIELD_NUMERIC_LABEL_CHANGED",
            _ if new != Family::Text && is_required(writer) && !is_required(reader) => {
                "FIELD_NUMERIC_LABEL_CHANGED"
            }
            _ => return,
        };
        let new = type_of(reader);
        let old = type_of(writer);
        let text = format!(
            "{} is {new} for the reader and {old} for the writer; use a new field number",
            location(reader)
        );
        self.report(code, text);
    }
}

fn is_required(field: &FieldDescriptor) -> bool {
    field.cardinality() == Cardinality::Required
}

/// Returns a message's name without its package. A message may move to another package with its file.
fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

fn location(field: &FieldDescriptor) -> String {
    format!("field {} ({})", field.number(), super::clashes::written(field.full_name()))
}

fn type_of(field: &FieldDescriptor) -> String {
    match field.cardinality() {
        Cardinality::Repeated if field.is_map() => "a map".to_owned(),
        Cardinality::Repeated => format!("repeated {:?}", field.kind()),
        Cardinality::Required => format!("required {:?}", field.kind()),
        Cardinality::Optional => format!("{:?}", field.kind()),
    }
}
