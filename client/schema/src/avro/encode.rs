//! From plain JSON to Avro's binary encoding. It accepts what [`super::decode`] returns.
//!
//! Missing fields take their defaults. Within a union, an object whose only member has the name of a branch selects
//! that branch; any other value must fit exactly one.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use uuid::Uuid;

use super::logical::{self, Logical, Temporal};
use super::model::{Kind, Model, Primitive, Record, Shape, Type, TypeId, Union};
use super::{Budget, Failure, defaults, excerpt, list, number};
use crate::DataError;
use crate::json::{Json, MAX_DEPTH, Options};
use crate::typed::{Spelling, names_branch};

/// Encoding may take this many steps, and [`STEPS_PER_BYTE`] more for each byte of the JSON. A step is a value, a
/// branch that is tried, or 16 bytes of text. Without a limit, defaults that include defaults grow exponentially.
const BASE_STEPS: usize = 200_000;
const STEPS_PER_BYTE: usize = 8;

pub(super) fn encode(model: &Model, text: &str, spelling: Spelling) -> Result<Vec<u8>, DataError> {
    let source = Source::Record(spelling);
    let json = Json::parse_with(text, Options { unique_members: true, ..Options::default() })
        .map_err(|error| DataError::Invalid(error.to_string()))?;
    let root = &model[model.root];
    if matches!(root.kind, Kind::Primitive(Primitive::Bytes)) {
        // Confluent's serializers write a top-level `bytes` without its length.
        return Ok(bytes(root, &json, source).map_err(Failure::from)?);
    }
    let budget = Budget(text.len().saturating_mul(STEPS_PER_BYTE).saturating_add(BASE_STEPS));
    let mut encoder = Encoder { model, out: Vec::new(), budget };
    encoder.value(model.root, &json, source, 0)?;
    Ok(encoder.out)
}

/// Encodes a field's default within `budget`, which also pays for its bytes.
pub(super) fn default(
    model: &Model,
    id: TypeId,
    json: &Json,
    budget: &mut Budget,
) -> Result<Vec<u8>, Failure> {
    let mut encoder = Encoder { model, out: Vec::new(), budget: Budget(budget.0) };
    encoder.value(id, json, Source::Default, 0)?;
    *budget = encoder.budget;
    budget.spend(encoder.out.len());
    Ok(encoder.out)
}

/// Where a value comes from, which decides how it is spelled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Record(Spelling),
    /// See [`defaults`].
    Default,
}

impl Source {
    fn spelling(self) -> Spelling {
        match self {
            Source::Record(spelling) => spelling,
            Source::Default => Spelling::Plain,
        }
    }
}

struct Encoder<'a> {
    model: &'a Model,
    out: Vec<u8>,
    budget: Budget,
}

