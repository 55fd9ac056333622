//! Serializers for Rust types. A type must have the field names of the schema.

use super::cache::LIFETIME;
use super::{Codec, CodecError, Part, ResolvedSchema, Schema, SchemaType, finite};
use crate::schemas::{SchemaContent, SchemaQuery};
use crate::types::{ConsumerRecord, Header};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;
use strandline_schema::{TypedOptions, payload};
use tokio::time::{Instant, timeout};

/// Most topics whose schema a serializer remembers.
const MAX_TOPICS: usize = 10_000;
/// Longest wait for the registry if the topic has a schema already.
const REFRESH_WAIT: Duration = Duration::from_secs(2);

/// How the subject of a schema is named. The variants are Confluent's strategies of the same names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubjectNameStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    #[default]
    TopicName,
    /// The full name of the Avro record or Protobuf message, or the title of the JSON Schema.
    RecordName,
    /// The topic, `-`, and the record's name.
    TopicRecordName,
}

#[derive(Debug)]
enum Source {
    Register(SchemaContent),
    LookUp(SchemaContent),
    Latest,
}

/// Turns values of `T` into keys or values of records.
///
/// It asks the cluster for the first record of each topic, and again once a minute. While the registry is
/// unavailable, it keeps the schema that it has. Tasks can share it in an `Arc`.
///
/// The type needs the schema's field names. In Protobuf, their JSON names such as `orderId` work too. The rules of a
/// schema, such as the encryption of fields, are not executed. A [`Deserializer`] for the same type returns an equal
/// value, because each field gets the form that its Rust type asks for:
///
/// | Type in the schema | Rust types |
/// |---|---|
/// | Avro `decimal`, `big-decimal` | `rust_decimal::Decimal`, `BigDecimal`, `String`, integers, `f64` |
/// | Avro `date`, `time-*`, `timestamp-*`, `local-timestamp-*` | the matching type of `chrono` or `jiff`, a `String` as in RFC 3339, or the stored `i32` or `i64` |
/// | Avro `uuid` | `Uuid`, `String` |
/// | `bytes`, Avro `fixed` and `duration` | `Vec<u8>`, `[u8; N]`, byte buffers such as `Bytes`, a `String` in base64, `Uuid` |
/// | `enum` | an enum with unit variants, `String`; in Protobuf also `i32` |
/// | Avro union | `Option`, the type of one branch, an untagged enum, or an enum whose variants are named like the branches, such as `Long(i64)`, or `Paid(Paid)` for `shop.Paid` |
/// | Protobuf `Timestamp` | `chrono::DateTime`, `jiff::Timestamp`, `String` |
/// | Protobuf `Duration` | `std::time::Duration`, `chrono::TimeDelta`, `jiff::SignedDuration`, `String` |
/// | JSON Schema | the type's form in `serde_json`; decimal types also read a `number` exactly |
///
/// This also holds with `#[serde(flatten)]` and in enums with `tag` or `untagged`, where a record may be read several
/// times. A value that does not fit causes an error with the name of its field, even in a flattened `Option`. A decimal
/// with too many digits is refused. NaN and infinite numbers can be read, but not written.
///
/// The schema cannot keep these values, so they do not come back equal:
///
/// * A `float` rounds numbers to 24 bits, and a `double` to 53 bits; see `exact_numbers`.
/// * A type with fewer digits than the stored number rounds it. `rust_decimal` holds 28 digits, and `BigDecimal`
///   all.
/// * A `String` comes back in the schema's spelling: `19.9` in a decimal with the scale 2 becomes `19.90`.
/// * A Protobuf field without presence cannot store `None`, and returns its default value.
/// * Two values that have the same record are read as one of them. Examples are two variants of an untagged enum that
///   both accept the value, and `None` and `Some` of a flattened part whose fields are all optional.
///
/// serde hides these mismatches from the reader:
///
/// * A flattened `Option` is `None` if a parser refuses a text in it, such as a string that is no date, or if it
///   rejects only a zero or an empty value. Within an untagged enum, it can be `None` for other mismatches too.
/// * The reader checks at least 512 times whether a part was dropped or a Protobuf name was missed, and far more often
///   in a small record. More than a thousand members with untagged enums can use up these checks.
/// * The variants in one list must agree on a Protobuf field's name, and on whether a field is an untagged enum.
/// * Behind these attributes, an application's own type that accepts numbers and strings gets a `double` or a JSON
///   `number` as an `f64` if that has the same digits.
///
/// Behind these attributes, each fraction and each value of bytes takes further reads of a part of the record. They
/// offer other forms of the value, so `Deserialize` should have no side effects. If thousands of such values can only
/// be read together, as in a list that checks its length, the first ones of each field decide: the call fails if one of
/// them is a decimal type or a byte buffer, and otherwise the others get an `f64` or base64.
///
/// A `serde_json::Value` gets the same JSON as `Codec::decode` returns, except that a decimal which an `f64` would
/// alter is a string.
///
/// ```no_run
/// use strandline_client::Record;
/// use strandline_client::schemas::codec::{Codec, CodecError, Serializer};
/// use strandline_client::schemas::{SchemaContent, SchemaType};
///
/// #[derive(serde::Serialize)]
/// struct Order {
///     id: i64,
/// }
/// # async fn run(client: strandline_client::Client) -> Result<(), CodecError> {
/// let schema = SchemaContent::new(SchemaType::Protobuf, "syntax = 'proto3'; message Order { int64 id = 1; }");
/// let orders = Serializer::register(&Codec::new(client.schemas()), schema);
/// let record = Record::to("orders").value(orders.serialize("orders", &Order { id: 7 }).await?);
/// # Ok(()) }
/// ```
pub struct Serializer<T: ?Sized> {
    codec: Codec,
    source: Source,
    part: Part,
    strategy: SubjectNameStrategy,
    record_name: Option<String>,
    options: TypedOptions,
    /// The schema of each topic, and when it expires.
    topics: Mutex<BTreeMap<String, (ResolvedSchema, Instant)>>,
    value: PhantomData<fn(&T)>,
}

