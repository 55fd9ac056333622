//! The schema ids of a batch's keys and values, for topics that check them.
//!
//! A key or value names its schema as Confluent's serializers do: a header holds the byte 1 and a guid, or the
//! payload begins with the byte 0 and an id. As in their deserializers, the last header of its name counts, and
//! it takes precedence over the payload unless its value is null.

use crate::{INVALID_RECORDS_MAX, InvalidRecord};
use std::borrow::Cow;
use std::fmt;
use uuid::Uuid;

/// The part of a record that a schema describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    /// `key` or `value`.
    pub fn as_str(self) -> &'static str {
        match self {
            RecordPart::Key => "key",
            RecordPart::Value => "value",
        }
    }

    /// The name of the header that holds the guid of this part's schema.
    pub fn schema_header(self) -> &'static str {
        match self {
            RecordPart::Key => "__key_schema_id",
            RecordPart::Value => "__value_schema_id",
        }
    }

    #[inline]
    pub(crate) fn of_header(name: &[u8]) -> Option<RecordPart> {
        [RecordPart::Key, RecordPart::Value].into_iter().find(|part| part.schema_header().as_bytes() == name)
    }
}

/// The id or guid by which a record names a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    Id(u32),
    Guid(Uuid),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Id(id) => write!(f, "schema id {id}"),
            SchemaId::Guid(guid) => write!(f, "schema guid {guid}"),
        }
    }
}

/// Decides which schemas a topic accepts.
pub trait SchemaIdPolicy {
    /// Whether this part of each record must name a schema, unless it is null.
    fn checks(&self, part: RecordPart) -> bool;

    /// Accepts a schema for a part. The response may be reused for later records of the batch.
    ///
    /// # Errors
    /// The reason for a refusal, which continues "record 3 …".
    fn validate(&mut self, part: RecordPart, id: SchemaId) -> Result<(), String>;
}

/// A record's reference to the schema of one part.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PartSchema {
    /// `None`: the part is null. `Some(None)`: it does not begin with an id.
    pub payload: Option<Option<u32>>,
    /// `None`: there is no header with a value. `Some(None)`: the value is not a guid.
    pub header: Option<Option<Uuid>>,
}

#[inline]
pub(crate) fn id_of_payload(payload: &[u8]) -> Option<u32> {
    match *payload {
        [0, a, b, c, d, ..] => Some(u32::from_be_bytes([a, b, c, d])),
        _ => None,
    }
}

pub(crate) fn guid_of_header(value: &[u8]) -> Option<Uuid> {
    value.strip_prefix(&[1])?.first_chunk().map(|guid| Uuid::from_bytes(*guid))
}

/// Collects the records of one batch that a policy refuses.
pub(crate) struct SchemaIdCheck<'a> {
    policy: &'a mut dyn SchemaIdPolicy,
    /// By [`RecordPart`].
    checks: [bool; 2],
    /// The id that was last accepted, by [`RecordPart`]. Most batches have only one.
    accepted: [Option<SchemaId>; 2],
    pub refused: Vec<InvalidRecord>,
}

impl<'a> SchemaIdCheck<'a> {
    pub fn new(policy: &'a mut dyn SchemaIdPolicy) -> Self {
        let checks = [RecordPart::Key, RecordPart::Value].map(|part| policy.checks(part));
        SchemaIdCheck { policy, checks, accepted: [None; 2], refused: Vec::new() }
    }

    /// Checks the record at `index`. A record is named once, even if both parts are wrong.
    #[inline]
    pub fn record(&mut self, index: usize, [key, value]: &[PartSchema; 2]) {
        if self.passes(index, RecordPart::Key, key) {
            self.passes(index, RecordPart::Value, value);
        }
    }

    #[inline]
    fn passes(&mut self, index: usize, part: RecordPart, schema: &PartSchema) -> bool {
        let (true, Some(in_payload)) = (self.checks[part as usize], schema.payload) else { return true };
        let id = match schema.header {
            Some(guid) => guid.map(SchemaId::Guid),
            None => in_payload.map(SchemaId::Id),
        };
        (id.is_some() && id == self.accepted[part as usize])
            || self.ask(index, part, id, schema.header.is_some())
    }

