//! Whether a reader's schema can read everything that a writer's schema allows: the rules of "Schema Resolution" in
//! Avro's specification. As in Java, logical types do not count.

use std::collections::{BTreeSet, VecDeque};
use std::mem::discriminant;

use super::model::{Enum, Kind, Model, Named, Primitive, Record, Type, TypeId, Union};
use super::{Budget, list};

/// The limit of steps for one comparison.
const MAX_STEPS: usize = 2_000_000;
/// The comparison ends after this many problems.
const MAX_PROBLEMS: usize = 50;

pub(super) fn problems(reader: &Model, writer: &Model) -> Vec<String> {
    let mut comparison = Comparison {
        reader,
        writer,
        seen: BTreeSet::new(),
        pending: VecDeque::new(),
        budget: Budget(MAX_STEPS),
        problems: Vec::new(),
    };
    comparison.types(reader.root, writer.root, Location::Root);
    while let Some((reader, writer)) = comparison.pending.pop_front() {
        comparison.fields(reader, writer);
    }
    if comparison.budget.is_spent() && comparison.problems.is_empty() {
        return vec![format!(
            "comparing the schemas takes more than {MAX_STEPS} steps; simplify them, or set the compatibility to NONE"
        )];
    }
    comparison.problems
}

#[derive(Clone, Copy)]
enum Location<'a> {
    Root,
    Field { record: &'a str, field: &'a str },
}

struct Comparison<'a> {
    reader: &'a Model,
    writer: &'a Model,
    /// The pairs of named types whose contents were compared or are pending.
    seen: BTreeSet<(TypeId, TypeId)>,
    /// Records wait in a queue, so that chains and cycles of them need no stack.
    pending: VecDeque<(&'a Record, &'a Record)>,
    budget: Budget,
    problems: Vec<String>,
}