impl<T: Serialize + ?Sized> Serializer<T> {
    /// Writes with `schema`, and registers it if the subject lacks it.
    pub fn register(codec: &Codec, schema: SchemaContent) -> Self {
        Self::new(codec, Source::Register(schema))
    }

    /// Writes with `schema`, which the subject must have already.
    pub fn look_up(codec: &Codec, schema: SchemaContent) -> Self {
        Self::new(codec, Source::LookUp(schema))
    }

    /// Writes with the latest version of the subject.
    pub fn latest(codec: &Codec) -> Self {
        Self::new(codec, Source::Latest)
    }

    fn new(codec: &Codec, source: Source) -> Self {
        Serializer {
            codec: codec.clone(),
            source,
            part: Part::Value,
            strategy: SubjectNameStrategy::default(),
            record_name: None,
            options: TypedOptions::default(),
            topics: Mutex::default(),
            value: PhantomData,
        }
    }

    /// Sets whether keys or values are written, which decides the subject. Default: values.
    #[must_use]
    pub fn part(self, part: Part) -> Self {
        Serializer { part, topics: Mutex::default(), ..self }
    }

    /// Sets how the subject is named. Default: after the topic.
    #[must_use]
    pub fn subject_name_strategy(self, strategy: SubjectNameStrategy) -> Self {
        Serializer { strategy, topics: Mutex::default(), ..self }
    }

    /// Sets the record's full name for the subject. With Protobuf it also selects the message. Default: the name of
    /// the schema's record or first message.
    #[must_use]
    pub fn record_name(self, name: impl Into<String>) -> Self {
        Serializer { record_name: Some(name.into()), topics: Mutex::default(), ..self }
    }

    /// Sets whether a time that is more precise than its Avro type loses the further digits, such as the nanoseconds of
    /// the current time in a `timestamp-millis`. Default: it is refused, because it would be read as another value.
    #[must_use]
    pub fn truncate_times(mut self, on: bool) -> Self {
        self.options.truncate_times = on;
        self
    }

