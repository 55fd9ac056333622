//! Prints a schema as Java's `Schema.toString` does.

use std::collections::BTreeSet;

use super::logical::Logical;
use super::model::{Field, Kind, MAX_SCHEMA_DEPTH, Model, Name, Named, Properties, Type, TypeId};
use super::{defaults, number};
use crate::json::{Json, java_order};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// Referenced schemas appear by name.
    Canonical,
    /// As `Canonical`, with properties, aliases and the members of defaults in order.
    Normalized,
    /// Referenced schemas are written out.
    Resolved,
}

/// Returns the schema's text. It fails if the parser would refuse that text or read another schema from it.
pub(super) fn print(model: &Model, style: Style) -> Result<String, String> {
    let defined = if style == Style::Resolved { BTreeSet::new() } else { model.imported.clone() };
    let json =
        Printer { model, normalize: style == Style::Normalized, defined }.any_type(model.root, "", 0)?;
    if depth(&json) > MAX_SCHEMA_DEPTH { Err(too_deep()) } else { Ok(json.compact()) }
}

type Members = Vec<(String, Json)>;

struct Printer<'a> {
    model: &'a Model,
    normalize: bool,
    /// The named types that no longer need a definition.
    defined: BTreeSet<TypeId>,
}

impl Printer<'_> {
    fn any_type(&mut self, id: TypeId, namespace: &str, depth: usize) -> Result<Json, String> {
        if depth > MAX_SCHEMA_DEPTH {
            return Err(too_deep());
        }
        let model = self.model;
        let this = &model[id];
        let mut members = vec![member("type", string(this.keyword()))];
        if let Some(named) = this.named() {
            if !self.defined.insert(id) {
                return self.reference(&named.name, namespace);
            }
            self.add_name(named, namespace, &mut members);
        }
        match &this.kind {
            Kind::Primitive(primitive) if this.properties.is_empty() => return Ok(string(primitive.name())),
            Kind::Primitive(_) => {}
            Kind::Array(items) => members.push(member("items", self.any_type(*items, namespace, depth + 1)?)),
            Kind::Map(values) => {
                members.push(member("values", self.any_type(*values, namespace, depth + 1)?))
            }
            Kind::Union(union) => {
                let mut branches = Vec::new();
                for &branch in &union.branches {
                    branches.push(self.any_type(branch, namespace, depth + 1)?);
                }
                return Ok(Json::Array(branches));
            }
            Kind::Record(record) => {
                if record.is_error && !self.normalize {
                    members[0].1 = string("error");
                }
                let mut fields = Vec::new();
                for field in &record.fields {
                    let field_type =
                        self.any_type(field.type_id, record.named.name.namespace(), depth + 3)?;
                    fields.push(self.field(field, field_type));
                }
                members.push(member("fields", Json::Array(fields)));
            }
            Kind::Enum(enumeration) => {
                members.push(member("symbols", strings(&enumeration.symbols)));
                members
                    .extend(enumeration.default.as_deref().map(|default| member("default", string(default))));
            }
            Kind::Fixed(fixed) => members.push(member("size", Json::Number(fixed.size.to_string()))),
        }
        self.add_properties_and_aliases(this, &mut members);
        Ok(Json::Object(members))
    }

    fn reference(&self, name: &Name, namespace: &str) -> Result<Json, String> {
        let local = Name::new(name.full(), namespace);
        if local != *name && self.model.names.contains_key(local.full()) {
            return Err(format!(
                "within the namespace '{namespace}', '{}' could also mean '{}'; rename one of the two types",
                name.full(),
                local.full()
            ));
        }
        Ok(string(shortest(name, namespace)))
    }

    fn add_name(&self, named: &Named, namespace: &str, members: &mut Members) {
        members.push(member("name", string(named.name.simple())));
        if named.name.namespace() != namespace {
            members.push(member("namespace", string(named.name.namespace())));
        }
        if let Some(doc) = named.doc.as_deref().filter(|doc| !(self.normalize && doc.is_empty())) {
            members.push(member("doc", string(doc)));
        }
    }

    fn add_properties_and_aliases(&self, this: &Type, members: &mut Members) {
        let mut properties = self.properties(&this.properties);
        if self.normalize {
            let leading: &[&str] = match this.logical {
                None | Some(Logical::Decimal { is_standard: false, .. }) => &[],
                Some(Logical::Decimal { scale: 0, .. }) => &["logicalType", "precision"],
                Some(Logical::Decimal { .. }) => &["logicalType", "precision", "scale"],
                Some(_) => &["logicalType"],
            };
            properties.sort_by_key(|(name, _)| !leading.contains(&name.as_str()));
        }
        members.extend(properties);

        let Some(named) = this.named().filter(|named| !named.aliases.is_empty()) else { return };
        let namespace = named.name.namespace();
        // Java drops the dot of an alias without a namespace, which would move the alias into the type's namespace.
        let spelled = |alias: &Name, text: &str| {
            if alias.namespace().is_empty() && !namespace.is_empty() {
                format!(".{text}")
            } else {
                text.to_owned()
            }
        };
        let mut aliases: Vec<_> =
            named.aliases.iter().map(|alias| (spelled(alias, alias.full()), alias)).collect();
        if self.normalize {
            aliases.sort_by(|a, b| java_order(&a.0, &b.0));
        }
        let aliases =
            aliases.iter().map(|(_, alias)| Json::String(spelled(alias, shortest(alias, namespace))));
        members.push(member("aliases", Json::Array(aliases.collect())));
    }

    fn field(&self, field: &Field, field_type: Json) -> Json {
        let mut members = vec![member("name", string(&field.name)), member("type", field_type)];
        members.extend(field.doc.as_deref().map(|doc| member("doc", string(doc))));
        if let Some(default) = &field.default {
            let mut default = number::as_java(default);
            if self.normalize {
                default = defaults::normalized(self.model, field.type_id, &default).sorted();
            }
            members.push(member("default", default));
        }
        members.extend(field.order.map(|order| member("order", string(order))));
        if !field.aliases.is_empty() {
            let mut aliases = field.aliases.clone();
            if self.normalize {
                aliases.sort_by(|a, b| java_order(a, b));
            }
            members.push(member("aliases", strings(&aliases)));
        }
        members.extend(self.properties(&field.properties));
        Json::Object(members)
    }

    fn properties(&self, properties: &Properties) -> Members {
        let mut members: Members =
            properties.iter().map(|(name, value)| member(name, number::as_java(value))).collect();
        if self.normalize {
            members.iter_mut().for_each(|(_, value)| *value = value.sorted());
            members.sort_by(|a, b| java_order(&a.0, &b.0));
        }
        members
    }
}

/// Returns the name without its namespace if that is `namespace` and the rest is not a keyword.
fn shortest<'a>(name: &'a Name, namespace: &str) -> &'a str {
    const KEYWORDS: [&str; 14] = [
        "record", "enum", "array", "map", "union", "fixed", "string", "bytes", "int", "long", "float",
        "double", "boolean", "null",
    ];
    if name.namespace() == namespace && !KEYWORDS.contains(&name.simple()) {
        name.simple()
    } else {
        name.full()
    }
}

fn depth(json: &Json) -> usize {
    match json {
        Json::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Json::Object(members) => 1 + members.iter().map(|(_, value)| depth(value)).max().unwrap_or(0),
        _ => 0,
    }
}

fn too_deep() -> String {
    format!(
        "with each type written out where it is first used, it is nested deeper than {MAX_SCHEMA_DEPTH} levels"
    )
}

fn member(name: &str, value: Json) -> (String, Json) {
    (name.to_owned(), value)
}

fn string(text: &str) -> Json {
    Json::String(text.to_owned())
}

fn strings(texts: &[String]) -> Json {
    Json::Array(texts.iter().map(|text| string(text)).collect())
}
