//! Schema resolution: rewrites a value of the writer's schema as one of the reader's.

use super::compatibility::{promotes, same_kind};
use super::decode::Input;
use super::encode::{self, write_bytes, write_long};
use super::logical::Logical;
use super::model::{Kind, Model, Primitive, Record, Type, TypeId};
use super::{Budget, Failure, decode};

/// The rewriting may take this many steps, and [`STEPS_PER_BYTE`] more for each byte of the body. A step is a value,
/// a field, a branch that is tried, or a byte of a default.
const BASE_STEPS: usize = 1_000_000;
const STEPS_PER_BYTE: usize = 256;
const MAX_STEPS: usize = 64 << 20;

/// Returns the body that the reader's schema would have written.
pub(super) fn rewrite(reader: &Model, writer: &Model, body: &[u8]) -> Result<Vec<u8>, Failure> {
    // This refuses a body that is invalid or nested too deeply.
    decode::decode(writer, body)?;
    // Confluent's serializers write a top-level `bytes` without its length.
    let is_bare = |model: &Model| matches!(model[model.root].kind, Kind::Primitive(Primitive::Bytes));
    let mut with_length = Vec::new();
    if is_bare(writer) {
        write_bytes(body, &mut with_length);
    }
    let input = Input(if is_bare(writer) { &with_length } else { body });
    let budget = Budget(body.len().saturating_mul(STEPS_PER_BYTE).saturating_add(BASE_STEPS).min(MAX_STEPS));
    let mut out = Vec::new();
    Rewriter { writer, input, budget }.value(reader, reader.root, writer.root, &mut out)?;
    if is_bare(reader) { Ok(Input(&out).bytes()?.to_vec()) } else { Ok(out) }
}

struct Rewriter<'a> {
    writer: &'a Model,
    input: Input<'a>,
    budget: Budget,
}