impl<'a> Comparison<'a> {
    fn types(&mut self, reader_id: TypeId, writer_id: TypeId, location: Location<'_>) {
        let reader: &'a Type = &self.reader.types[reader_id];
        let writer: &'a Type = &self.writer.types[writer_id];
        if !self.budget.spend(1) {
            return;
        }
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(union)) => {
                for &branch in &union.branches {
                    self.types(reader_id, branch, location);
                }
            }
            (Kind::Union(union), _) => match self.branch_for(union, writer) {
                Some(branch) => self.types(branch, writer_id, location),
                None => self.mismatch(reader_id, writer_id, location, "add the writer's type to the union"),
            },
            (Kind::Primitive(reader), Kind::Primitive(writer)) if promotes(*writer, *reader) => {}
            (Kind::Array(reader), Kind::Array(writer)) | (Kind::Map(reader), Kind::Map(writer)) => {
                self.types(*reader, *writer, location);
            }
            _ => match (reader.named(), writer.named()) {
                (Some(reader_name), Some(writer_name)) if same_kind(reader, writer) => {
                    if !self.matches_name(reader_name, writer_name) {
                        let advice = format!("keep the name, or add the alias '{}'", writer_name.name.full());
                        self.mismatch(reader_id, writer_id, location, &advice);
                    }
                    if self.seen.insert((reader_id, writer_id)) {
                        self.contents(reader, writer, location);
                    }
                }
                _ => self.mismatch(reader_id, writer_id, location, "keep the type, or use a union of both"),
            },
        }
    }

    fn contents(&mut self, reader: &'a Type, writer: &'a Type, location: Location<'_>) {
        match (&reader.kind, &writer.kind) {
            (Kind::Record(reader), Kind::Record(writer)) => self.pending.push_back((reader, writer)),
            (Kind::Enum(reader), Kind::Enum(writer)) => self.symbols(reader, writer, location),
            (Kind::Fixed(reader), Kind::Fixed(writer)) if reader.size != writer.size => self.report(
                location,
                &format!(
                    "the fixed type '{}' has {} bytes for the reader and {} for the writer; keep the size",
                    reader.named.name.full(),
                    reader.size,
                    writer.size
                ),
            ),
            _ => {}
        }
    }

    fn fields(&mut self, reader: &Record, writer: &Record) {
        for field in &reader.fields {
            if !self.budget.spend(1 + field.aliases.len()) {
                return;
            }
            let location = Location::Field { record: reader.named.name.full(), field: &field.name };
            let aliases = field.aliases.iter().filter(|alias| **alias != field.name);
            let sources: Vec<_> =
                [&field.name].into_iter().chain(aliases).filter_map(|name| writer.field(name)).collect();
            match sources[..] {
                [source] => self.types(field.type_id, source.type_id, location),
                [] if field.default.is_some() => {}
                [] => self.report(
                    location,
                    "the reader has no default for it and the writer does not have it; give the field a default, or \
                     an alias if it was renamed",
                ),
                _ => {
                    let names = list(sources.iter().map(|source| source.name.as_str()));
                    let cause = format!("it matches several fields of the writer ({names}); remove an alias");
                    self.report(location, &cause);
                }
            }
        }
    }

    fn symbols(&mut self, reader: &Enum, writer: &Enum, location: Location<'_>) {
        if reader.default.is_some() || !self.budget.spend(writer.symbols.len()) {
            return;
        }
        let missing =
            list(writer.symbols.iter().map(String::as_str).filter(|s| !reader.by_symbol.contains_key(*s)));
        if !missing.is_empty() {
            let name = reader.named.name.full();
            let cause = format!(
                "the reader's enum '{name}' lacks the writer's symbols {missing}; keep them, or give the enum a default"
            );
            self.report(location, &cause);
        }
    }

    /// Returns the branch that a reader uses for the writer's type: the one of the same name, else the first that
    /// matches by alias, by the name without its namespace, or by promotion.
    fn branch_for(&mut self, union: &Union, writer: &Type) -> Option<TypeId> {
        let model = self.reader;
        let same_name = union.by_name.get(writer.name()).map(|&position| union.branches[position]);
        if let Some(branch) = same_name.filter(|&branch| same_kind(&model[branch], writer)) {
            return Some(branch);
        }
        for &branch in &union.branches {
            let reader = &model[branch];
            let matches = match (&reader.kind, &writer.kind, reader.named().zip(writer.named())) {
                (Kind::Primitive(reader), Kind::Primitive(writer), _) => promotes(*writer, *reader),
                (_, _, Some(names)) => same_kind(reader, writer) && self.matches_name(names.0, names.1),
                _ => false,
            };
            if matches || !self.budget.spend(1) {
                return Some(branch);
            }
        }
        None
    }

    fn matches_name(&mut self, reader: &Named, writer: &Named) -> bool {
        if reader.name.simple() == writer.name.simple() {
            return true;
        }
        self.budget.spend(reader.aliases.len());
        reader.aliases.contains(&writer.name)
    }

    fn mismatch(&mut self, reader: TypeId, writer: TypeId, location: Location<'_>, advice: &str) {
        let reader = self.reader.describe(reader);
        let writer = self.writer.describe(writer);
        self.report(location, &format!("the reader's {reader} cannot read the writer's {writer}; {advice}"));
    }

    fn report(&mut self, location: Location<'_>, cause: &str) {
        if self.problems.len() == MAX_PROBLEMS {
            self.budget = Budget(0);
            return;
        }
        self.problems.push(match location {
            Location::Root => cause.to_owned(),
            Location::Field { record, field } => format!("field '{field}' of '{record}': {cause}"),
        });
    }
}

pub(super) fn same_kind(a: &Type, b: &Type) -> bool {
    discriminant(&a.kind) == discriminant(&b.kind)
}

pub(super) fn promotes(writer: Primitive, reader: Primitive) -> bool {
    use Primitive::{Bytes, Double, Float, Int, Long, String};
    writer == reader
        || matches!(
            (writer, reader),
            (Int, Long | Float | Double)
                | (Long, Float | Double)
                | (Float, Double)
                | (String, Bytes)
                | (Bytes, String)
        )
}