    /// Sets whether an integer or a decimal that a `float` or a `double` of the schema may alter is refused, such as an
    /// `i64` of more than 53 bits. Default: it is rounded, and a [`Deserializer`] refuses to read it as an integer.
    #[must_use]
    pub fn exact_numbers(mut self, on: bool) -> Self {
        self.options.exact_numbers = on;
        self
    }

    /// Returns the payload for a record of `topic`.
    ///
    /// # Errors
    /// [`CodecError::Data`] if the value does not match the schema, or has a NaN or an infinite number.
    /// [`CodecError::Registry`] if the schema is refused, such as an incompatible one.
    /// [`CodecError::UnknownSchema`] if it is not to be registered and the subject lacks it.
    pub async fn serialize(&self, topic: &str, value: &T) -> Result<Vec<u8>, CodecError> {
        let unwritable = |error| CodecError::Data(format!("cannot serialize the value: {error}"));
        let json = serde_json::to_string(value).map_err(unwritable)?;
        if json.contains("null") {
            finite::check(value).map_err(unwritable)?;
        }
        let writer = self.schema_of(topic).await?;
        let message = self.record_name.as_deref().filter(|_| writer.schema.kind() == SchemaType::Protobuf);
        let body = writer.schema.encode_typed(&json, message, self.options);
        Ok(payload::frame(writer.id, &body.map_err(|error| writer.mismatch(error))?))
    }

    async fn schema_of(&self, topic: &str) -> Result<ResolvedSchema, CodecError> {
        let now = Instant::now();
        let previous = match self.topics.lock().get_mut(topic) {
            Some((schema, expires)) if now < *expires => return Ok(schema.clone()),
            Some((schema, expires)) => {
                // Other tasks continue while this one asks.
                *expires = now + LIFETIME;
                Some(schema.clone())
            }
            None => None,
        };
        let Some(previous) = previous else { return self.fetch(topic).await };
        match timeout(REFRESH_WAIT, self.fetch(topic)).await {
            Ok(Ok(schema)) => Ok(schema),
            Ok(Err(CodecError::Registry(error))) if error.is_retriable() => Ok(previous),
            Err(_) => {
                tracing::warn!(
                    topic,
                    "the registry did not respond within {REFRESH_WAIT:?}; keeping the schema"
                );
                Ok(previous)
            }
            Ok(Err(error)) => {
                self.topics.lock().remove(topic);
                Err(error)
            }
        }
    }

    /// Asks the cluster for the schema of a topic, and remembers it.
    async fn fetch(&self, topic: &str) -> Result<ResolvedSchema, CodecError> {
        let subject = self.codec.qualified(&self.subject(topic).await?);
        // The registry's text decides, because readers count Protobuf's messages in it.
        let query = match &self.source {
            Source::Register(content) => {
                let registered = self.codec.schemas.register(&subject, content).await?.schema;
                SchemaQuery::id_in(&registered.subject, registered.id)
            }
            Source::LookUp(content) => SchemaQuery::content(&subject, content),
            Source::Latest => SchemaQuery::version(&subject, crate::schemas::Version::Latest),
        };
        let schema = self.codec.by_query(query).await?;
        let mut topics = self.topics.lock();
        if topics.len() >= MAX_TOPICS && !topics.contains_key(topic) {
            topics.clear();
        }
        topics.insert(topic.to_owned(), (schema.clone(), Instant::now() + LIFETIME));
        Ok(schema)
    }

    async fn subject(&self, topic: &str) -> Result<String, CodecError> {
        Ok(match (self.strategy, self.part) {
            (SubjectNameStrategy::TopicName, Part::Key) => format!("{topic}-key"),
            (SubjectNameStrategy::TopicName, Part::Value) => format!("{topic}-value"),
            (SubjectNameStrategy::RecordName, _) => self.name().await?,
            (SubjectNameStrategy::TopicRecordName, _) => format!("{topic}-{}", self.name().await?),
        })
    }

