//! Builds the [`Graph`] of a schema. It works through a queue, so chains of references need no stack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jsonschema::{Draft, Registry, Uri};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use super::cost::Checks;
use super::documents::{Documents, describe};
use super::graph::{
    Additional, ArrayShape, Combined, Criterion, Fingerprint, Graph, Node, NodeId, NumberShape, ObjectShape,
    ROOT, Range, Shape, Step, StringShape,
};
use super::shorten;

/// The most subschemas of a schema and its references.
const NODES_MAX: usize = 200_000;
/// The most different regular expressions of a schema and its references.
const PATTERNS_MAX: usize = 1_000;

/// The keywords that imply a type's shape even if `type` does not name it.
const KEYWORDS_OF_TYPES: [(&str, &[&str]); 4] = [
    (
        "array",
        &[
            "items",
            "prefixItems",
            "additionalItems",
            "minItems",
            "maxItems",
            "uniqueItems",
            "contains",
            "unevaluatedItems",
        ],
    ),
    (
        "object",
        &[
            "properties",
            "required",
            "minProperties",
            "maxProperties",
            "dependencies",
            "dependentRequired",
            "dependentSchemas",
            "patternProperties",
            "additionalProperties",
            "propertyNames",
            "unevaluatedProperties",
        ],
    ),
    ("number", &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"]),
    ("string", &["minLength", "maxLength", "pattern"]),
];

type Keywords = Map<String, Value>;

/// Builds the graph. Fails if a `$ref` does not resolve or a limit is exceeded.
pub(super) fn load(documents: &Documents) -> Result<Graph, String> {
    let registry = documents.registry()?;
    let mut loader = Loader {
        registry: &registry,
        nodes: Vec::new(),
        ids: BTreeMap::new(),
        queue: Vec::new(),
        patterns: BTreeMap::new(),
        dynamic_targets: BTreeMap::new(),
        edges: Vec::new(),
        current: ROOT,
        parents: BTreeMap::new(),
        referrers: Vec::new(),
        read: Vec::new(),
    };
    loader.intern(&documents.root, Scope { base: Arc::new(documents.base.clone()), draft: documents.draft });
    loader.drain()?;
    if !loader.dynamic_targets.is_empty() {
        loader.link_dynamic_anchors(documents)?;
    }
    let anchors = loader.note_origins();
    let Loader { mut nodes, patterns, parents, referrers, .. } = loader;
    let levels = levels(nodes.len(), &parents);
    let nesting = levels.iter().copied().max().unwrap_or(0);
    let mut reference_levels: Vec<usize> = referrers.iter().map(|id| levels[*id]).collect();
    reference_levels.sort_by(|a, b| b.cmp(a));
    shorten_references(&mut nodes)?;
    let mut patterns: Vec<_> = patterns.into_iter().collect();
    patterns.sort_by_key(|(_, index)| *index);
    let patterns: Vec<String> = patterns.into_iter().map(|(pattern, _)| pattern.to_owned()).collect();
    Ok(Graph { nodes, patterns, nesting, reference_levels, anchors })
}

/// The address and the draft that are in force in a subschema.
#[derive(Clone)]
struct Scope {
    base: Arc<Uri<String>>,
    draft: Draft,
}

impl Scope {
    fn is_modern(&self) -> bool {
        self.draft >= Draft::Draft201909
    }
}

struct Loader<'a> {
    registry: &'a Registry<'a>,
    nodes: Vec<Node>,
    /// The node of each subschema, by its place in memory. Never iterated.
    ids: BTreeMap<*const Value, NodeId>,
    queue: Vec<(NodeId, &'a Value, Scope)>,
    patterns: BTreeMap<&'a str, usize>,
    /// For each name of a dynamic anchor, a node with edges to all subschemas that have it. The empty name stands
    /// for `$recursiveAnchor`.
    dynamic_targets: BTreeMap<&'a str, NodeId>,
    /// The edges of the subschema that is being read.
    edges: Vec<(Step, NodeId)>,
    /// The subschema that is being read.
    current: NodeId,
    /// For a subschema that is written in a keyword of another, that other one.
    parents: BTreeMap<NodeId, NodeId>,
    /// For each reference, the subschema that has it.
    referrers: Vec<NodeId>,
    /// The subschemas so far, each with the address of its resource.
    read: Vec<(NodeId, &'a Value, Arc<Uri<String>>)>,
}

impl<'a> Loader<'a> {
    fn drain(&mut self) -> Result<(), String> {
        while let Some((id, value, scope)) = self.queue.pop() {
            self.current = id;
            let shape = match value {
                Value::Bool(true) => Shape::Anything,
                Value::Bool(false) => Shape::Nothing,
                Value::Object(keywords) => self.shape(keywords, &scope)?,
                other => {
                    return Err(format!("{} is used as a schema, but is none", shorten(&other.to_string())));
                }
            };
            self.nodes[id] = Node {
                shape,
                has_default: value.get("default").is_some(),
                is_connect_bytes: value.get("connect.type").is_some_and(|kind| kind == "bytes"),
                edges: std::mem::take(&mut self.edges),
                checks: value
                    .as_object()
                    .map(|keywords| Checks::of(keywords, &self.patterns))
                    .unwrap_or_default(),
                ..Node::default()
            };
            self.read.push((id, value, scope.base));
            if self.nodes.len() > NODES_MAX {
                return Err(format!("the schema and its references have more than {NODES_MAX} subschemas"));
            }
            if self.patterns.len() > PATTERNS_MAX {
                return Err(format!("the schema and its references have more than {PATTERNS_MAX} patterns"));
            }
        }
        Ok(())
    }

    /// Sets the parent, resource and weight of each subschema, and returns [`Graph::anchors`].
    fn note_origins(&mut self) -> Vec<BTreeSet<usize>> {
        let mut resources = BTreeMap::new();
        let mut names = BTreeMap::new();
        let mut anchors = Vec::new();
        for (id, value, base) in &self.read {
            let resource = *resources.entry(base.as_str()).or_insert_with(|| {
                anchors.push(BTreeSet::new());
                anchors.len() - 1
            });
            for name in anchor_names(value) {
                let next = names.len();
                anchors[resource].insert(*names.entry(name).or_insert(next));
            }
            let weight = 1 + (base.as_str().len() + self.own_bytes(value)) / 256;
            let node = &mut self.nodes[*id];
            (node.parent, node.resource, node.weight) =
                (self.parents.get(id).copied(), Some(resource), weight);
        }
        anchors
    }

    /// Estimates the memory of a copy of `value` without the subschemas in it.
    fn own_bytes(&self, value: &Value) -> usize {
        let inner = |part: &Value| {
            if self.ids.contains_key(&std::ptr::from_ref(part)) { 0 } else { self.own_bytes(part) }
        };
        32 + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(inner).sum(),
            Value::Object(members) => members.iter().map(|(name, member)| name.len() + inner(member)).sum(),
            _ => 0,
        }
    }

    fn add(&mut self, shape: Shape) -> NodeId {
        self.nodes.push(Node { shape, ..Node::default() });
        self.nodes.len() - 1
    }

    fn intern(&mut self, value: &'a Value, scope: Scope) -> NodeId {
        if let Some(id) = self.ids.get(&std::ptr::from_ref(value)) {
            return *id;
        }
        let id = self.add(Shape::Anything);
        self.ids.insert(value, id);
        self.queue.push((id, value, scope));
        id
    }

    /// Returns the scope of `value`, which is written inside `outer`.
    fn enter(&self, value: &Value, outer: &Scope) -> Result<Scope, String> {
        let draft = Some(outer.draft.detect(value)).filter(|draft| *draft <= Draft::Draft202012);
        let draft = draft.unwrap_or(outer.draft);
        let base = match draft.create_resource_ref(value).id() {
            Some(id) => {
                self.registry.resolve_uri(&outer.base.borrow(), id).map_err(|error| describe(&error))?
            }
            None => Arc::clone(&outer.base),
        };
        Ok(Scope { base, draft })
    }

    fn child(&mut self, value: &'a Value, step: Step, outer: &Scope) -> Result<NodeId, String> {
        let scope = self.enter(value, outer)?;
        let id = self.intern(value, scope);
        self.parents.insert(id, self.current);
        self.edges.push((step, id));
        Ok(id)
    }

    fn optional(
        &mut self,
        value: Option<&'a Value>,
        step: Step,
        scope: &Scope,
    ) -> Result<Option<NodeId>, String> {
        value.map(|value| self.child(value, step, scope)).transpose()
    }

    fn rest(&mut self, value: Option<&'a Value>, step: Step, scope: &Scope) -> Result<Additional, String> {
        Ok(match value {
            None | Some(Value::Bool(true)) => Additional::Allowed,
            Some(Value::Bool(false)) => Additional::Forbidden,
            Some(schema) => Additional::Schema(self.child(schema, step, scope)?),
        })
    }

    fn reference(&mut self, address: &str, scope: &Scope) -> Result<Shape, String> {
        let resolver = self.registry.resolver(Uri::clone(&scope.base));
        let (value, resolver, draft) =
            resolver.lookup(address).map_err(|error| describe(&error))?.into_inner();
        let id = self.intern(value, Scope { base: resolver.base_uri(), draft });
        self.edges.push((Step::Same, id));
        self.referrers.push(self.current);
        Ok(Shape::Reference(id))
    }

    fn pattern(&mut self, pattern: &'a str) -> usize {
        let next = self.patterns.len();
        *self.patterns.entry(pattern).or_insert(next)
    }

    fn shape(&mut self, keywords: &'a Keywords, scope: &Scope) -> Result<Shape, String> {
        let mut parts = Vec::new();
        if let Some(Value::String(address)) = keywords.get("$ref") {
            let reference = self.reference(address, scope)?;
            // Before 2019-09, keywords next to `$ref` have no meaning.
            if !scope.is_modern() {
                return Ok(reference);
            }
            parts.push(("$ref", reference));
        }
        for keyword in ["$dynamicRef", "$recursiveRef"] {
            if let (true, Some(Value::String(address))) = (scope.is_modern(), keywords.get(keyword)) {
                parts.push((keyword, self.reference(address, scope)?));
                let targets = self.dynamic_target(address.rsplit_once('#').map_or("", |(_, name)| name));
                self.edges.push((Step::Same, targets));
            }
        }
        if let Some(Value::Array(values)) = keywords.get("enum") {
            let values = values.iter().map(|value| (fingerprint(value), shorten(&value.to_string())));
            parts.push(("enum", Shape::Enum(values.collect())));
        }
        if let Some(value) = keywords.get("const").filter(|_| scope.draft > Draft::Draft4) {
            parts.push(("const", Shape::Const(fingerprint(value))));
        }
        for criterion in [Criterion::All, Criterion::Any, Criterion::One] {
            if let Some(Value::Array(schemas)) = keywords.get(criterion.keyword()) {
                parts.push((criterion.keyword(), self.combined(criterion, schemas, scope)?));
            }
        }
        if let Some(negated) = self.optional(keywords.get("not"), Step::Same, scope)? {
            parts.push(("not", Shape::Not(negated)));
        }
        if scope.draft >= Draft::Draft7 {
            let mut is_conditional = false;
            for keyword in ["if", "then", "else"] {
                is_conditional |= self.optional(keywords.get(keyword), Step::Same, scope)?.is_some();
            }
            parts.extend(is_conditional.then_some(("if", Shape::Conditional)));
        }
        self.add_types(keywords, scope, &mut parts)?;
        Ok(match parts.len() {
            0 | 1 => parts.pop().map(|(_, shape)| shape).unwrap_or_default(),
            _ => self.implied(Criterion::All, parts),
        })
    }

    fn add_types(
        &mut self,
        keywords: &'a Keywords,
        scope: &Scope,
        parts: &mut Vec<(&'a str, Shape)>,
    ) -> Result<(), String> {
        let mut named = BTreeSet::new();
        match keywords.get("type") {
            Some(Value::String(name)) => {
                named.insert(name.as_str());
                parts.push(("type", self.typed(name, keywords, scope)?));
            }
            Some(Value::Array(names)) => {
                named.extend(names.iter().filter_map(Value::as_str));
                let mut alternatives = Vec::new();
                for name in &named {
                    alternatives.push((*name, self.typed(name, keywords, scope)?));
                }
                parts.push(("type", self.implied(Criterion::Any, alternatives)));
            }
            _ => {}
        }
        for (name, implying) in KEYWORDS_OF_TYPES {
            let is_named = named.contains(name) || (name == "number" && named.contains("integer"));
            let is_used =
                |keyword: &&str| keywords.contains_key(*keyword) && scope.draft.is_known_keyword(keyword);
            if !is_named && implying.iter().any(is_used) {
                parts.push((name, self.typed(name, keywords, scope)?));
            }
        }
        Ok(())
    }

    /// Combines shapes that one subschema implies.
    fn implied(&mut self, criterion: Criterion, parts: Vec<(&str, Shape)>) -> Shape {
        let members = parts.into_iter().map(|(name, shape)| (Sha256::digest(name).into(), self.add(shape)));
        Shape::Combined(Combined { criterion, members: members.collect(), is_written: false })
    }

    fn combined(
        &mut self,
        criterion: Criterion,
        schemas: &'a [Value],
        scope: &Scope,
    ) -> Result<Shape, String> {
        let mut seen = BTreeSet::new();
        let mut members = Vec::new();
        for schema in schemas {
            let member = (fingerprint(schema), self.child(schema, Step::Same, scope)?);
            if seen.insert(member.0) {
                members.push(member);
            }
        }
        Ok(Shape::Combined(Combined { criterion, members, is_written: true }))
    }

    fn typed(&mut self, name: &str, keywords: &'a Keywords, scope: &Scope) -> Result<Shape, String> {
        Ok(match name {
            "null" => Shape::Null,
            "boolean" => Shape::Boolean,
            "string" => {
                if let Some(Value::String(pattern)) = keywords.get("pattern") {
                    self.pattern(pattern);
                }
                Shape::String(Box::new(StringShape {
                    length: range(keywords, "minLength", "maxLength"),
                    pattern: keywords.get("pattern").map(fingerprint),
                }))
            }
            "number" | "integer" => Shape::Number(Box::new(NumberShape {
                is_integer: name == "integer",
                inclusive: range(keywords, "minimum", "maximum"),
                exclusive: range(keywords, "exclusiveMinimum", "exclusiveMaximum"),
                multiple_of: keywords.get("multipleOf").and_then(Value::as_number).cloned(),
            })),
            "object" => Shape::Object(Box::new(self.object(keywords, scope)?)),
            "array" => Shape::Array(Box::new(self.array(keywords, scope)?)),
            other => return Err(format!("'{}' is not a type of JSON Schema", shorten(other))),
        })
    }

    fn object(&mut self, keywords: &'a Keywords, scope: &Scope) -> Result<ObjectShape, String> {
        let known = |keyword| keywords.get(keyword).filter(|_| scope.draft.is_known_keyword(keyword));
        let entries = |value: Option<&'a Value>| value.and_then(Value::as_object).into_iter().flatten();
        let names = |value: &Value| -> BTreeSet<String> {
            value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let mut object = ObjectShape {
            properties: BTreeMap::new(),
            pattern_properties: Vec::new(),
            additional: self.rest(keywords.get("additionalProperties"), Step::Members, scope)?,
            unevaluated: self.optional(known("unevaluatedProperties"), Step::Members, scope)?,
            required: keywords.get("required").map(names).unwrap_or_default(),
            dependent_required: BTreeMap::new(),
            dependent_schemas: BTreeMap::new(),
            count: range(keywords, "minProperties", "maxProperties"),
            weight: 0,
        };
        self.optional(known("propertyNames"), Step::Names, scope)?;
        for (name, schema) in entries(keywords.get("properties")) {
            object.properties.insert(name.clone(), self.child(schema, Step::Member(name.clone()), scope)?);
        }
        for (pattern, schema) in entries(keywords.get("patternProperties")) {
            object
                .pattern_properties
                .push((self.pattern(pattern), self.child(schema, Step::Members, scope)?));
        }
        let dependencies =
            [keywords.get("dependencies"), known("dependentRequired"), known("dependentSchemas")];
        for (name, dependency) in dependencies.into_iter().flat_map(entries) {
            if dependency.is_array() {
                object.dependent_required.insert(name.clone(), names(dependency));
            } else {
                object.dependent_schemas.insert(name.clone(), self.child(dependency, Step::Same, scope)?);
            }
        }
        let all_names = (object.properties.keys().chain(object.dependent_schemas.keys()))
            .chain(object.dependent_required.keys())
            .chain(object.dependent_required.values().flatten());
        object.weight = all_names.map(|name| 1 + name.len() / 256).sum();
        Ok(object)
    }

    fn array(&mut self, keywords: &'a Keywords, scope: &Scope) -> Result<ArrayShape, String> {
        let known = |keyword| keywords.get(keyword).filter(|_| scope.draft.is_known_keyword(keyword));
        let (all, first, rest) = match (keywords.get("items"), known("prefixItems")) {
            (Some(Value::Array(first)), _) => (None, first.as_slice(), keywords.get("additionalItems")),
            (rest, Some(Value::Array(first))) => (None, first.as_slice(), rest),
            (rest @ Some(Value::Bool(_)), _) if scope.is_modern() => (None, &[][..], rest),
            (all, _) => (all, &[][..], keywords.get("additionalItems").filter(|_| !scope.is_modern())),
        };
        let mut contains = Range { min: None, max: None };
        if self.optional(known("contains"), Step::Items, scope)?.is_some() && scope.is_modern() {
            contains = range(keywords, "minContains", "maxContains");
            contains.min.get_or_insert(1.into());
        }
        Ok(ArrayShape {
            items: self.optional(all, Step::Items, scope)?,
            tuple: first
                .iter()
                .enumerate()
                .map(|(at, item)| self.child(item, Step::Item(at), scope))
                .collect::<Result<_, _>>()?,
            additional: self.rest(rest, Step::Items, scope)?,
            unevaluated: self.optional(known("unevaluatedItems"), Step::Items, scope)?,
            count: range(keywords, "minItems", "maxItems"),
            contains,
            is_unique: keywords.get("uniqueItems") == Some(&Value::Bool(true)),
        })
    }

    fn dynamic_target(&mut self, name: &'a str) -> NodeId {
        if let Some(id) = self.dynamic_targets.get(name) {
            return *id;
        }
        let id = self.add(Shape::Anything);
        self.dynamic_targets.insert(name, id);
        id
    }

    /// Adds edges to every subschema at which a dynamic reference may arrive.
    fn link_dynamic_anchors(&mut self, documents: &'a Documents) -> Result<(), String> {
        let mut pending = Vec::new();
        for (address, document) in documents.addressed() {
            let outer = Scope { base: Arc::new(address), draft: documents.draft };
            let is_root = std::ptr::eq(document, &documents.root);
            pending.push((document, if is_root { outer } else { self.enter(document, &outer)? }));
        }
        while let Some((value, scope)) = pending.pop() {
            for name in anchor_names(value) {
                let targets = self.dynamic_target(name);
                let anchor = self.intern(value, scope.clone());
                self.nodes[targets].edges.push((Step::Same, anchor));
            }
            for inner in scope.draft.subresources_of(value) {
                pending.push((inner, self.enter(inner, &scope)?));
            }
        }
        self.drain()
    }
}

/// Returns the names of a subschema's dynamic anchors. The empty name stands for `$recursiveAnchor`.
fn anchor_names(value: &Value) -> impl Iterator<Item = &str> {
    let recursive = value.get("$recursiveAnchor").map(|_| "");
    value.get("$dynamicAnchor").and_then(Value::as_str).into_iter().chain(recursive)
}

/// Returns each node's level of nesting, from 1. It is known only when all are read, because a reference may reach an
/// inner subschema before the ones around it.
fn levels(count: usize, parents: &BTreeMap<NodeId, NodeId>) -> Vec<usize> {
    let mut levels = vec![0; count];
    for start in 0..count {
        let outward = std::iter::successors(Some(start), |id| parents.get(id).copied());
        let unknown: Vec<NodeId> = outward.take_while(|id| levels[*id] == 0).collect();
        for id in unknown.into_iter().rev() {
            levels[id] = 1 + parents.get(&id).map_or(0, |parent| levels[*parent]);
        }
    }
    levels
}

/// Points every reference at the end of its chain.
fn shorten_references(nodes: &mut [Node]) -> Result<(), String> {
    for start in 0..nodes.len() {
        let mut chain = Vec::new();
        let mut end = start;
        while let Shape::Reference(next) = nodes[end].shape {
            if chain.len() == nodes.len() {
                return Err("a chain of $ref leads back to itself and never reaches a schema".to_owned());
            }
            chain.push(end);
            end = next;
        }
        for id in chain {
            nodes[id].shape = Shape::Reference(end);
        }
    }
    Ok(())
}

fn range(keywords: &Keywords, min: &str, max: &str) -> Range {
    let number = |keyword| keywords.get(keyword).and_then(Value::as_number).cloned();
    Range { min: number(min), max: number(max) }
}

fn fingerprint(value: &Value) -> Fingerprint {
    // 1.0 and 1 are the same value in JSON Schema.
    let text = match value.as_f64() {
        Some(number) if value.is_f64() => number.to_string(),
        _ => value.to_string(),
    };
    Sha256::digest(text).into()
}
