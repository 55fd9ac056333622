//! Turns the text of a schema and its imports into a [`Model`].
//!
//! The parser accepts what Java accepts for schemas that are already registered: comments, names that are used before
//! their definition, equal definitions of one name, any namespace, and any default.

use std::collections::{BTreeMap, BTreeSet};

use super::logical::Logical;
use super::model::{
    Enum, Field, Fixed, Kind, MAX_SCHEMA_DEPTH, Model, Name, Named, Primitive, Properties, Record, Type,
    TypeId, Union,
};
use super::{Budget, excerpt, number};
use crate::Import;
use crate::json::{Json, Options};

/// The limit of one name with its namespace.
const MAX_NAME_BYTES: usize = 1024;
/// The limit of all full names together. A short name can inherit a long namespace, so the text does not bound this.
const MAX_ALL_NAMES_BYTES: usize = 16 << 20;

const TYPE_ATTRIBUTES: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size"];
const FIELD_ATTRIBUTES: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

pub(super) fn parse(text: &str, imports: &[Import]) -> Result<Model, String> {
    let mut parser = Parser {
        model: Model::default(),
        undefined: BTreeMap::new(),
        repeated: Vec::new(),
        name_bytes: Budget(MAX_ALL_NAMES_BYTES),
    };
    // Primitive types without attributes are shared; their ids are their positions in `Primitive::ALL`.
    parser.model.types.extend(Primitive::ALL.map(|primitive| Type::plain(Kind::Primitive(primitive))));
    for import in imports {
        let root = parser
            .document(&import.text)
            .map_err(|cause| format!("in the reference '{}': {cause}", excerpt(&import.name)))?;
        parser.model.imported.insert(root);
    }
    parser.model.first_own = parser.model.types.len();
    parser.model.root = parser.document(text)?;
    Ok(parser.model)
}

/// Checks that the schema's own names consist of the characters that the specification allows.
pub(super) fn check_portable_names(model: &Model) -> Result<(), String> {
    let check = |name: &str| {
        if name.is_ascii() && name.split('.').all(is_name) {
            return Ok(());
        }
        Err(format!(
            "the name '{name}' is not portable; use only A-Z, a-z, 0-9 and '_', and no digit at the start"
        ))
    };
    for own in &model.types[model.first_own..] {
        own.named().map_or(Ok(()), |named| check(named.name.full()))?;
        match &own.kind {
            Kind::Record(record) => record.fields.iter().try_for_each(|field| check(&field.name))?,
            Kind::Enum(enumeration) => enumeration.symbols.iter().try_for_each(|symbol| check(symbol))?,
            _ => {}
        }
    }
    Ok(())
}

struct Parser {
    model: Model,
    /// Names that were used but not yet defined, with the positions reserved for them.
    undefined: BTreeMap<String, TypeId>,
    /// Further definitions of a name, with the position of the first.
    repeated: Vec<(TypeId, Type)>,
    name_bytes: Budget,
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<TypeId, String> {
        let options = Options { max_depth: MAX_SCHEMA_DEPTH, comments: true, ..Options::default() };
        let json = Json::parse_with(text, options).map_err(|error| error.to_string())?;
        let first = self.model.types.len();
        let root = self.any_type(&json, "")?;
        if let Some(name) = self.undefined.keys().next() {
            return Err(format!("the type '{name}' is unknown; define it, or add a reference to its schema"));
        }
        for id in first..self.model.types.len() {
            self.index_union(id)?;
        }
        for (id, again) in std::mem::take(&mut self.repeated) {
            if !self.same_definition(&self.model[id], &again) {
                return Err(format!("the type '{}' has two different definitions", again.name()));
            }
        }
        Ok(root)
    }