    async fn name(&self) -> Result<String, CodecError> {
        let name = match (&self.record_name, &self.source) {
            (None, Source::Register(content) | Source::LookUp(content)) => {
                self.codec.parse(content).await?.record_name().map(str::to_owned)
            }
            (given, _) => given.clone(),
        };
        let advice = "the subject is named after the record, but its name is unknown; set record_name";
        name.ok_or_else(|| CodecError::Schema(advice.to_owned()))
    }
}

impl<T: ?Sized> fmt::Debug for Serializer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serializer")
            .field("source", &self.source)
            .field("part", &self.part)
            .field("strategy", &self.strategy)
            .finish_non_exhaustive()
    }
}

/// Turns keys or values of records into values of `T`, whichever schema each was written with.
///
/// ```no_run
/// use strandline_client::schemas::codec::{Codec, CodecError, Deserializer};
///
/// #[derive(serde::Deserialize)]
/// struct Order {
///     id: i64,
/// }
/// # use strandline_client::{Client, ConsumerRecord};
/// # async fn run(client: Client, record: ConsumerRecord) -> Result<(), CodecError> {
/// let orders = Deserializer::<Order>::new(&Codec::new(client.schemas()));
/// if let Some(order) = orders.value(&record).await? {
///     println!("order {}", order.id);
/// }
/// # Ok(()) }
/// ```
pub struct Deserializer<T> {
    codec: Codec,
    reader: Option<Schema>,
    value: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Deserializer<T> {
    /// Reads each record with the fields of the schema that wrote it.
    pub fn new(codec: &Codec) -> Self {
        Deserializer { codec: codec.clone(), reader: None, value: PhantomData }
    }

    /// Reads Avro records as the schema `reader` sees them: with its defaults for fields that the writer lacked, and
    /// with its names for renamed ones. `reader` need not be registered.
    ///
    /// # Errors
    /// Those of [`Codec::parse`], and [`CodecError::Schema`] if `reader` is not Avro.
    pub async fn with_reader(codec: &Codec, reader: &SchemaContent) -> Result<Self, CodecError> {
        let reader = codec.parse(reader).await?;
        if reader.kind() != SchemaType::Avro {
            let advice = "only Avro has reader schemas; give new fields of other types #[serde(default)]";
            return Err(CodecError::Schema(advice.to_owned()));
        }
        Ok(Deserializer { reader: Some(reader), ..Self::new(codec) })
    }

    /// Returns a record's value, or `None` for a tombstone.
    ///
    /// # Errors
    /// Those of [`Deserializer::deserialize`].
    pub async fn value(&self, record: &ConsumerRecord) -> Result<Option<T>, CodecError> {
        let Some(payload) = &record.value else { return Ok(None) };
        self.deserialize(Part::Value, payload, &record.headers).await.map(Some)
    }

    /// Returns a record's key, if it has one.
    ///
    /// # Errors
    /// Those of [`Deserializer::deserialize`].
    pub async fn key(&self, record: &ConsumerRecord) -> Result<Option<T>, CodecError> {
        let Some(payload) = &record.key else { return Ok(None) };
        self.deserialize(Part::Key, payload, &record.headers).await.map(Some)
    }

    /// Reads a key or a value whose record has these headers.
    ///
    /// # Errors
    /// Every [`CodecError`]. After [`CodecError::Registry`], try the same record again instead of skipping it.
    pub async fn deserialize(&self, part: Part, payload: &[u8], headers: &[Header]) -> Result<T, CodecError> {
        let (writer, _, body) = self.codec.writer_of(part, payload, headers).await?;
        let decoded = match &self.reader {
            Some(reader) => reader.decode_typed_written_with(&writer.schema, &body),
            None => writer.schema.decode_typed(&body),
        };
        decoded
            .map_err(|error| CodecError::Data(format!("cannot read data of schema {}: {error}", writer.id)))
    }
}

impl<T> fmt::Debug for Deserializer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deserializer").field("reader", &self.reader).finish_non_exhaustive()
    }
}