impl Rewriter<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), String> {
        let is_left = self.budget.spend(steps);
        if is_left { Ok(()) } else { Err("reading it with the reader's schema takes too many steps".into()) }
    }

    fn value(&mut self, reader: &Model, to: TypeId, from: TypeId, out: &mut Vec<u8>) -> Result<(), Failure> {
        self.spend(1)?;
        let writer = self.writer;
        let target = &reader[to];
        let source = &writer[from];
        let mismatch = || {
            format!("the reader's {} cannot read the writer's {}", reader.describe(to), writer.describe(from))
        };
        match (&target.kind, &source.kind) {
            (_, Kind::Union(union)) => {
                let position = self.input.position("branch", union.branches.len())?;
                return self.value(reader, to, union.branches[position], out);
            }
            (Kind::Union(union), _) => {
                self.spend(union.branches.len())?;
                let reads_source = |position: &usize| reads(&reader[union.branches[*position]], source);
                let same_name = union.by_name.get(source.name()).copied().filter(reads_source);
                let position = same_name
                    .or_else(|| (0..union.branches.len()).find(reads_source))
                    .ok_or_else(mismatch)?;
                write_long(position as i64, out);
                return self.value(reader, union.branches[position], from, out);
            }
            _ if !reads(target, source) => return Err(mismatch().into()),
            _ if changes_unit(target, source) => {
                return Err("the reader's logical type has another unit or scale than the writer's"
                    .to_owned()
                    .into());
            }
            (Kind::Record(target), Kind::Record(source)) => self.record(reader, target, source, out)?,
            (Kind::Array(to), Kind::Array(from)) | (Kind::Map(to), Kind::Map(from)) => {
                while let count @ 1.. = self.input.block_count()? {
                    write_long(count as i64, out);
                    for _ in 0..count {
                        if matches!(source.kind, Kind::Map(_)) {
                            write_bytes(self.input.bytes()?, out);
                        }
                        self.value(reader, *to, *from, out)?;
                    }
                }
                out.push(0);
            }
            (Kind::Enum(target), Kind::Enum(source)) => {
                let symbol = &source.symbols[self.input.position("symbol", source.symbols.len())?];
                let position =
                    target.by_symbol.get(symbol).or_else(|| target.by_symbol.get(target.default.as_ref()?));
                let position =
                    position.ok_or_else(|| format!("the reader's enum lacks '{symbol}' and a default"))?;
                write_long(*position as i64, out);
            }
            (Kind::Fixed(target), Kind::Fixed(source)) if target.size == source.size => {
                out.extend_from_slice(self.input.take(source.size)?);
            }
            (Kind::Primitive(to), Kind::Primitive(from)) => self.primitive(*to, *from, out)?,
            _ => return Err(mismatch().into()),
        }
        Ok(())
    }

    fn record(
        &mut self,
        reader: &Model,
        target: &Record,
        source: &Record,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        // For each of the writer's fields, the position of the reader's field that takes it.
        let mut takers = vec![None; source.fields.len()];
        for (position, field) in target.fields.iter().enumerate() {
            self.spend(1 + field.aliases.len())?;
            let mut names = [&field.name].into_iter().chain(&field.aliases);
            if let Some(&taken) = names.find_map(|name| source.by_name.get(name))
                && (takers[taken].is_none() || source.fields[taken].name == field.name)
            {
                takers[taken] = Some(position);
            }
        }
        let mut values = vec![None; target.fields.len()];
        for (field, taker) in source.fields.iter().zip(takers) {
            let (model, to) =
                taker.map_or((self.writer, field.type_id), |taker| (reader, target.fields[taker].type_id));
            let mut bytes = Vec::new();
            self.value(model, to, field.type_id, &mut bytes)
                .map_err(|failure| failure.in_member(&field.name))?;
            if let Some(taker) = taker {
                values[taker] = Some(bytes);
            }
        }
        for (field, value) in target.fields.iter().zip(values) {
            let bytes = match (value, &field.default) {
                (Some(bytes), _) => Ok(bytes),
                (None, Some(default)) => encode::default(reader, field.type_id, default, &mut self.budget),
                (None, None) => {
                    Err("the writer lacks the field, and the reader has no default".to_owned().into())
                }
            };
            out.extend(bytes.map_err(|failure| failure.in_member(&field.name))?);
        }
        Ok(())
    }

    fn primitive(&mut self, to: Primitive, from: Primitive, out: &mut Vec<u8>) -> Result<(), String> {
        match (from, to) {
            (Primitive::Null, _) => {}
            (Primitive::Boolean, _) => out.extend_from_slice(self.input.take(1)?),
            (Primitive::Int | Primitive::Long, Primitive::Float) => {
                out.extend((self.input.long()? as f32).to_le_bytes())
            }
            (Primitive::Int | Primitive::Long, Primitive::Double) => {
                out.extend((self.input.long()? as f64).to_le_bytes())
            }
            (Primitive::Int | Primitive::Long, _) => write_long(self.input.long()?, out),
            (Primitive::Float, Primitive::Double) => {
                out.extend(f64::from(f32::from_le_bytes(self.input.array()?)).to_le_bytes());
            }
            (Primitive::Float, _) => out.extend_from_slice(self.input.take(4)?),
            (Primitive::Double, _) => out.extend_from_slice(self.input.take(8)?),
            (Primitive::Bytes | Primitive::String, _) => write_bytes(self.input.bytes()?, out),
        }
        Ok(())
    }
}

/// Whether the reader's type matches the writer's, by promotion, name or alias. Neither is a union.
fn reads(reader: &Type, writer: &Type) -> bool {
    match (&reader.kind, &writer.kind, reader.named().zip(writer.named())) {
        (Kind::Primitive(reader), Kind::Primitive(writer), _) => promotes(*writer, *reader),
        (_, _, Some((new, old))) => {
            same_kind(reader, writer)
                && (new.name.simple() == old.name.simple() || new.aliases.contains(&old.name))
        }
        _ => same_kind(reader, writer),
    }
}

/// Whether the same number would mean another value. The specification would read it without a word.
fn changes_unit(reader: &Type, writer: &Type) -> bool {
    match (reader.logical, writer.logical) {
        (Some(Logical::Decimal { scale: new, .. }), Some(Logical::Decimal { scale: old, .. })) => new != old,
        (Some(Logical::Decimal { .. }), Some(Logical::BigDecimal))
        | (Some(Logical::BigDecimal), Some(Logical::Decimal { .. })) => true,
        (Some(Logical::Temporal(new)), Some(Logical::Temporal(old))) => new != old,
        _ => false,
    }
}
