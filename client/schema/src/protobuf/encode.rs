//! Turns JSON into a record.
//!
//! It accepts Protobuf's JSON mapping and refuses whatever would change a value: unknown and repeated members,
//! numbers that do not fit, missing required fields. Fields are written by number and map entries by key, so equal
//! values give equal bytes, which matters for keys.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};
use jiff::SignedDuration;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, ExtensionDescriptor, FieldDescriptor, Kind,
    MessageDescriptor,
};

use super::clashes::written;
use super::decode::{ANY_BYTES, Form, MAX_DEPTH, is_null_type, packed_type};
use crate::json::{Json, Options};
use crate::typed::Spelling;

/// Indexes that replace scans of all fields of a descriptor. With them, the work is linear in the JSON.
pub(super) struct Lookups {
    /// The required fields, by the full name of their message.
    required: BTreeMap<String, Vec<FieldDescriptor>>,
    /// The extensions, by their names in JSON.
    extensions: BTreeMap<String, ExtensionDescriptor>,
    /// The linked names of fields and enum values that have a suffix, by their type and their written name.
    renamed: BTreeMap<String, BTreeMap<String, String>>,
}

impl Lookups {
    pub(super) fn new(pool: &DescriptorPool) -> Lookups {
        let required = pool.all_messages().filter_map(|message| {
            let fields: Vec<_> =
                message.fields().filter(|field| field.cardinality() == Cardinality::Required).collect();
            (!fields.is_empty()).then(|| (message.full_name().to_owned(), fields))
        });
        let extensions = pool.all_extensions().map(|extension| (extension.json_name().to_owned(), extension));
        let mut renamed: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
        let mut note = |owner: &str, name: &str| {
            if written(name) != name {
                renamed
                    .entry(owner.to_owned())
                    .or_default()
                    .insert(written(name).to_owned(), name.to_owned());
            }
        };
        for message in pool.all_messages() {
            message.fields().for_each(|field| note(message.full_name(), field.name()));
        }
        for definition in pool.all_enums() {
            definition.values().for_each(|value| note(definition.full_name(), value.name()));
        }
        Lookups { required: required.collect(), extensions: extensions.collect(), renamed }
    }

    /// Returns the name by which the linked type `owner` knows a member.
    fn linked_name<'a>(&'a self, owner: &str, name: &'a str) -> &'a str {
        self.renamed.get(owner).and_then(|names| names.get(name)).map_or(name, String::as_str)
    }
}

/// The settings of one encoding.
pub(super) struct Rules<'a> {
    pub lookups: &'a Lookups,
    pub spelling: Spelling,
}

/// Appends the record for a JSON text.
pub(super) fn record(
    rules: &Rules,
    descriptor: &MessageDescriptor,
    json: &str,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    // Each message can be an object within a list or a map.
    let options = Options { max_depth: 2 * MAX_DEPTH + 1, unique_members: true, ..Options::default() };
    let json = Json::parse_with(json, options).map_err(|error| format!("the value is not JSON: {error}"))?;
    let bytes = message(rules, descriptor, &json, 1).map_err(|mut refusal| {
        refusal.location.reverse();
        format!("at ${}: {}", refusal.location.concat(), refusal.cause)
    })?;
    out.extend(bytes);
    Ok(())
}

struct Refusal {
    /// The way to the value, innermost step first.
    location: Vec<String>,
    cause: String,
}

impl From<String> for Refusal {
    fn from(cause: String) -> Self {
        Refusal { location: Vec::new(), cause }
    }
}

impl Refusal {
    fn within(mut self, step: String) -> Self {
        self.location.push(step);
        self
    }
}

fn mismatch(expected: impl std::fmt::Display, found: &Json) -> Refusal {
    let found = match found {
        Json::Array(_) => "an array".to_owned(),
        Json::Object(_) => "an object".to_owned(),
        scalar => format!("{:.60}", scalar.compact()),
    };
    format!("expected {expected}, found {found}").into()
}

/// The properties of a field or an extension that the encoding needs.
struct Slot {
    number: u32,
    kind: Kind,
    repeated: bool,
    map: bool,
    group: bool,
    packed: bool,
    /// Whether a default value is written.
    presence: bool,
}

macro_rules! slot_from {
    ($descriptor:ty) => {
        impl From<&$descriptor> for Slot {
            fn from(field: &$descriptor) -> Slot {
                // `is_packed` does not see an option that was still text when the file was linked.
                let packed =
                    field.field_descriptor_proto().options.as_ref().and_then(|options| options.packed);
                Slot {
                    number: field.number(),
                    kind: field.kind(),
                    repeated: field.is_list(),
                    map: field.is_map(),
                    group: field.is_group(),
                    packed: packed.unwrap_or(field.is_packed())
                        && field.kind().wire_type() != WireType::LengthDelimited,
                    presence: field.supports_presence(),
                }
            }
        }
    };
}
slot_from!(FieldDescriptor);
slot_from!(ExtensionDescriptor);