impl Encoder<'_> {
    fn value(&mut self, id: TypeId, json: &Json, source: Source, depth: usize) -> Result<(), Failure> {
        self.spend(json)?;
        if depth > MAX_DEPTH {
            return Err(
                format!("with its defaults, the value is nested deeper than {MAX_DEPTH} levels").into()
            );
        }
        let model = self.model;
        match (&model[id].kind, json) {
            (Kind::Union(union), _) => {
                let (position, json) = self.branch(id, union, json, source)?;
                write_length(position, &mut self.out);
                self.value(union.branches[position], json, source, depth)
            }
            (Kind::Record(record), Json::Object(members)) => self.record(record, members, source, depth + 1),
            (Kind::Array(items), Json::Array(values)) => {
                self.start_block(values.len());
                for (index, value) in (0..).zip(values) {
                    self.value(*items, value, source, depth + 1).map_err(|failure| failure.in_item(index))?;
                }
                self.out.push(0);
                Ok(())
            }
            (Kind::Map(values), Json::Object(members)) => {
                self.start_block(members.len());
                for (key, value) in members {
                    write_bytes(key.as_bytes(), &mut self.out);
                    self.value(*values, value, source, depth + 1)
                        .map_err(|failure| failure.in_member(key))?;
                }
                self.out.push(0);
                Ok(())
            }
            _ => Ok(scalar(&model[id], json, source, &mut self.out)?),
        }
    }

    fn record(
        &mut self,
        record: &Record,
        members: &[(String, Json)],
        source: Source,
        depth: usize,
    ) -> Result<(), Failure> {
        let mut given = vec![None; record.fields.len()];
        for (name, value) in members {
            match record.by_name.get(name) {
                Some(&position) => given[position] = Some(value),
                None if source == Source::Default => {}
                None => return Err(unknown_field(record, name).into()),
            }
        }
        for (field, value) in record.fields.iter().zip(given) {
            match (value, &field.default) {
                (Some(value), _) => self.value(field.type_id, value, source, depth),
                (None, Some(default)) => self.value(field.type_id, default, Source::Default, depth),
                (None, None) => Err("the field is missing and has no default".to_owned().into()),
            }
            .map_err(|failure| failure.in_member(&field.name))?;
        }
        Ok(())
    }

    /// Returns the position of the branch for `json`, and the value without its tag.
    fn branch<'j>(
        &mut self,
        id: TypeId,
        union: &Union,
        json: &'j Json,
        source: Source,
    ) -> Result<(usize, &'j Json), String> {
        let model = self.model;
        if source == Source::Default {
            let first = union
                .branches
                .iter()
                .position(|&branch| defaults::fits(model, branch, json, 0, &mut self.budget));
            self.spend(json)?;
            return first
                .map(|position| (position, json))
                .ok_or_else(|| expected(&model.describe(id), json, source));
        }
        if let Some([(name, value)]) = json.as_object()
            && let Some(position) = union.tagged(name)
        {
            return Ok((position, value));
        }
        if source.spelling().is_typed()
            && let Some(found) = self.branch_of_variant(union, json, source)
        {
            return Ok(found);
        }
        let branch = |position: usize| &model[union.branches[position]];
        let shape = Shape::of(json);
        let candidates = match union.with_shape(shape) {
            [position] => return Ok((*position, json)),
            // A second spelling, such as a date as a number or a decimal as a string.
            [] => (0..union.branches.len())
                .filter(|&position| branch(position).shape() != Shape::Null)
                .collect(),
            several => several.to_vec(),
        };
        if let [only] = candidates[..] {
            return Ok((only, json));
        }
        let mut fitting = Vec::new();
        for position in candidates {
            self.spend(json)?;
            if self.could_hold(branch(position), json, source) {
                fitting.push(position);
            }
        }
        // A number means the same in these types, so the narrowest one that holds it will do.
        let numeric =
            [Primitive::Int, Primitive::Long, Primitive::Double].into_iter().find_map(|primitive| {
                let position = union.tagged(primitive.name())?;
                (shape == Shape::Number && branch(position).logical.is_none() && fitting.contains(&position))
                    .then_some(position)
            });
        match (&fitting[..], numeric) {
            (&[position], _) | (_, Some(position)) => Ok((position, json)),
            ([], _) => Err(expected(&format!("one of {}", model.describe(id)), json, source)),
            ([first, ..], _) => Err(format!(
                "the value fits several types of the union ({}); name one, as in {{\"{}\": ...}}",
                list(fitting.iter().map(|&position| branch(position).name())),
                branch(*first).name()
            )),
        }
    }

    /// Returns the branch that the variant of a Rust enum names in its own way, and the variant's content.
    fn branch_of_variant<'j>(
        &mut self,
        union: &Union,
        json: &'j Json,
        source: Source,
    ) -> Option<(usize, &'j Json)> {
        let model = self.model;
        let [(variant, content)] = json.as_object()? else { return None };
        self.budget.spend(union.branches.len());
        let branches = || union.branches.iter().map(|&id| &model[id]);
        let mut named = branches().enumerate().filter(|(_, branch)| names_branch(variant, branch.name()));
        let (position, _) = named.next().filter(|(_, branch)| branch.shape() != Shape::Null)?;
        // A record may have a field of that name.
        let is_record = branches().any(|branch| {
            matches!(branch.kind, Kind::Record(_) | Kind::Map(_)) && self.could_hold(branch, json, source)
        });
        (named.next().is_none() && !is_record).then_some((position, content))
    }

    /// Returns whether a branch can hold `json`. For records only the names of the fields count, so that nested unions
    /// need no backtracking.
    fn could_hold(&mut self, branch: &Type, json: &Json, source: Source) -> bool {
        match (&branch.kind, json) {
            (Kind::Map(_), Json::Object(_)) => true,
            (Kind::Record(record), Json::Object(members)) => {
                let given: Option<Vec<_>> = members.iter().map(|(name, _)| record.field(name)).collect();
                given.is_some_and(|given| {
                    self.budget.spend(record.fields.len());
                    let required = record.fields.iter().filter(|field| field.default.is_none()).count();
                    given.iter().filter(|field| field.default.is_none()).count() == required
                })
            }
            (_, Json::Object(_)) => false,
            _ => scalar(branch, json, source, &mut Vec::new()).is_ok(),
        }
    }

    fn start_block(&mut self, count: usize) {
        if count > 0 {
            write_length(count, &mut self.out);
        }
    }

    /// Accounts for looking at `json` itself, without the values inside it.
    fn spend(&mut self, json: &Json) -> Result<(), String> {
        let steps = match json {
            Json::Number(text) | Json::String(text) => text.len() / 16,
            Json::Object(members) => members.iter().map(|(name, _)| 1 + name.len() / 16).sum(),
            _ => 0,
        };
        if self.budget.spend(1 + steps) {
            return Ok(());
        }
        Err("filling in defaults and choosing types of unions takes too many steps; spell out the fields and types".into())
    }
}

