//! From Avro's binary encoding to a [`Value`]. It accepts what [`super::decode`] accepts.

use uuid::Uuid;

use super::decode::{self, Input, could_look_tagged, deeper};
use super::logical::Logical;
use super::model::{Kind, Model, Primitive, Record, Shape, Type, TypeId, Union};
use super::{Budget, Failure, number};
use crate::typed::{Branch, Float, Member, NumberKind, Value};

/// A record may have this many values, and [`VALUES_PER_BYTE`] more for each byte of its body. Values such as `null`
/// take no bytes in Avro, so a few bytes can announce any number of them.
const BASE_VALUES: usize = 64 << 10;
const VALUES_PER_BYTE: usize = 32;
const MAX_VALUES: usize = 16 << 20;

pub(super) fn decode<'a>(model: &'a Model, body: &'a [u8]) -> Result<Value<'a>, Failure> {
    let root = &model[model.root];
    if matches!(root.kind, Kind::Primitive(Primitive::Bytes)) {
        // Confluent's serializers write a top-level `bytes` without its length.
        return Ok(bytes(root, body)?);
    }
    let budget =
        Budget(body.len().saturating_mul(VALUES_PER_BYTE).saturating_add(BASE_VALUES).min(MAX_VALUES));
    let mut decoder = Decoder { model, input: Input(body), budget };
    let value = decoder.value(model.root, 0)?;
    decoder.input.end()?;
    Ok(value)
}

struct Decoder<'a> {
    model: &'a Model,
    input: Input<'a>,
    budget: Budget,
}

impl<'a> Decoder<'a> {
    /// Decodes one value nested in `depth` arrays and objects.
    fn value(&mut self, id: TypeId, depth: usize) -> Result<Value<'a>, Failure> {
        self.spend(1)?;
        let this = &self.model.types[id];
        let value = match &this.kind {
            Kind::Union(union) => self.union(union, depth)?,
            Kind::Record(record) => self.record(record, deeper(depth)?)?,
            Kind::Array(items) => self.array(*items, deeper(depth)?)?,
            Kind::Map(values) => self.map(*values, deeper(depth)?)?,
            Kind::Primitive(primitive) => self.primitive(this, *primitive)?,
            Kind::Fixed(fixed) => bytes(this, self.input.take(fixed.size)?)?,
            Kind::Enum(enumeration) => {
                let position = self.input.position("symbol", enumeration.symbols.len())?;
                Value::Text(enumeration.symbols[position].as_str().into())
            }
        };
        // The scale of a decimal can turn one byte into a thousand digits.
        if let Value::Number(text, NumberKind::Decimal) = &value {
            self.spend(text.len() / size_of::<Value>())?;
        }
        Ok(value)
    }

    fn spend(&mut self, values: usize) -> Result<(), String> {
        if self.budget.spend(values) {
            Ok(())
        } else {
            Err("the record has too many values for its size".into())
        }
    }

    fn record(&mut self, record: &'a Record, depth: usize) -> Result<Value<'a>, Failure> {
        let mut members = Vec::with_capacity(record.fields.len());
        for field in &record.fields {
            let value = self.value(field.type_id, depth).map_err(|failure| failure.in_member(&field.name))?;
            members.push(Member::new(field.name.as_str(), value));
        }
        Ok(Value::Record(members))
    }

    fn array(&mut self, id: TypeId, depth: usize) -> Result<Value<'a>, Failure> {
        let mut items = Vec::new();
        while let count @ 1.. = self.input.block_count()? {
            for _ in 0..count {
                let index = items.len() as u64;
                items.push(self.value(id, depth).map_err(|failure| failure.in_item(index))?);
            }
        }
        Ok(Value::List(items))
    }

    fn map(&mut self, id: TypeId, depth: usize) -> Result<Value<'a>, Failure> {
        let mut entries = Vec::new();
        while let count @ 1.. = self.input.block_count()? {
            for _ in 0..count {
                let key = self.input.string()?;
                let value = self.value(id, depth).map_err(|failure| failure.in_member(key))?;
                entries.push(Member::new(key, value));
            }
        }
        Ok(Value::Map(entries))
    }

    fn union(&mut self, union: &'a Union, depth: usize) -> Result<Value<'a>, Failure> {
        let types = &self.model.types;
        let position = self.input.position("branch", union.branches.len())?;
        let id = union.branches[position];
        let shape = types[id].shape();
        if shape == Shape::Null {
            return Ok(Value::Null);
        }
        let stands_alone =
            union.with_shape(shape) == [position] && !could_look_tagged(union, &types[id], self.input);
        let value = self.value(id, if stands_alone { depth } else { deeper(depth)? })?;
        // NaN is a string, and a date out of range is a number.
        let is_tagged = !stands_alone || value.is_text() != (shape == Shape::String);
        let mut others = union.branches.iter().filter(|other| **other != id).map(|other| &types[*other]);
        let other = others.find(|other| other.shape() != Shape::Null).map(Type::name);
        Ok(Value::Branch(Box::new(Branch { member: Member::new(types[id].name(), value), is_tagged, other })))
    }

    fn primitive(&mut self, this: &Type, primitive: Primitive) -> Result<Value<'a>, String> {
        Ok(match primitive {
            Primitive::Null => Value::Null,
            Primitive::Boolean => Value::Bool(self.input.boolean()?),
            Primitive::Int | Primitive::Long => integer(this, self.input.integer(primitive)?),
            Primitive::Float => float(f32::from_le_bytes(self.input.array()?)),
            Primitive::Double => float(f64::from_le_bytes(self.input.array()?)),
            Primitive::Bytes => bytes(this, self.input.bytes()?)?,
            Primitive::String => Value::Text(self.input.string()?.into()),
        })
    }
}

fn integer(this: &Type, number: i64) -> Value<'static> {
    if let Some(Logical::Temporal(temporal)) = this.logical
        && let Some(text) = temporal.format(number)
    {
        return Value::Named { text, number };
    }
    Value::Number(number.to_string(), NumberKind::Plain)
}

fn float(number: impl Float) -> Value<'static> {
    Value::float(number, NumberKind::Plain, number::java_text)
}

fn bytes<'a>(this: &Type, bytes: &'a [u8]) -> Result<Value<'a>, String> {
    if let Some(text) = decode::decimal(this, bytes)? {
        return Ok(Value::Number(text, NumberKind::Decimal));
    }
    Ok(match (this.logical, Uuid::from_slice(bytes)) {
        (Some(Logical::Uuid), Ok(uuid)) => Value::Text(uuid.to_string().into()),
        _ => Value::bytes(bytes),
    })
}