fn message(
    rules: &Rules,
    descriptor: &MessageDescriptor,
    json: &Json,
    depth: usize,
) -> Result<Vec<u8>, Refusal> {
    if depth > MAX_DEPTH {
        return Err(format!("messages are nested more than {MAX_DEPTH} deep").into());
    }
    let name = descriptor.full_name();
    let respelled =
        if rules.spelling.is_typed() && name == "google.protobuf.Duration" { duration(json) } else { None };
    let json = respelled.as_ref().unwrap_or(json);
    let only_field = |number, json| {
        let only = descriptor.get_field(number).ok_or_else(|| format!("{name} has no field {number}"))?;
        field(rules, &Slot::from(&only), json, depth)
    };
    match (Form::of(descriptor), json) {
        (Form::Object, Json::Object(members)) => object(rules, descriptor, &mut members.iter(), depth),
        (Form::Any, Json::Object(members)) if members.is_empty() => Ok(Vec::new()),
        (Form::Any, Json::Object(members)) => any(rules, descriptor, json, members, depth),
        (Form::Object | Form::Any, _) => Err(mismatch(format_args!("an object for {name}"), json)),
        (Form::Text, Json::String(text)) => {
            DynamicMessage::deserialize(descriptor.clone(), serde_json::Value::from(text.as_str()))
                .map(|parsed| parsed.encode_to_vec())
                .map_err(|error| format!("invalid {name}: {:.200}", error.to_string()).into())
        }
        (Form::Text, _) => Err(mismatch(format_args!("a string for {name}"), json)),
        (Form::FirstField, _) | (Form::Dynamic, Json::Null) => only_field(1, json),
        (Form::Dynamic, Json::Number(_)) => only_field(2, json),
        (Form::Dynamic, Json::String(_)) => only_field(3, json),
        (Form::Dynamic, Json::Bool(_)) => only_field(4, json),
        (Form::Dynamic, Json::Object(_)) => only_field(5, json),
        (Form::Dynamic, Json::Array(_)) => only_field(6, json),
    }
}

/// Returns Protobuf's text for a duration of the standard library, of `chrono` or of `jiff`.
fn duration(json: &Json) -> Option<Json> {
    let from_parts = |seconds: &Json, nanos: &Json| {
        SignedDuration::from_secs(integer(seconds)?).checked_add(SignedDuration::from_nanos(integer(nanos)?))
    };
    let duration = match json {
        Json::Object(members) if members.len() == 2 => from_parts(json.get("secs")?, json.get("nanos")?)?,
        Json::Array(parts) if parts.len() == 2 => from_parts(&parts[0], &parts[1])?,
        Json::String(text) if text.trim_start_matches('-').starts_with('P') => text.parse().ok()?,
        _ => return None,
    };
    let sign = if duration.is_negative() { "-" } else { "" };
    let magnitude = duration.unsigned_abs();
    Some(Json::String(format!("{sign}{}.{:09}s", magnitude.as_secs(), magnitude.subsec_nanos())))
}

fn object(
    rules: &Rules,
    descriptor: &MessageDescriptor,
    members: &mut dyn Iterator<Item = &(String, Json)>,
    depth: usize,
) -> Result<Vec<u8>, Refusal> {
    let mut encoded = BTreeMap::new();
    let mut oneofs = BTreeSet::new();
    for (name, value) in members {
        let known = descriptor
            .get_field_by_name(rules.lookups.linked_name(descriptor.full_name(), name))
            .or_else(|| descriptor.get_field_by_json_name(name));
        let slot = known.as_ref().map(Slot::from);
        let extension =
            || rules.lookups.extensions.get(name).filter(|of| of.containing_message() == *descriptor);
        let slot = slot.or_else(|| extension().map(Slot::from));
        let slot = slot.ok_or_else(|| format!("{} has no field '{name:.100}'", descriptor.full_name()))?;
        let is_dynamic = slot.kind.as_message().is_some_and(|of| Form::of(of) == Form::Dynamic);
        if *value == Json::Null && (slot.repeated || !(is_dynamic || is_null_type(&slot.kind))) {
            continue;
        }
        if let Some(oneof) = known.and_then(|known| known.containing_oneof())
            && !oneofs.insert(oneof.name().to_owned())
        {
            return Err(format!("'{name}' is the second field of the oneof {}", oneof.name()).into());
        }
        let bytes =
            field(rules, &slot, value, depth).map_err(|refusal| refusal.within(format!(".{name}")))?;
        if encoded.insert(slot.number, bytes).is_some() {
            return Err(format!("field '{name}' is given under both of its names").into());
        }
    }
    let mut required = rules.lookups.required.get(descriptor.full_name()).into_iter().flatten();
    if let Some(missing) = required.find(|field| !encoded.contains_key(&field.number())) {
        return Err(format!("the required field '{}' is missing", written(missing.name())).into());
    }
    Ok(encoded.into_values().flatten().collect())
}