/// Encodes a value of a type that contains no other types, or reports that `json` has the wrong shape.
fn scalar(this: &Type, json: &Json, source: Source, out: &mut Vec<u8>) -> Result<(), String> {
    let wrong = |what: &str| expected(what, json, source);
    match (&this.kind, json) {
        (Kind::Primitive(Primitive::Null), Json::Null) => {}
        (Kind::Primitive(Primitive::Null), _) => return Err(wrong("null")),
        (Kind::Primitive(Primitive::Boolean), _) => {
            out.push(json.as_bool().ok_or_else(|| wrong("true or false"))?.into())
        }
        (Kind::Primitive(primitive @ (Primitive::Int | Primitive::Long)), _) => {
            let temporal =
                if let Some(Logical::Temporal(temporal)) = this.logical { Some(temporal) } else { None };
            let value = match (json, temporal) {
                (Json::String(text), Some(temporal)) => time(temporal, text, source)?,
                _ => json.as_number().and_then(number::integer),
            };
            let is_int = *primitive == Primitive::Int;
            let value =
                value.filter(|&value| !is_int || i32::try_from(value).is_ok()).ok_or_else(
                    || match temporal {
                        Some(temporal) => wrong(&temporal.expectation()),
                        None => wrong(if is_int { "an integer of 32 bits" } else { "an integer of 64 bits" }),
                    },
                )?;
            write_long(value, out);
        }
        (Kind::Primitive(Primitive::Float), _) => {
            let value = float(json, |text| text.parse::<f32>().ok().map(f64::from));
            let value = value.ok_or_else(|| wrong("a number in the range of float"))? as f32;
            if source.spelling().refuses_rounding(json, value) {
                return Err(wrong("an integer of at most 24 bits, which a float cannot alter"));
            }
            out.extend(value.to_le_bytes());
        }
        (Kind::Primitive(Primitive::Double), _) => {
            let value = float(json, |text| text.parse().ok());
            let value = value.ok_or_else(|| wrong("a number in the range of double"))?;
            if source.spelling().refuses_rounding(json, value) {
                return Err(wrong("an integer of at most 53 bits, which a double cannot alter"));
            }
            out.extend(value.to_le_bytes());
        }
        (Kind::Primitive(Primitive::String), _) => {
            if this.logical == Some(Logical::Uuid) && source != Source::Default {
                uuid(json)?;
            }
            write_bytes(json.as_str().ok_or_else(|| wrong("a string"))?.as_bytes(), out);
        }
        (Kind::Primitive(Primitive::Bytes), _) => write_bytes(&bytes(this, json, source)?, out),
        (Kind::Fixed(fixed), _) => match bytes(this, json, source)? {
            bytes if bytes.len() == fixed.size => out.extend(bytes),
            bytes => {
                return Err(format!(
                    "expected {} bytes for '{}', found {}",
                    fixed.size,
                    this.name(),
                    bytes.len()
                ));
            }
        },
        (Kind::Enum(enumeration), _) => {
            let position = json.as_str().and_then(|symbol| enumeration.by_symbol.get(symbol));
            let symbols =
                || format!("one of the symbols {}", list(enumeration.symbols.iter().map(String::as_str)));
            write_length(*position.ok_or_else(|| wrong(&symbols()))?, out);
        }
        (Kind::Array(_), _) => return Err(wrong("an array")),
        (Kind::Record(_) | Kind::Map(_) | Kind::Union(_), _) => return Err(wrong("an object")),
    }
    Ok(())
}

