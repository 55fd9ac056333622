//! The subschemas of a schema, with every `$ref` resolved.
//!
//! A subschema's keywords are grouped into [`Shape`]s as Confluent's registry groups them, because its verdicts
//! depend on that: `{"type": "string", "enum": […]}` is "all of" an enum and a string, and a list of types is
//! "any of" them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Number;

use super::cost::Checks;

/// An index into [`Graph::nodes`].
pub(super) type NodeId = usize;

/// The node of the whole schema.
pub(super) const ROOT: NodeId = 0;

/// A schema's subschemas. They may form cycles.
pub(super) struct Graph {
    pub nodes: Vec<Node>,
    /// The different regular expressions.
    pub patterns: Vec<String>,
    /// The most subschemas that are written one inside the other.
    pub nesting: usize,
    /// The level of nesting of each reference, deepest first.
    pub reference_levels: Vec<usize>,
    /// For each resource, the names of its dynamic anchors, as numbers. A resource is a document, or a subschema with
    /// an id.
    pub anchors: Vec<BTreeSet<usize>>,
}

impl Graph {
    /// Returns the node that `id` stands for: itself, unless it is only a `$ref`.
    pub(super) fn resolve(&self, id: NodeId) -> NodeId {
        if let Shape::Reference(target) = self.nodes[id].shape { target } else { id }
    }

    /// Returns the shape that `id` stands for.
    pub(super) fn shape(&self, id: NodeId) -> &Shape {
        &self.nodes[self.resolve(id)].shape
    }
}

/// A subschema, or one group of its keywords.
#[derive(Default)]
pub(super) struct Node {
    pub shape: Shape,
    pub has_default: bool,
    /// Whether Kafka Connect marked it as bytes. Connect has written those with different JSON types.
    pub is_connect_bytes: bool,
    /// Every subschema that a validator may apply from here, also by keywords that `shape` leaves out.
    pub edges: Vec<(Step, NodeId)>,
    /// The subschema in one of whose keywords this one is written.
    pub parent: Option<NodeId>,
    /// An index into [`Graph::anchors`], if the node is a subschema.
    pub resource: Option<usize>,
    /// The work of compiling its keywords, without the subschemas in them.
    pub weight: usize,
    /// The work of applying them.
    pub checks: Checks,
}

/// The part of a value to which a subschema applies.
#[derive(PartialEq, Eq)]
pub(super) enum Step {
    /// The value itself.
    Same,
    /// The member of this name.
    Member(String),
    /// Any member.
    Members,
    /// The name of any member.
    Names,
    /// The item at this position. A node's edges have them in order.
    Item(usize),
    /// Any item.
    Items,
}

/// A node's constraints on a value.
#[derive(Default)]
pub(super) enum Shape {
    /// `true`, or no keyword that restricts.
    #[default]
    Anything,
    /// `false`.
    Nothing,
    /// Only a `$ref`. In a finished graph the target is not another one.
    Reference(NodeId),
    Null,
    Boolean,
    String(Box<StringShape>),
    Number(Box<NumberShape>),
    Object(Box<ObjectShape>),
    Array(Box<ArrayShape>),
    Const(Fingerprint),
    /// The values, each with its text for messages.
    Enum(BTreeMap<Fingerprint, String>),
    Not(NodeId),
    /// `if`, `then` and `else`, whose content is not compared.
    Conditional,
    Combined(Combined),
}

/// The SHA-256 of a JSON value, equal for equal values.
pub(super) type Fingerprint = [u8; 32];

/// The lower and upper limit of a length, a count or a value.
pub(super) struct Range {
    pub min: Option<Number>,
    pub max: Option<Number>,
}

pub(super) struct StringShape {
    pub length: Range,
    pub pattern: Option<Fingerprint>,
}

pub(super) struct NumberShape {
    pub is_integer: bool,
    pub inclusive: Range,
    pub exclusive: Range,
    pub multiple_of: Option<Number>,
}

pub(super) struct ObjectShape {
    pub properties: BTreeMap<String, NodeId>,
    /// Indexes into [`Graph::patterns`], with their schemas.
    pub pattern_properties: Vec<(usize, NodeId)>,
    pub additional: Additional,
    pub unevaluated: Option<NodeId>,
    pub required: BTreeSet<String>,
    pub dependent_required: BTreeMap<String, BTreeSet<String>>,
    pub dependent_schemas: BTreeMap<String, NodeId>,
    pub count: Range,
    /// The work of going through all names once.
    pub weight: usize,
}

pub(super) struct ArrayShape {
    /// The schema of all items.
    pub items: Option<NodeId>,
    /// The schemas of the first items.
    pub tuple: Vec<NodeId>,
    pub additional: Additional,
    pub unevaluated: Option<NodeId>,
    pub count: Range,
    pub contains: Range,
    pub is_unique: bool,
}

/// The rule for properties or items without their own schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Additional {
    Allowed,
    Forbidden,
    Schema(NodeId),
}

pub(super) struct Combined {
    pub criterion: Criterion,
    /// The members without repetitions, each with the fingerprint of its text.
    pub members: Vec<(Fingerprint, NodeId)>,
    /// Whether the schema spells out `allOf`, `anyOf` or `oneOf`, so that paths name it.
    pub is_written: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Criterion {
    All,
    Any,
    One,
}

impl Criterion {
    pub(super) fn keyword(self) -> &'static str {
        match self {
            Criterion::All => "allOf",
            Criterion::Any => "anyOf",
            Criterion::One => "oneOf",
        }
    }
}
