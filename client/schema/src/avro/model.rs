//! A parsed schema: a table of types that refer to each other by index.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;

use super::logical::Logical;
use crate::json::Json;

/// The limit of nested arrays and objects in a schema's text. A nested record takes three levels.
pub(super) const MAX_SCHEMA_DEPTH: usize = 256;

/// A position in [`Model::types`].
pub(super) type TypeId = usize;

/// Attributes without a meaning in the specification, and those of logical types, in the order written.
pub(super) type Properties = Vec<(String, Json)>;

#[derive(Default)]
pub(super) struct Model {
    pub types: Vec<Type>,
    pub root: TypeId,
    /// The named types by full name.
    pub names: BTreeMap<String, TypeId>,
    /// The top-level types of the imports. The canonical text only names them.
    pub imported: BTreeSet<TypeId>,
    /// The types from this position on come from the schema's own text.
    pub first_own: TypeId,
}

impl Index<TypeId> for Model {
    type Output = Type;

    fn index(&self, id: TypeId) -> &Type {
        &self.types[id]
    }
}

pub(super) struct Type {
    pub kind: Kind,
    pub properties: Properties,
    /// The logical type, if it is known and valid for `kind`.
    pub logical: Option<Logical>,
}

pub(super) enum Kind {
    Primitive(Primitive),
    Array(TypeId),
    Map(TypeId),
    Union(Box<Union>),
    Record(Box<Record>),
    Enum(Box<Enum>),
    Fixed(Box<Fixed>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Primitive {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
}

impl Primitive {
    pub const ALL: [Primitive; 8] = [
        Self::Null,
        Self::Boolean,
        Self::Int,
        Self::Long,
        Self::Float,
        Self::Double,
        Self::Bytes,
        Self::String,
    ];

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|primitive| primitive.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
        }
    }
}

#[derive(Default)]
pub(super) struct Union {
    pub branches: Vec<TypeId>,
    /// The positions of the branches by [`Type::name`].
    pub by_name: BTreeMap<String, usize>,
    /// The positions of the branches by [`Type::shape`].
    pub by_shape: BTreeMap<Shape, Vec<usize>>,
}

impl Union {
    /// Returns the branches whose values have this shape in JSON.
    pub fn with_shape(&self, shape: Shape) -> &[usize] {
        self.by_shape.get(&shape).map_or(&[], Vec::as_slice)
    }

    /// Returns the branch that an object selects if `name` is its only member.
    pub fn tagged(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied().filter(|_| name != "null")
    }
}

pub(super) struct Record {
    pub named: Named,
    /// Whether the text says `error` in place of `record`.
    pub is_error: bool,
    pub fields: Vec<Field>,
    pub by_name: BTreeMap<String, usize>,
}

impl Record {
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.by_name.get(name).map(|&position| &self.fields[position])
    }
}

pub(super) struct Field {
    pub name: String,
    pub type_id: TypeId,
    pub doc: Option<String>,
    pub default: Option<Json>,
    /// `descending` or `ignore`; `None` is ascending.
    pub order: Option<&'static str>,
    pub aliases: Vec<String>,
    pub properties: Properties,
}

pub(super) struct Enum {
    pub named: Named,
    pub symbols: Vec<String>,
    pub by_symbol: BTreeMap<String, usize>,
    pub default: Option<String>,
}

pub(super) struct Fixed {
    pub named: Named,
    /// In bytes.
    pub size: usize,
}

/// The attributes that records, enums and fixed types share.
pub(super) struct Named {
    pub name: Name,
    pub doc: Option<String>,
    pub aliases: Vec<Name>,
}

/// A full name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(String);

impl Name {
    /// Qualifies `name` with `namespace` unless it has a namespace. The empty namespace is none.
    pub fn new(name: &str, namespace: &str) -> Name {
        match name.rsplit_once('.').unwrap_or((namespace, name)) {
            ("", simple) => Name(simple.to_owned()),
            (namespace, simple) => Name(format!("{namespace}.{simple}")),
        }
    }

    pub fn full(&self) -> &str {
        &self.0
    }

    pub fn simple(&self) -> &str {
        self.0.rsplit_once('.').map_or(&self.0, |(_, simple)| simple)
    }

    pub fn namespace(&self) -> &str {
        self.0.rsplit_once('.').map_or("", |(namespace, _)| namespace)
    }
}

/// The kinds of JSON values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shape {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Shape {
    pub fn of(value: &Json) -> Shape {
        match value {
            Json::Null => Shape::Null,
            Json::Bool(_) => Shape::Boolean,
            Json::Number(_) => Shape::Number,
            Json::String(_) => Shape::String,
            Json::Array(_) => Shape::Array,
            Json::Object(_) => Shape::Object,
        }
    }
}

impl Type {
    pub fn plain(kind: Kind) -> Type {
        Type { kind, properties: Vec::new(), logical: None }
    }

    pub fn named(&self) -> Option<&Named> {
        match &self.kind {
            Kind::Record(record) => Some(&record.named),
            Kind::Enum(enumeration) => Some(&enumeration.named),
            Kind::Fixed(fixed) => Some(&fixed.named),
            _ => None,
        }
    }

    /// Returns the name that identifies this type within a union.
    pub fn name(&self) -> &str {
        self.named().map_or(self.keyword(), |named| named.name.full())
    }

    /// Returns the value of the attribute `type`.
    pub fn keyword(&self) -> &'static str {
        match &self.kind {
            Kind::Primitive(primitive) => primitive.name(),
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record(_) => "record",
            Kind::Enum(_) => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }

    /// Returns the usual shape of this type's values in JSON. A union has no single shape and counts as an object.
    pub fn shape(&self) -> Shape {
        match (&self.kind, self.logical) {
            (_, Some(Logical::Decimal { .. } | Logical::BigDecimal)) => Shape::Number,
            (_, Some(_)) => Shape::String,
            (Kind::Primitive(Primitive::Null), _) => Shape::Null,
            (Kind::Primitive(Primitive::Boolean), _) => Shape::Boolean,
            (Kind::Primitive(Primitive::Bytes | Primitive::String) | Kind::Enum(_) | Kind::Fixed(_), _) => {
                Shape::String
            }
            (Kind::Primitive(_), _) => Shape::Number,
            (Kind::Array(_), _) => Shape::Array,
            (Kind::Map(_) | Kind::Record(_) | Kind::Union(_), _) => Shape::Object,
        }
    }
}

impl Model {
    /// Describes a type for a message.
    pub fn describe(&self, id: TypeId) -> String {
        match &self[id].kind {
            Kind::Union(union) => {
                format!("[{}]", super::list(union.branches.iter().map(|&id| self[id].name())))
            }
            Kind::Record(_) | Kind::Enum(_) | Kind::Fixed(_) => {
                format!("{} '{}'", self[id].keyword(), self[id].name())
            }
            _ => self[id].keyword().to_owned(),
        }
    }
}