/// Parses a date or a time. For a Rust type, which cannot choose its digits, this also handles too many of them.
fn time(temporal: Temporal, text: &str, source: Source) -> Result<Option<i64>, String> {
    let exact = temporal.parse(text);
    let (None, Spelling::Typed(options)) = (exact, source.spelling()) else { return Ok(exact) };
    let truncated = temporal.parse_truncated(text);
    if truncated.is_some() && !options.truncate_times {
        return Err(format!(
            "expected {}, found \"{}\"; round the value, or set truncate_times",
            temporal.expectation(),
            excerpt(text)
        ));
    }
    Ok(truncated)
}

/// Returns the nearest floating-point number, unless that is infinity or zero for a number that is neither.
fn float(json: &Json, parse: impl Fn(&str) -> Option<f64>) -> Option<f64> {
    match json {
        Json::String(text) => number::non_finite(text),
        Json::Number(text) => parse(text)
            .filter(|&value| value.is_finite() && (value != 0.0 || number::integer(text) == Some(0))),
        _ => None,
    }
}

/// Returns the content of a `bytes` or `fixed`.
fn bytes(this: &Type, json: &Json, source: Source) -> Result<Vec<u8>, String> {
    let wrong = |what: &str| expected(what, json, source);
    match (source, this.logical) {
        (Source::Default, _) => {
            let bytes =
                json.as_str().and_then(|text| text.chars().map(|byte| u8::try_from(byte).ok()).collect());
            bytes.ok_or_else(|| wrong("a string of the characters U+0000 to U+00FF"))
        }
        (_, Some(Logical::Decimal { precision, scale, .. })) => {
            let size = if let Kind::Fixed(fixed) = &this.kind { Some(fixed.size) } else { None };
            decimal(json, |text| logical::decimal_bytes(text, precision, scale, size)).ok_or_else(|| {
                wrong(&match usize::try_from(scale).ok().and_then(|scale| precision.checked_sub(scale)) {
                    Some(whole) => {
                        format!("a number with at most {whole} digits before the point and {scale} after it")
                    }
                    None => format!("an integer of at most {precision} digits times 1E{}", -scale),
                })
            })
        }
        (_, Some(Logical::BigDecimal)) => decimal(json, logical::big_decimal_bytes)
            .ok_or_else(|| wrong("a number with at most 1000 digits")),
        (_, Some(Logical::Uuid)) => Ok(uuid(json)?.as_bytes().to_vec()),
        _ => {
            let bytes = source.spelling().bytes(json).or_else(|| STANDARD.decode(json.as_str()?).ok());
            bytes.ok_or_else(|| wrong("bytes in base64"))
        }
    }
}

/// Converts a number, which may be in quotes.
fn decimal(json: &Json, convert: impl Fn(&str) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let quoted = json.as_str().and_then(|text| Json::parse(text).ok());
    convert(quoted.as_ref().unwrap_or(json).as_number()?)
}

fn uuid(json: &Json) -> Result<Uuid, String> {
    let hyphenated = json.as_str().filter(|text| text.len() == uuid::fmt::Hyphenated::LENGTH);
    hyphenated
        .and_then(|text| Uuid::try_parse(text).ok())
        .ok_or_else(|| expected("a UUID", json, Source::Record(Spelling::Plain)))
}

fn expected(what: &str, json: &Json, source: Source) -> String {
    let found = match json {
        Json::Array(_) => "an array".to_owned(),
        Json::Object(_) => "an object".to_owned(),
        Json::String(text) => Json::String(excerpt(text)).compact(),
        scalar => excerpt(&scalar.compact()),
    };
    let origin = if source == Source::Default { " in the schema's default" } else { "" };
    format!("expected {what}, found {found}{origin}")
}

fn unknown_field(record: &Record, name: &str) -> String {
    let fields = list(record.fields.iter().map(|field| field.name.as_str()));
    format!(
        "the record '{}' has no field '{}'; its fields are {fields}",
        record.named.name.full(),
        excerpt(name)
    )
}

pub(super) fn write_long(value: i64, out: &mut Vec<u8>) {
    let mut zigzag = ((value << 1) ^ (value >> 63)) as u64;
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

fn write_length(length: usize, out: &mut Vec<u8>) {
    write_long(length as i64, out);
}

pub(super) fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    write_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}