    fn any_type(&mut self, json: &Json, namespace: &str) -> Result<TypeId, String> {
        let keyword = match json {
            Json::String(name) => return self.reference(name, namespace),
            Json::Array(branches) => {
                let mut union = Box::<Union>::default();
                for branch in branches {
                    union.branches.push(self.any_type(branch, namespace)?);
                }
                return Ok(self.add(Type::plain(Kind::Union(union))));
            }
            Json::Object(_) => required_text(json, "type", "a type")?,
            _ => return Err(format!("expected a type's name, an object or a union, found {}", shown(json))),
        };
        let kind = match keyword {
            "record" | "error" | "enum" | "fixed" => return self.definition(json, keyword, namespace),
            "array" => Kind::Array(self.any_type(required(json, "items", "an array")?, namespace)?),
            "map" => Kind::Map(self.any_type(required(json, "values", "a map")?, namespace)?),
            name => match Primitive::from_name(name) {
                Some(primitive) => Kind::Primitive(primitive),
                None => return self.reference(name, namespace),
            },
        };
        Ok(self.add(with_properties(kind, json)))
    }

    fn reference(&mut self, name: &str, namespace: &str) -> Result<TypeId, String> {
        if let Some(primitive) = Primitive::from_name(name) {
            return Ok(primitive as TypeId);
        }
        let qualified = self.name(name, namespace)?;
        let known = self.model.names.get(qualified.full()).or_else(|| self.model.names.get(name));
        if let Some(&id) = known.or_else(|| self.undefined.get(qualified.full())) {
            return Ok(id);
        }
        let id = self.reserve();
        self.undefined.insert(qualified.full().to_owned(), id);
        Ok(id)
    }

    fn definition(&mut self, json: &Json, keyword: &str, namespace: &str) -> Result<TypeId, String> {
        let named = self.named(json, keyword, namespace)?;
        let full = named.name.full().to_owned();
        let earlier = self.model.names.get(&full).copied();
        let id = earlier.or_else(|| self.undefined.remove(&full)).unwrap_or_else(|| self.reserve());
        self.model.names.insert(full, id);
        let kind = match keyword {
            "enum" => enumeration(json, named)?,
            "fixed" => fixed(json, named)?,
            _ => self.record(json, named, keyword == "error")?,
        };
        let definition = with_properties(kind, json);
        match earlier {
            Some(_) => self.repeated.push((id, definition)),
            None => self.model.types[id] = definition,
        }
        Ok(id)
    }

    fn named(&mut self, json: &Json, keyword: &str, namespace: &str) -> Result<Named, String> {
        let namespace = optional_text(json, "namespace").unwrap_or(namespace);
        let name = self.name(required_text(json, "name", &format!("a type '{keyword}'"))?, namespace)?;
        check_name(name.simple())?;
        if Primitive::from_name(name.full()).is_some() {
            return Err(format!("'{}' is a primitive type and cannot be defined", name.full()));
        }
        let mut aliases = Vec::new();
        for alias in alias_texts(json)? {
            aliases.push(self.name(alias, name.namespace())?);
        }
        Ok(Named { name, doc: optional_text(json, "doc").map(str::to_owned), aliases: distinct(aliases) })
    }

    fn record(&mut self, json: &Json, named: Named, is_error: bool) -> Result<Kind, String> {
        let Some(Json::Array(list)) = json.get("fields") else {
            return Err(format!("the record '{}' needs an array 'fields'", named.name.full()));
        };
        let mut fields = Vec::new();
        let mut by_name = BTreeMap::new();
        for json in list {
            let field = self.field(json, &named.name)?;
            if by_name.insert(field.name.clone(), fields.len()).is_some() {
                return Err(format!("the record '{}' has two fields '{}'", named.name.full(), field.name));
            }
            fields.push(field);
        }
        Ok(Kind::Record(Box::new(Record { named, is_error, fields, by_name })))
    }

    fn field(&mut self, json: &Json, record: &Name) -> Result<Field, String> {
        let Some(name) = optional_text(json, "name") else {
            return Err(format!("a field of the record '{}' has no 'name': {}", record.full(), shown(json)));
        };
        let in_field = |cause: String| format!("field '{}': {cause}", excerpt(name));
        check_name(name).map_err(in_field)?;
        let type_json = required(json, "type", "a field").map_err(in_field)?;
        let type_id = self.any_type(type_json, record.namespace()).map_err(in_field)?;
        let mut default = json.get("default").cloned();
        if let (Kind::Primitive(Primitive::Float | Primitive::Double), Some(Json::String(text))) =
            (&self.model[type_id].kind, &default)
            && let Some(value) = text.trim().parse().ok().filter(|value: &f64| value.is_finite())
        {
            default = Some(Json::Number(number::java_text(value)));
        }
        Ok(Field {
            name: name.to_owned(),
            type_id,
            doc: optional_text(json, "doc").map(str::to_owned),
            default,
            order: order(json).map_err(in_field)?,
            aliases: distinct(alias_texts(json).map_err(in_field)?.into_iter().map(str::to_owned).collect()),
            properties: properties(json, |name| FIELD_ATTRIBUTES.contains(&name)),
        })
    }