fn any(
    rules: &Rules,
    descriptor: &MessageDescriptor,
    json: &Json,
    members: &[(String, Json)],
    depth: usize,
) -> Result<Vec<u8>, Refusal> {
    let url = json
        .get("@type")
        .and_then(Json::as_str)
        .ok_or_else(|| "an Any needs the member '@type'".to_owned())?;
    let content = match (json.get(ANY_BYTES), packed_type(descriptor, url), json.get("value")) {
        (Some(bytes), ..) if members.len() == 2 => content(rules, &Kind::Bytes, bytes, depth)?,
        (_, Err(unknown), _) => {
            return Err(format!("{unknown}; give its bytes in base64 as '{ANY_BYTES}'").into());
        }
        (_, Ok(packed), _) if Form::of(&packed) == Form::Object => {
            object(rules, &packed, &mut members.iter().filter(|(name, _)| name != "@type"), depth + 1)?
        }
        (_, Ok(packed), Some(value)) if members.len() == 2 => message(rules, &packed, value, depth + 1)?,
        (_, Ok(packed), _) => {
            return Err(
                format!("an Any of {} has the members '@type' and 'value'", packed.full_name()).into()
            );
        }
    };
    let mut out = Vec::new();
    write(1, WireType::LengthDelimited, url.as_bytes(), &mut out);
    if !content.is_empty() {
        write(2, WireType::LengthDelimited, &content, &mut out);
    }
    Ok(out)
}

/// Returns a field's bytes, with its key.
fn field(rules: &Rules, slot: &Slot, json: &Json, depth: usize) -> Result<Vec<u8>, Refusal> {
    let mut out = Vec::new();
    if let Some(entry) = slot.kind.as_message().filter(|_| slot.map) {
        for (key, value) in map_entries(rules, entry, json, depth)? {
            write(slot.number, WireType::LengthDelimited, &[key, value].concat(), &mut out);
        }
    } else if slot.repeated {
        let items = json.as_array().ok_or_else(|| mismatch("an array", json))?;
        for (index, item) in items.iter().enumerate() {
            let bytes = content(rules, &slot.kind, item, depth)
                .map_err(|refusal| refusal.within(format!("[{index}]")))?;
            if slot.packed { out.extend(bytes) } else { write_single(slot, &bytes, &mut out) }
        }
        if slot.packed && !items.is_empty() {
            let packed = std::mem::take(&mut out);
            write(slot.number, WireType::LengthDelimited, &packed, &mut out);
        }
    } else {
        let bytes = content(rules, &slot.kind, json, depth)?;
        let is_default = match slot.kind.wire_type() {
            WireType::LengthDelimited => bytes.is_empty(),
            _ => bytes.iter().all(|byte| *byte == 0),
        };
        if slot.presence || !is_default {
            write_single(slot, &bytes, &mut out);
        }
    }
    Ok(out)
}

