//! Counts the steps of decoding a record before prost-reflect parses it, because that cannot be interrupted.
//!
//! Each field of a record costs a look at every field of its oneof and every extension of its message, and a copy of
//! its default. Each message costs a look at every field of its type.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor};

/// A record may take this many steps, and [`STEPS_PER_BYTE`] more for each of its bytes, up to [`MAX_STEPS`].
const BASE_STEPS: usize = 4_000_000;
const STEPS_PER_BYTE: usize = 64;
const MAX_STEPS: usize = 64_000_000;
/// The bytes of a default that one step copies.
const BYTES_PER_STEP: usize = 16;
/// The parser gives up at 100 messages, each of which may be in the entry of a map.
const MAX_DEPTH: usize = 204;

/// The steps of one record.
pub(super) struct Budget {
    limit: usize,
    spent: usize,
}

/// Where a message ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// When this many bytes of the record are left.
    Left(usize),
    Group,
}

impl Budget {
    /// Returns the budget for a record of `bytes`.
    pub(super) fn new(bytes: usize) -> Budget {
        Budget {
            limit: bytes.saturating_mul(STEPS_PER_BYTE).saturating_add(BASE_STEPS).min(MAX_STEPS),
            spent: 0,
        }
    }

    /// Pays for a message. The count ends at malformed bytes, which the parser does not pass either and then names.
    pub(super) fn pay(&mut self, descriptor: &MessageDescriptor, mut bytes: &[u8]) -> Result<(), String> {
        self.message(descriptor, &mut bytes, End::Left(0), 0);
        if self.spent <= self.limit {
            return Ok(());
        }
        Err(format!(
            "decoding the record takes more than {} steps; it has too many messages for the number of fields, \
             oneof members and extensions of their types",
            self.limit
        ))
    }

    fn spend(&mut self, steps: usize) -> Option<()> {
        self.spent += steps;
        (self.spent <= self.limit).then_some(())
    }

    /// Like the parser, it lets a field run past the end of its message.
    fn message(
        &mut self,
        descriptor: &MessageDescriptor,
        bytes: &mut &[u8],
        end: End,
        depth: usize,
    ) -> Option<()> {
        if depth > MAX_DEPTH {
            return None;
        }
        self.spend(descriptor.fields().len())?;
        let extensions = descriptor.extensions().len();
        while !matches!(end, End::Left(left) if bytes.len() <= left) {
            let (number, wire_type) = decode_key(bytes).ok()?;
            if wire_type == WireType::EndGroup && end == End::Group {
                break;
            }
            let (kind, steps) = field(descriptor, number);
            self.spend(1 + extensions + steps)?;
            match kind {
                Some((Kind::Message(inner), true)) => self.message(&inner, bytes, End::Group, depth + 1)?,
                Some((Kind::Message(inner), false)) => {
                    let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
                    let end = End::Left(bytes.len().checked_sub(length)?);
                    self.message(&inner, bytes, end, depth + 1)?;
                }
                _ => skip_field(wire_type, number, bytes, DecodeContext::default()).ok()?,
            }
        }
        Some(())
    }
}

/// Returns the type of a known field with whether it is a group, and the steps for its oneof and its default.
fn field(message: &MessageDescriptor, number: u32) -> (Option<(Kind, bool)>, usize) {
    if let Some(field) = message.get_field(number) {
        let oneof = field.containing_oneof().map_or(0, |oneof| oneof.fields().len());
        let default = field.field_descriptor_proto().default_value().len();
        (Some((field.kind(), field.is_group())), oneof + default / BYTES_PER_STEP)
    } else if let Some(extension) = message.get_extension(number) {
        let default = extension.field_descriptor_proto().default_value().len();
        (Some((extension.kind(), extension.is_group())), default / BYTES_PER_STEP)
    } else {
        (None, 0)
    }
}