    fn name(&mut self, name: &str, namespace: &str) -> Result<Name, String> {
        let name = Name::new(name, namespace);
        check_length(name.full())?;
        if !self.name_bytes.spend(name.full().len()) {
            return Err(format!("the full names take more than {MAX_ALL_NAMES_BYTES} bytes together"));
        }
        Ok(name)
    }

    fn add(&mut self, new: Type) -> TypeId {
        self.model.types.push(new);
        self.model.types.len() - 1
    }

    /// Adds a placeholder for a named type whose definition is not complete yet.
    fn reserve(&mut self) -> TypeId {
        self.add(Type::plain(Kind::Primitive(Primitive::Null)))
    }

    /// Checks a union's branches and fills its tables. All names must be defined by now.
    fn index_union(&mut self, id: TypeId) -> Result<(), String> {
        let Kind::Union(union) = &self.model[id].kind else { return Ok(()) };
        let mut indexed = Union { branches: union.branches.clone(), ..Union::default() };
        for (position, &branch) in union.branches.iter().enumerate() {
            let branch = &self.model[branch];
            if matches!(branch.kind, Kind::Union(_)) {
                return Err(format!("the union {} directly contains a union", self.model.describe(id)));
            }
            if indexed.by_name.insert(branch.name().to_owned(), position).is_some() {
                return Err(format!(
                    "the union {} contains '{}' twice",
                    self.model.describe(id),
                    branch.name()
                ));
            }
            indexed.by_shape.entry(branch.shape()).or_default().push(position);
        }
        self.model.types[id].kind = Kind::Union(Box::new(indexed));
        Ok(())
    }

    /// Compares two definitions apart from docs and aliases. Named types within them are compared by name.
    fn same_definition(&self, a: &Type, b: &Type) -> bool {
        let same_type = |a: TypeId, b: TypeId| {
            let anonymous = self.model[a].named().is_none() && self.model[b].named().is_none();
            a == b || anonymous && self.same_definition(&self.model[a], &self.model[b])
        };
        let same_field = |(a, b): (&Field, &Field)| {
            let default = |field: &Field| field.default.as_ref().map(|value| number::as_java(value).sorted());
            (&a.name, a.order, default(a)) == (&b.name, b.order, default(b))
                && same_properties(&a.properties, &b.properties)
                && same_type(a.type_id, b.type_id)
        };
        same_properties(&a.properties, &b.properties)
            && match (&a.kind, &b.kind) {
                (Kind::Primitive(a), Kind::Primitive(b)) => a == b,
                (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => same_type(*a, *b),
                (Kind::Union(a), Kind::Union(b)) => {
                    a.branches.len() == b.branches.len()
                        && a.branches.iter().zip(&b.branches).all(|(a, b)| same_type(*a, *b))
                }
                (Kind::Record(a), Kind::Record(b)) => {
                    a.fields.len() == b.fields.len() && a.fields.iter().zip(&b.fields).all(same_field)
                }
                (Kind::Enum(a), Kind::Enum(b)) => a.symbols == b.symbols,
                (Kind::Fixed(a), Kind::Fixed(b)) => a.size == b.size,
                _ => false,
            }
    }
}

fn enumeration(json: &Json, named: Named) -> Result<Kind, String> {
    let in_enum = |cause: String| format!("enum '{}': {cause}", named.name.full());
    let Some(Json::Array(list)) = json.get("symbols") else {
        return Err(in_enum("expected an array 'symbols'".into()));
    };
    let mut symbols = Vec::new();
    let mut by_symbol = BTreeMap::new();
    for symbol in list {
        let symbol = symbol
            .as_str()
            .ok_or_else(|| in_enum(format!("the symbol {} is not a string", shown(symbol))))?;
        check_name(symbol).map_err(in_enum)?;
        if by_symbol.insert(symbol.to_owned(), symbols.len()).is_some() {
            return Err(in_enum(format!("the symbol '{symbol}' appears twice")));
        }
        symbols.push(symbol.to_owned());
    }
    let default = optional_text(json, "default");
    if let Some(default) = default.filter(|default| !by_symbol.contains_key(*default)) {
        return Err(in_enum(format!("the default '{}' is not one of the symbols", excerpt(default))));
    }
    Ok(Kind::Enum(Box::new(Enum { named, symbols, by_symbol, default: default.map(str::to_owned) })))
}

fn fixed(json: &Json, named: Named) -> Result<Kind, String> {
    let size = json.get("size").and_then(Json::as_number).and_then(|size| size.parse::<i32>().ok());
    match size.and_then(|size| usize::try_from(size).ok()) {
        Some(size) => Ok(Kind::Fixed(Box::new(Fixed { named, size }))),
        None => Err(format!("the fixed type '{}' needs a 'size' from 0 to {}", named.name.full(), i32::MAX)),
    }
}

fn order(field: &Json) -> Result<Option<&'static str>, String> {
    let Some(order) = field.get("order") else { return Ok(None) };
    match order.as_str().map(str::to_ascii_lowercase).as_deref() {
        Some("ascending") => Ok(None),
        Some("descending") => Ok(Some("descending")),
        Some("ignore") => Ok(Some("ignore")),
        _ => Err(format!("the order {} is not ascending, descending or ignore", shown(order))),
    }
}

