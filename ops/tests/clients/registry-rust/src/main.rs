//! The driver of schema_registry_converter. ops/tests/README.md has the protocol. Each request gets a new encoder or
//! decoder, so that no cache hides a response.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use schema_registry_converter::blocking::avro::{AvroDecoder, AvroEncoder};
use schema_registry_converter::blocking::json::{JsonDecoder, JsonEncoder};
use schema_registry_converter::blocking::proto_decoder::ProtoDecoder;
use schema_registry_converter::blocking::proto_encoder::ProtoEncoder;
use schema_registry_converter::blocking::schema_registry::{self as sr, SrSettings};
use schema_registry_converter::schema_registry_common::{
    SchemaType, SubjectNameStrategy, SuppliedReference, SuppliedSchema,
};
use serde::ser::{Error, Serialize, Serializer};
use serde_json::{Value, json};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PARCEL: &str = "post.Parcel";

fn main() -> Result<()> {
    let urls = std::env::args().next_back().ok_or("no addresses")?;
    let mut urls = urls.split(',').map(str::to_owned);
    let mut builder = SrSettings::new_builder(urls.next().ok_or("no addresses")?);
    for url in urls {
        builder.add_url(url);
    }
    let settings = builder.build()?;
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let response = match request["do"].as_str() {
            Some("version") => Ok(json!({"version": "6.0.0"})),
            Some("register") => register(&request, &settings),
            Some("write") => write(&request, settings.clone()),
            Some("read") => read(&request, settings.clone()),
            Some("administer") => administer(&request, &settings),
            other => Err(format!("unknown request {other:?}").into()),
        };
        println!("{}", response.unwrap_or_else(|error| json!({"error": error.to_string()})));
    }
    Ok(())
}

fn register(request: &Value, settings: &SrSettings) -> Result<Value> {
    if request["normalize"] == true {
        return Ok(json!({"na": "no normalize"}));
    }
    Ok(json!({"id": sr::post_schema(settings, text(&request["subject"]), supplied(&request["schema"]))?.id}))
}

fn write(request: &Value, settings: SrSettings) -> Result<Value> {
    let schema = supplied(&request["schema"]);
    let value = &request["value"];
    let kind = schema.schema_type.clone();
    let subject = &SubjectNameStrategy::TopicNameStrategyWithSchema(text(&request["topic"]), false, schema);
    if request["header"] == true {
        let (payload, header) = match kind {
            SchemaType::Avro => {
                AvroEncoder::new(settings).encode_struct_with_header_id(WithInts(value), subject, false)
            }
            SchemaType::Json => JsonEncoder::new(settings).encode_with_header_id(value, subject, false),
            _ => ProtoEncoder::new(settings).encode_json_with_header_id(value, PARCEL, subject, false),
        }?;
        return Ok(json!({"payload": STANDARD.encode(payload), "header": STANDARD.encode(header.value)}));
    }
    let payload = match kind {
        SchemaType::Avro => AvroEncoder::new(settings).encode_struct(WithInts(value), subject),
        SchemaType::Json => JsonEncoder::new(settings).encode(value, subject),
        _ => ProtoEncoder::new(settings).encode_json(value, PARCEL, subject),
    }?;
    Ok(json!({"payload": STANDARD.encode(payload)}))
}

/// A value whose numbers are `i32`, as Avro's `int` demands.
struct WithInts<'a>(&'a Value);

impl Serialize for WithInts<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        match self.0 {
            Value::Number(number) => {
                serializer.serialize_i32(number.to_string().parse().map_err(S::Error::custom)?)
            }
            Value::Object(members) => {
                serializer.collect_map(members.iter().map(|(name, value)| (name, WithInts(value))))
            }
            other => other.serialize(serializer),
        }
    }
}

fn read(request: &Value, settings: SrSettings) -> Result<Value> {
    let payload = STANDARD.decode(text(&request["payload"]))?;
    let header = request["header"].as_str().map(|header| STANDARD.decode(header)).transpose()?;
    let header = header.as_deref();
    let payload = Some(&payload[..]);
    let value = match supplied(&request["schema"]).schema_type {
        SchemaType::Avro => {
            Value::try_from(AvroDecoder::new(settings).decode_with_header_id(header, payload)?.value)?
        }
        SchemaType::Json => {
            JsonDecoder::new(settings).decode_with_header_id(header, payload)?.ok_or("null")?.value
        }
        _ => {
            let decoded = ProtoDecoder::new(settings).decode_with_context_and_header_id(header, payload)?;
            serde_json::to_value(decoded.ok_or("null")?.value)?
        }
    };
    Ok(json!({"value": value}))
}

fn administer(request: &Value, settings: &SrSettings) -> Result<Value> {
    let subject = || text(&request["subject"]);
    let schema = |position: usize| supplied(&request["schemas"][position]);
    let one = sr::post_schema(settings, subject(), schema(0))?;
    let checks = [
        ("get_schema_by_id", sr::get_schema_by_id(one.id, settings)?.schema == schema(0).schema),
        ("is_compatible_schema", sr::is_compatible_schema(settings, subject(), schema(1))?),
        ("is_compatible_schema, broken", !sr::is_compatible_schema(settings, subject(), schema(2))?),
        ("post_schema", sr::post_schema(settings, subject(), schema(1))?.id > one.id),
        ("get_all_versions", sr::get_all_versions(settings, subject())? == [1, 2]),
        ("get_all_subjects", sr::get_all_subjects(settings)?.contains(&subject())),
    ];
    match checks.into_iter().find(|(_, holds)| !holds) {
        Some((call, _)) => Err(format!("{call}: wrong answer").into()),
        None => Ok(json!({"done": true})),
    }
}

fn supplied(schema: &Value) -> SuppliedSchema {
    let kind = match schema["type"].as_str() {
        Some("AVRO") => SchemaType::Avro,
        Some("JSON") => SchemaType::Json,
        _ => SchemaType::Protobuf,
    };
    let references = schema["references"].as_array().into_iter().flatten();
    let references = references
        .map(|each| SuppliedReference::new(text(&each["name"]), text(&each["subject"]), text(&each["text"])));
    SuppliedSchema::new(None, kind, text(&schema["text"])).with_references(references.collect())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