/// Returns the encoded keys and values of a map.
fn map_entries(
    rules: &Rules,
    entry: &MessageDescriptor,
    json: &Json,
    depth: usize,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Refusal> {
    let slot = |field: FieldDescriptor| Slot { presence: true, ..Slot::from(&field) };
    let key_slot = slot(entry.map_entry_key_field());
    let value_slot = slot(entry.map_entry_value_field());
    let mut entries = BTreeMap::new();
    for (name, value) in json.as_object().ok_or_else(|| mismatch("an object", json))? {
        let within = |refusal: Refusal| refusal.within(format!(".{name:.100}"));
        let key = match name.parse() {
            Ok(key) if key_slot.kind == Kind::Bool => Json::Bool(key),
            _ => Json::String(name.clone()),
        };
        let key = field(rules, &key_slot, &key, depth).map_err(within)?;
        if entries.insert(key, field(rules, &value_slot, value, depth).map_err(within)?).is_some() {
            return Err(format!("the key '{name:.100}' is given twice").into());
        }
    }
    Ok(entries)
}

fn write_single(slot: &Slot, content: &[u8], out: &mut Vec<u8>) {
    if slot.group {
        write(slot.number, WireType::StartGroup, content, out);
        encode_key(slot.number, WireType::EndGroup, out);
    } else {
        write(slot.number, slot.kind.wire_type(), content, out);
    }
}

fn write(number: u32, wire_type: WireType, content: &[u8], out: &mut Vec<u8>) {
    encode_key(number, wire_type, out);
    if wire_type == WireType::LengthDelimited {
        encode_varint(content.len() as u64, out);
    }
    out.extend_from_slice(content);
}

/// Returns one value's bytes, without key and length.
fn content(rules: &Rules, kind: &Kind, json: &Json, depth: usize) -> Result<Vec<u8>, Refusal> {
    match kind {
        Kind::Message(descriptor) => message(rules, descriptor, json, depth + 1),
        Kind::Bytes => scalar(rules, kind, json).ok_or_else(|| mismatch("bytes in base64", json)),
        _ if rules.spelling.is_typed() && refuses_rounding(rules.spelling, kind, json) => {
            Err(mismatch(format_args!("a number that a {kind:?} cannot alter"), json))
        }
        _ => scalar(rules, kind, json).ok_or_else(|| mismatch(format_args!("a value of {kind:?}"), json)),
    }
}

fn scalar(rules: &Rules, kind: &Kind, json: &Json) -> Option<Vec<u8>> {
    let varint = |number: u64| {
        let mut bytes = Vec::new();
        encode_varint(number, &mut bytes);
        bytes
    };
    let zigzag = |number: i64| varint(((number << 1) ^ (number >> 63)) as u64);
    Some(match kind {
        Kind::Bool => vec![u8::from(json.as_bool()?)],
        Kind::Int32 => varint(i64::from(integer::<i32>(json)?) as u64),
        Kind::Int64 => varint(integer::<i64>(json)? as u64),
        Kind::Uint32 => varint(integer::<u32>(json)?.into()),
        Kind::Uint64 => varint(integer(json)?),
        Kind::Sint32 => zigzag(integer::<i32>(json)?.into()),
        Kind::Sint64 => zigzag(integer(json)?),
        Kind::Fixed32 => integer::<u32>(json)?.to_le_bytes().to_vec(),
        Kind::Fixed64 => integer::<u64>(json)?.to_le_bytes().to_vec(),
        Kind::Sfixed32 => integer::<i32>(json)?.to_le_bytes().to_vec(),
        Kind::Sfixed64 => integer::<i64>(json)?.to_le_bytes().to_vec(),
        Kind::Float => float::<f32>(json)?.to_le_bytes().to_vec(),
        Kind::Double => float::<f64>(json)?.to_le_bytes().to_vec(),
        Kind::String => json.as_str()?.as_bytes().to_vec(),
        Kind::Bytes => rules.spelling.bytes(json).or_else(|| base64(json))?,
        Kind::Enum(values) => {
            let number = match json {
                Json::Null if is_null_type(kind) => 0,
                Json::String(name) => {
                    values.get_value_by_name(rules.lookups.linked_name(values.full_name(), name))?.number()
                }
                _ => integer(json)?,
            };
            varint(i64::from(number) as u64)
        }
        Kind::Message(_) => return None,
    })
}

fn base64(json: &Json) -> Option<Vec<u8>> {
    let text = json.as_str()?.trim_end_matches('=');
    BASE64_STANDARD_NO_PAD.decode(text).or_else(|_| BASE64_URL_SAFE_NO_PAD.decode(text)).ok()
}

/// Whether the options refuse `json` because a field of this kind would round it.
fn refuses_rounding(spelling: Spelling, kind: &Kind, json: &Json) -> bool {
    match kind {
        Kind::Float => float::<f32>(json).is_some_and(|stored| spelling.refuses_rounding(json, stored)),
        Kind::Double => float::<f64>(json).is_some_and(|stored| spelling.refuses_rounding(json, stored)),
        _ => false,
    }
}

/// Reads an integer exactly, from a number or a string. `1.0` and `1e3` are integers too.
fn integer<T: TryFrom<i128>>(json: &Json) -> Option<T> {
    let text = json.as_number().or(json.as_str())?;
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if !whole.ends_with(|last: char| last.is_ascii_digit()) {
        return None;
    }
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let exponent = exponent.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let scale = 10i128.checked_pow(exponent.unsigned_abs())?;
    let value = if exponent >= 0 {
        digits.checked_mul(scale)?
    } else {
        (digits % scale == 0).then(|| digits / scale)?
    };
    T::try_from(value).ok()
}

/// Reads the nearest floating-point number. A number that is too large does not become infinity, nor one that is too
/// small zero.
fn float<T: std::str::FromStr + Copy + Into<f64>>(json: &Json) -> Option<T> {
    let text = json.as_number().or(json.as_str())?;
    let number: T = text.parse().ok()?;
    let wide: f64 = number.into();
    let fits = if wide == 0.0 {
        !text.bytes().take_while(|byte| !matches!(byte, b'e' | b'E')).any(|byte| matches!(byte, b'1'..=b'9'))
    } else {
        wide.is_finite() || matches!(text, "NaN" | "Infinity" | "-Infinity")
    };
    fits.then_some(number)
}
