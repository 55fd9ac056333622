//! The rules for objects and arrays.
//!
//! An object or array is *open* if it allows anything beyond the properties or items that it describes. The writer
//! of an open object may already have used a name for any value, so a reader cannot begin to describe that name.

use super::rules::Limits;
use super::{Judge, Location};
use crate::json_schema::graph::{Additional, ArrayShape, Graph, NodeId, ObjectShape, Shape};
use crate::json_schema::patterns::Pattern;
use crate::json_schema::shorten;

const PROPERTY_COUNT: Limits = [("minProperties", "MIN_PROPERTIES"), ("maxProperties", "MAX_PROPERTIES")];
const ITEM_COUNT: Limits = [("minItems", "MIN_ITEMS"), ("maxItems", "MAX_ITEMS")];
const CONTAINS_COUNT: Limits = [("minContains", "MIN_CONTAINS"), ("maxContains", "MAX_CONTAINS")];

/// The steps that compiling a pattern counts for.
const PATTERN_STEPS: usize = 500;

const ADDED_TO_OPEN_OBJECT: &str = "the reader adds a property to an open object, where the writer may have used \
    this name for any value; set compatibilityPolicy=LENIENT for the subject, or declare \"additionalProperties\": \
    false from the first version on";
const REQUIRED_WITHOUT_DEFAULT: &str =
    "the reader requires a property that the writer may omit; make it optional or give it a default";

/// The rule for a property or item without its own schema.
#[derive(Clone, Copy)]
enum Content {
    Open,
    Closed,
    Covered(NodeId),
}

impl Content {
    fn of(graph: &Graph, additional: Additional, unevaluated: Option<NodeId>) -> Content {
        match (additional, unevaluated.map(|id| (id, graph.shape(id)))) {
            (Additional::Schema(id), _) => Content::Covered(id),
            (Additional::Forbidden, _) | (_, Some((_, Shape::Nothing))) => Content::Closed,
            (_, None | Some((_, Shape::Anything))) => Content::Open,
            (_, Some((id, _))) => Content::Covered(id),
        }
    }
}

