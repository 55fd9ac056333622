//! The defaults of fields. A schema spells them in Avro's own way: bytes as the characters U+0000 to U+00FF, logical
//! types as their underlying values, unions without the name of the branch.

use std::collections::BTreeMap;

use super::model::{Kind, MAX_SCHEMA_DEPTH, Model, Primitive, TypeId};
use super::{Budget, excerpt, number};
use crate::json::Json;

/// The limit of steps for checking all defaults of a schema. Defaults can include each other.
const MAX_STEPS: usize = 2_000_000;

/// Checks the defaults in the schema's own text.
pub(super) fn check(model: &Model) -> Result<(), String> {
    let mut budget = Budget(MAX_STEPS);
    for own in &model.types[model.first_own..] {
        let Kind::Record(record) = &own.kind else { continue };
        for field in &record.fields {
            let Some(default) = &field.default else { continue };
            if fits(model, field.type_id, default, 0, &mut budget) {
                continue;
            }
            let cause = if budget.is_spent() {
                "includes itself or too many other defaults".to_owned()
            } else {
                format!("is not a value of {}", model.describe(field.type_id))
            };
            return Err(format!(
                "the default {} of the field '{}' in the record '{}' {cause}",
                excerpt(&default.compact()),
                field.name,
                own.name()
            ));
        }
    }
    Ok(())
}

/// Returns whether Java accepts `value` as a default of the type; false once the budget is spent.
pub(super) fn fits(model: &Model, id: TypeId, value: &Json, depth: usize, budget: &mut Budget) -> bool {
    let steps = match value {
        _ if depth > MAX_SCHEMA_DEPTH => usize::MAX,
        Json::Object(members) => 1 + members.len(),
        Json::Number(number) => 1 + number.len() / 16,
        _ => 1,
    };
    if !budget.spend(steps) {
        return false;
    }
    let mut inner = |id: TypeId, value: &Json| fits(model, id, value, depth + 1, budget);
    match (&model[id].kind, value) {
        (Kind::Primitive(Primitive::Null), Json::Null)
        | (Kind::Primitive(Primitive::Boolean), Json::Bool(_))
        | (Kind::Primitive(Primitive::Float | Primitive::Double), Json::Number(_))
        | (
            Kind::Primitive(Primitive::Bytes | Primitive::String) | Kind::Enum(_) | Kind::Fixed(_),
            Json::String(_),
        ) => true,
        (Kind::Primitive(Primitive::Int), Json::Number(number)) => number.parse::<i32>().is_ok(),
        (Kind::Primitive(Primitive::Long), Json::Number(number)) => number.parse::<i64>().is_ok(),
        (Kind::Primitive(Primitive::Float | Primitive::Double), Json::String(text)) => {
            number::non_finite(text).is_some()
        }
        (Kind::Array(items), Json::Array(values)) => values.iter().all(|value| inner(*items, value)),
        (Kind::Map(values), Json::Object(members)) => members.iter().all(|(_, value)| inner(*values, value)),
        (Kind::Union(union), _) => {
            // A spent budget must also end the loop over the branches.
            let mut branches = union.branches.iter();
            branches.any(|&branch| fits(model, branch, value, depth + 1, budget) || budget.is_spent())
                && !budget.is_spent()
        }
        (Kind::Record(record), Json::Object(members)) => {
            let given: BTreeMap<_, _> = members.iter().map(|(name, value)| (name.as_str(), value)).collect();
            record.fields.iter().all(|field| {
                let value = given.get(field.name.as_str()).copied().or(field.default.as_ref());
                value.is_some_and(|value| inner(field.type_id, value))
            })
        }
        _ => false,
    }
}

/// Returns a default in which the numbers of `float` and `double` have one spelling: 1 becomes 1.0. As in Java, only
/// the first branch of a union counts.
pub(super) fn normalized(model: &Model, id: TypeId, value: &Json) -> Json {
    let respelled = match (&model[id].kind, value) {
        (Kind::Primitive(Primitive::Float), Json::Number(text)) => {
            let float = text.parse().ok().filter(|float: &f32| float.is_finite());
            float.map(|float| Json::Number(number::java_text(float)))
        }
        (Kind::Primitive(Primitive::Double), Json::Number(text)) => {
            let double = text.parse().ok().filter(|double: &f64| double.is_finite());
            double.map(|double| Json::Number(number::java_text(double)))
        }
        (Kind::Union(union), _) => union.branches.first().map(|&first| normalized(model, first, value)),
        (Kind::Array(items), Json::Array(values)) => {
            Some(Json::Array(values.iter().map(|value| normalized(model, *items, value)).collect()))
        }
        (Kind::Map(values), Json::Object(members)) => Some(Json::Object(
            members.iter().map(|(name, value)| (name.clone(), normalized(model, *values, value))).collect(),
        )),
        (Kind::Record(record), Json::Object(members)) => {
            let member = |(name, value): &(String, Json)| {
                let field = record.field(name);
                (
                    name.clone(),
                    field.map_or_else(|| value.clone(), |field| normalized(model, field.type_id, value)),
                )
            };
            Some(Json::Object(members.iter().map(member).collect()))
        }
        _ => None,
    };
    respelled.unwrap_or_else(|| value.clone())
}