fn alias_texts(json: &Json) -> Result<Vec<&str>, String> {
    let Some(aliases) = json.get("aliases") else { return Ok(Vec::new()) };
    let texts: Option<Vec<_>> =
        aliases.as_array().and_then(|aliases| aliases.iter().map(Json::as_str).collect());
    let texts =
        texts.ok_or_else(|| format!("'aliases' must be an array of strings, found {}", shown(aliases)))?;
    texts.iter().try_for_each(|alias| check_length(alias))?;
    Ok(texts)
}

fn with_properties(kind: Kind, json: &Json) -> Type {
    let is_enum = matches!(kind, Kind::Enum(_));
    let properties = properties(json, |name| TYPE_ATTRIBUTES.contains(&name) || is_enum && name == "default");
    Type { logical: Logical::of(&kind, json), kind, properties }
}

fn properties(json: &Json, is_reserved: impl Fn(&str) -> bool) -> Properties {
    json.as_object().unwrap_or_default().iter().filter(|(name, _)| !is_reserved(name)).cloned().collect()
}

fn same_properties(a: &Properties, b: &Properties) -> bool {
    let comparable = |properties: &Properties| number::as_java(&Json::Object(properties.clone())).sorted();
    comparable(a) == comparable(b)
}

fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|character| character.is_alphanumeric() || character == '_')
}

fn check_name(name: &str) -> Result<(), String> {
    check_length(name)?;
    if is_name(name) {
        return Ok(());
    }
    Err(format!("invalid name '{}'; use letters, digits and '_', and no digit at the start", excerpt(name)))
}

fn check_length(name: &str) -> Result<(), String> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("the name '{}' is longer than {MAX_NAME_BYTES} bytes", excerpt(name)));
    }
    Ok(())
}

fn distinct<T: Ord + Clone>(mut items: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(item.clone()));
    items
}

fn required<'a>(json: &'a Json, attribute: &str, owner: &str) -> Result<&'a Json, String> {
    json.get(attribute).ok_or_else(|| format!("{owner} needs the attribute '{attribute}': {}", shown(json)))
}

fn required_text<'a>(json: &'a Json, attribute: &str, owner: &str) -> Result<&'a str, String> {
    optional_text(json, attribute)
        .ok_or_else(|| format!("{owner} needs a string '{attribute}': {}", shown(json)))
}

fn optional_text<'a>(json: &'a Json, attribute: &str) -> Option<&'a str> {
    json.get(attribute).and_then(Json::as_str)
}

fn shown(json: &Json) -> String {
    excerpt(&json.compact())
}