impl<'a> Judge<'a, '_> {
    pub(super) fn objects(&mut self, old: &ObjectShape, new: &ObjectShape) {
        self.spend(old.weight + new.weight);
        for (name, &writer) in &old.properties {
            let Some(&reader) = new.properties.get(name) else {
                self.removed_property(name, writer, new);
                continue;
            };
            self.require(Location::Name("properties", name), writer, reader);
            if new.required.contains(name)
                && !old.required.contains(name)
                && !self.reader.nodes[reader].has_default
            {
                self.refuse(
                    Location::Name("required", name),
                    "REQUIRED_ATTRIBUTE_ADDED",
                    REQUIRED_WITHOUT_DEFAULT,
                );
            }
        }
        for (name, &reader) in new.properties.iter().filter(|(name, _)| !old.properties.contains_key(*name)) {
            self.added_property(name, reader, new.required.contains(name), old);
        }
        self.dependencies(old, new);
        let is_strict = self.is_strict();
        self.rest(
            ("additionalProperties", "ADDITIONAL_PROPERTIES"),
            old.additional,
            new.additional,
            is_strict,
        );
        self.unevaluated(
            ("unevaluatedProperties", "UNEVALUATED_PROPERTIES"),
            old.unevaluated,
            new.unevaluated,
            is_strict,
        );
        self.range(PROPERTY_COUNT, &old.count, &new.count);
    }

    fn removed_property(&mut self, name: &str, writer: NodeId, new: &ObjectShape) {
        let location = Location::Name("properties", name);
        match self.content_for(name, self.reader, new) {
            Content::Open => {}
            Content::Covered(reader) => {
                if !self.require(location, writer, reader) && self.is_strict() {
                    let text =
                        "the reader drops a property, and its schema for other properties does not accept it";
                    self.refuse(
                        location,
                        "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                        text,
                    );
                }
            }
            Content::Closed => {
                if self.is_strict() && !matches!(self.writer.shape(writer), Shape::Nothing) {
                    let text =
                        "the reader's object is closed and lacks this property; keep it as an optional one";
                    self.refuse(location, "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", text);
                }
            }
        }
    }

    fn added_property(&mut self, name: &str, reader: NodeId, is_required: bool, old: &ObjectShape) {
        let location = Location::Name("properties", name);
        let is_missed = is_required && !self.reader.nodes[reader].has_default;
        match self.content_for(name, self.writer, old) {
            Content::Open if matches!(self.reader.shape(reader), Shape::Anything) => return,
            Content::Open => {
                if is_missed {
                    self.refuse(
                        location,
                        "REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                        REQUIRED_WITHOUT_DEFAULT,
                    );
                } else if self.is_strict() {
                    let property =
                        if is_required { "REQUIRED_PROPERTY_WITH_DEFAULT" } else { "OPTIONAL_PROPERTY" };
                    self.refuse(
                        location,
                        format_args!("{property}_ADDED_TO_OPEN_CONTENT_MODEL"),
                        ADDED_TO_OPEN_OBJECT,
                    );
                }
                return;
            }
            Content::Covered(writer) => {
                if !self.require(location, writer, reader) && self.is_strict() {
                    let text = "the reader adds a property that does not accept what the writer allows for other properties";
                    self.refuse(location, "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", text);
                }
            }
            Content::Closed => {}
        }
        if is_missed {
            self.refuse(
                location,
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                REQUIRED_WITHOUT_DEFAULT,
            );
        }
    }

    /// Returns what `object` says about a property that it does not list.
    fn content_for(&mut self, name: &str, graph: &'a Graph, object: &ObjectShape) -> Content {
        for &(index, schema) in &object.pattern_properties {
            let text = graph.patterns[index].as_str();
            let compiling = if self.comparison.patterns.contains_key(text) { 0 } else { PATTERN_STEPS };
            if !self.spend(compiling + 1 + (name.len() + text.len()) / 16) {
                break;
            }
            let pattern = self
                .comparison
                .patterns
                .entry(text)
                .or_insert_with(|| Pattern::new(text, graph.patterns.len()));
            let steps = pattern.as_ref().map_or(0, |pattern| pattern.steps(name));
            if !self.spend(steps) {
                break;
            }
            match self.comparison.patterns[text].as_ref().map(|pattern| pattern.is_match(name)) {
                Some(true) => return Content::Covered(schema),
                Some(false) => {}
                None => {
                    let text = format!(
                        "the pattern '{}' has look-around or back references, or is too large, so it is unknown \
                         whether it covers this property",
                        shorten(text)
                    );
                    self.refuse(Location::Name("properties", name), "PATTERN_NOT_SUPPORTED", text);
                }
            }
        }
        match Content::of(graph, object.additional, object.unevaluated) {
            // Confluent's registry takes an object with patterns to allow only names that match one.
            Content::Open if !object.pattern_properties.is_empty() => Content::Closed,
            content => content,
        }
    }

    fn dependencies(&mut self, old: &ObjectShape, new: &ObjectShape) {
        for (name, needed) in &new.dependent_required {
            let rule = match old.dependent_required.get(name) {
                None => "DEPENDENCY_ARRAY_ADDED",
                Some(before) if needed.is_subset(before) => continue,
                Some(before) if needed.is_superset(before) => "DEPENDENCY_ARRAY_EXTENDED",
                Some(_) => "DEPENDENCY_ARRAY_CHANGED",
            };
            let text = "together with this property, the reader requires others that the writer may omit";
            self.refuse(Location::Name("dependencies", name), rule, text);
        }
        for (name, &reader) in &new.dependent_schemas {
            let location = Location::Name("dependencies", name);
            if let Some(&writer) = old.dependent_schemas.get(name) {
                self.require(location, writer, reader);
            } else {
                self.refuse(
                    location,
                    "DEPENDENCY_SCHEMA_ADDED",
                    "only the reader has a schema that depends on this property",
                );
            }
        }
    }

    pub(super) fn arrays(&mut self, old: &ArrayShape, new: &ArrayShape) {
        self.spend(old.tuple.len() + new.tuple.len());
        match (old.items, new.items) {
            (Some(writer), Some(reader)) => _ = self.require(Location::Keyword("items"), writer, reader),
            (None, Some(_)) => {
                self.refuse(Location::Keyword("items"), "SCHEMA_ADDED", "only the reader restricts the items")
            }
            (_, None) => {}
        }
        for index in 0..old.tuple.len().max(new.tuple.len()) {
            let location = Location::Index("items", index);
            match (old.tuple.get(index), new.tuple.get(index)) {
                (Some(&writer), Some(&reader)) => _ = self.require(location, writer, reader),
                (Some(&writer), None) => self.removed_item(location, writer, new),
                (None, Some(&reader)) => self.added_item(location, reader, old),
                (None, None) => {}
            }
        }
        self.rest(("additionalItems", "ADDITIONAL_ITEMS"), old.additional, new.additional, true);
        self.unevaluated(("unevaluatedItems", "UNEVALUATED_ITEMS"), old.unevaluated, new.unevaluated, true);
        self.range(ITEM_COUNT, &old.count, &new.count);
        self.range(CONTAINS_COUNT, &old.contains, &new.contains);
        if new.is_unique && !old.is_unique {
            self.refuse(
                Location::Keyword("uniqueItems"),
                "UNIQUE_ITEMS_ADDED",
                "only the reader demands unique items",
            );
        }
    }

    fn removed_item(&mut self, location: Location<'_>, writer: NodeId, new: &ArrayShape) {
        match Content::of(self.reader, new.additional, new.unevaluated) {
            Content::Covered(reader) if !self.require(location, writer, reader) => {
                let text = "the reader drops an item, and its schema for further items does not accept it";
                self.refuse(location, "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", text);
            }
            Content::Closed if !matches!(self.writer.shape(writer), Shape::Nothing) => {
                let text = "the reader's array is closed and lacks this item";
                self.refuse(location, "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", text);
            }
            _ => {}
        }
    }

    fn added_item(&mut self, location: Location<'_>, reader: NodeId, old: &ArrayShape) {
        match Content::of(self.writer, old.additional, old.unevaluated) {
            Content::Covered(writer) if !self.require(location, writer, reader) => {
                let text =
                    "the reader adds an item that does not accept what the writer allows for further items";
                self.refuse(location, "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", text);
            }
            Content::Open if !matches!(self.reader.shape(reader), Shape::Anything) => {
                let text =
                    "the reader adds an item to an open array, where the writer may have put any value";
                self.refuse(location, "ITEM_ADDED_TO_OPEN_CONTENT_MODEL", text);
            }
            _ => {}
        }
    }

    /// Compares the rules for further properties or items. Unless `is_strict`, the reader may begin to restrict them.
    fn rest(&mut self, (keyword, rule): (&str, &str), old: Additional, new: Additional, is_strict: bool) {
        let location = Location::Keyword(keyword);
        match (old, new) {
            (Additional::Schema(writer), Additional::Schema(reader)) => {
                _ = self.require(location, writer, reader)
            }
            (Additional::Allowed | Additional::Schema(_), Additional::Forbidden) if is_strict => {
                self.refuse(
                    location,
                    format_args!("{rule}_REMOVED"),
                    "the reader forbids what the writer allows here",
                );
            }
            (Additional::Allowed, Additional::Schema(_)) if is_strict => {
                self.refuse(
                    location,
                    format_args!("{rule}_NARROWED"),
                    "the reader restricts what the writer leaves open",
                );
            }
            _ => {}
        }
    }

    fn unevaluated(
        &mut self,
        names: (&str, &str),
        old: Option<NodeId>,
        new: Option<NodeId>,
        is_strict: bool,
    ) {
        let as_rest =
            |graph: &Graph, schema: Option<NodeId>| match Content::of(graph, Additional::Allowed, schema) {
                Content::Open => Additional::Allowed,
                Content::Closed => Additional::Forbidden,
                Content::Covered(id) => Additional::Schema(id),
            };
        self.rest(names, as_rest(self.writer, old), as_rest(self.reader, new), is_strict);
    }
}