    #[inline(never)]
    fn ask(&mut self, index: usize, part: RecordPart, id: Option<SchemaId>, has_header: bool) -> bool {
        if self.refused.len() >= INVALID_RECORDS_MAX {
            return false;
        }
        let name = part.as_str();
        let verdict = match id {
            Some(id) => self.policy.validate(part, id),
            None if has_header => Err(format!("has a header {} without a schema guid", part.schema_header())),
            None => Err(format!(
                "has a {name} without a schema id, which a topic with confluent.{name}.schema.validation=true needs"
            )),
        };
        match verdict {
            Ok(()) => {
                self.accepted[part as usize] = id;
                true
            }
            Err(reason) => {
                self.refused.push(InvalidRecord { index, reason: Cow::Owned(reason) });
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, RecordHeader, RecordRules, check_records_and_schema_ids};
    use bytes::Bytes;

    const RULES: RecordRules = RecordRules { max_decompressed_bytes: 64 << 20, keys_required: false };
    const GUID: Uuid = Uuid::from_u128(0x0123_4567_89ab_cdef_0011_2233_4455_6677);

    /// Accepts id 7 and [`GUID`] for values, and id 8 for keys.
    struct TestPolicy {
        keys: bool,
        asked: usize,
    }

    impl SchemaIdPolicy for TestPolicy {
        fn checks(&self, part: RecordPart) -> bool {
            self.keys || part == RecordPart::Value
        }

        fn validate(&mut self, part: RecordPart, id: SchemaId) -> Result<(), String> {
            self.asked += 1;
            match (part, id) {
                (RecordPart::Key, SchemaId::Id(8))
                | (RecordPart::Value, SchemaId::Id(7) | SchemaId::Guid(GUID)) => Ok(()),
                _ => Err(format!("has a {} with {id}", part.as_str())),
            }
        }
    }

    fn header(name: &'static str, guid: Uuid) -> RecordHeader {
        RecordHeader::new(name, Some([&[1][..], guid.as_bytes(), &[0]].concat().into()))
    }

    fn refused(batch: &Bytes, keys: bool) -> Vec<InvalidRecord> {
        check_records_and_schema_ids(batch, RULES, &mut TestPolicy { keys, asked: 0 }).unwrap().1
    }

    #[test]
    fn ids_and_guids_are_found_with_every_codec_in_memory_and_in_a_stream() {
        let good = header("__value_schema_id", GUID);
        let bad = header("__value_schema_id", Uuid::nil());
        let null = RecordHeader::new("__value_schema_id", None);
        let cut = RecordHeader::new("__value_schema_id", Some(Bytes::from_static(&[1; 16])));
        // Value, headers, and whether the record passes.
        let cases: [(Option<&[u8]>, _, _); 15] = [
            (Some(b"\0\0\0\0\x07"), vec![], true),
            (Some(b"\0\0\0\0\x07 and a body that is longer than any prefix"), vec![], true),
            (Some(b"\0\0\0\0\x08"), vec![], false),
            (Some(b"\0\0\0\x07"), vec![], false),
            (Some(b"\x01\0\0\0\x07"), vec![], false),
            (Some(b""), vec![], false),
            (None, vec![], true),
            (None, vec![bad.clone()], true),
            (Some(b""), vec![good.clone()], true),
            (Some(b"\0\0\0\0\x07"), vec![bad.clone()], false),
            (Some(b"\0\0\0\0\x07"), vec![cut], false),
            (Some(b"x"), vec![bad.clone(), good.clone()], true),
            (Some(b"x"), vec![good.clone(), null.clone()], false),
            (Some(b"\0\0\0\0\x07"), vec![bad, null], true),
            (Some(b"x"), vec![header("__value_schema_id_2", GUID), header("__key_schema_id", GUID)], false),
        ];
        let expected: Vec<usize> = (0..cases.len()).filter(|at| !cases[*at].2).collect();
        for codec in Compression::ALL {
            for padding in [0, 5 << 20] {
                let mut builder = BatchBuilder::new(codec);
                for (value, headers, _) in &cases {
                    builder.append(1, Some(b"not checked"), *value, headers);
                }
                builder.append(1, Some(&vec![0; padding]), None, &[]);
                let named: Vec<usize> = refused(&builder.build(), false).iter().map(|r| r.index).collect();
                assert_eq!(named, expected, "{codec}, {padding} bytes more");
            }
        }
    }

    #[test]
    fn keys_and_values_are_validated_separately_and_a_record_is_named_once() {
        let seven = &b"\0\0\0\0\x07"[..];
        let eight = &b"\0\0\0\0\x08"[..];
        let mut builder = BatchBuilder::new(Compression::None);
        for (key, value) in [(Some(eight), seven), (None, seven), (Some(seven), eight), (Some(eight), eight)]
        {
            builder.append(1, key, Some(value), &[]);
        }
        let named: Vec<String> =
            refused(&builder.build(), true).iter().map(|r| format!("{} {}", r.index, r.reason)).collect();
        assert_eq!(named, ["2 has a key with schema id 7", "3 has a value with schema id 8"]);
    }

    #[test]
    fn the_policy_is_asked_once_for_a_run_of_one_id_and_not_after_the_last_record_that_can_be_named() {
        for (id, asked, named) in [(7, 1, 0), (9, INVALID_RECORDS_MAX, INVALID_RECORDS_MAX)] {
            let mut builder = BatchBuilder::new(Compression::None);
            for _ in 0..2 * INVALID_RECORDS_MAX {
                builder.append(1, None, Some(&[0, 0, 0, 0, id]), &[]);
            }
            let mut policy = TestPolicy { keys: false, asked: 0 };
            let (_, refused) = check_records_and_schema_ids(&builder.build(), RULES, &mut policy).unwrap();
            assert_eq!((policy.asked, refused.len()), (asked, named));
        }
    }
}
