//! The SDK's typed serializers against a real node.

use crate::common::SingleNode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strandline_client::schemas::codec::{
    Codec, CodecError, Deserializer, Part, Serializer, SubjectNameStrategy,
};
use strandline_client::schemas::{SchemaContent, SchemaFilter, SchemaReference, SchemaType, code};
use strandline_client::{Client, Header, NewTopic, OffsetSpec, ReadOptions, Record, TopicPartition};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    order_id: i64,
    weight: f64,
    note: Option<String>,
    price: Price,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Price {
    cents: i32,
}

/// Returns an order whose numbers change if they pass through a careless conversion.
fn order() -> Order {
    Order { order_id: (1 << 53) + 1, weight: 0.123_456_789_012_345_67, note: None, price: Price { cents: 0 } }
}

/// Returns for each type the name of the reference, the schema of the price, and that of the order.
fn texts(kind: SchemaType) -> [&'static str; 3] {
    match kind {
        SchemaType::Avro => [
            "shop.Price",
            r#"{"type":"record","name":"shop.Price","fields":[{"name":"cents","type":"int"}]}"#,
            r#"{"type":"record","name":"shop.Order","fields":[{"name":"order_id","type":"long"},
              {"name":"weight","type":"double"},{"name":"note","type":["null","string"]},
              {"name":"price","type":"shop.Price"}]}"#,
        ],
        SchemaType::Protobuf => [
            "price.proto",
            "syntax = 'proto3'; package shop; message Price { int32 cents = 1; }",
            "syntax = 'proto3'; package shop; import 'price.proto';
             message Order { int64 order_id = 1; double weight = 2; optional string note = 3; Price price = 4; }
             message Refund { int32 cents = 1; }",
        ],
        _ => [
            "price.json",
            r#"{"type":"object","properties":{"cents":{"type":"integer"}},"required":["cents"]}"#,
            r#"{"title":"shop.Order","type":"object","required":["order_id"],
              "properties":{"order_id":{"type":"integer"},"price":{"$ref":"price.json"}}}"#,
        ],
    }
}

fn order_schema(kind: SchemaType) -> SchemaContent {
    let [name, _, text] = texts(kind);
    SchemaContent::new(kind, text).reference(SchemaReference::new(name, format!("price-{kind}"), 1))
}

#[test]
fn typed_records_are_written_and_read_with_schemas_of_the_registry() {
    let single = SingleNode::start(&[]);
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client =
            crate::common::client_builder().bootstrap(&single.cli.bootstrap).connect().await.unwrap();
        let codec = Codec::new(client.schemas());
        each_type_passes_through_a_topic(&client, &codec).await;
        strategies_name_the_subject(&client, &codec).await;
        a_header_names_the_schema(&codec).await;
        a_reader_schema_fills_in_defaults(&codec).await;
        a_context_has_its_own_ids(&client, &codec).await;
        refusals_name_their_cause(&codec).await;
    });
}

async fn each_type_passes_through_a_topic(client: &Client, codec: &Codec) {
    let producer = client.producer().build().unwrap();
    for &kind in SchemaType::ALL {
        let topic = &format!("orders-{kind}");
        let checked =
            NewTopic::new(topic.as_str()).partitions(1).config("confluent.value.schema.validation", "true");
        client.admin().create_topic(checked).await.unwrap();
        let price = SchemaContent::new(kind, texts(kind)[1]);
        client.schemas().register(&format!("price-{kind}"), &price).await.unwrap();

        let value = Serializer::register(codec, order_schema(kind)).serialize(topic, &order()).await.unwrap();
        for other in [Serializer::look_up(codec, order_schema(kind)), Serializer::latest(codec)] {
            assert_eq!(other.serialize(topic, &order()).await.unwrap(), value, "{other:?}");
        }
        let key = Serializer::register(codec, price)
            .part(Part::Key)
            .serialize(topic, &order().price)
            .await
            .unwrap();
        producer.send_and_wait(Record::to(topic.as_str()).key(key.clone()).value(value)).await.unwrap();
        producer.send_and_wait(Record::to(topic.as_str()).key(key)).await.unwrap();

        let partition = TopicPartition::new(topic.as_str(), 0);
        let records =
            client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await.unwrap().records;
        let fresh = Codec::new(client.schemas());
        let orders = Deserializer::<Order>::new(&fresh);
        assert_eq!(orders.value(&records[0]).await.unwrap(), Some(order()), "{kind}");
        assert_eq!(orders.value(&records[1]).await.unwrap(), None);
        assert_eq!(Deserializer::new(&fresh).key(&records[1]).await.unwrap(), Some(order().price));
    }
    producer.close().await.unwrap();
}

async fn strategies_name_the_subject(client: &Client, codec: &Codec) {
    let orders = Serializer::register(codec, order_schema(SchemaType::Avro));
    orders.subject_name_strategy(SubjectNameStrategy::RecordName).serialize("shop", &order()).await.unwrap();
    let refunds = Serializer::register(codec, order_schema(SchemaType::Protobuf))
        .subject_name_strategy(SubjectNameStrategy::TopicRecordName)
        .record_name("shop.Refund");
    let refund = refunds.serialize("shop", &Price { cents: 5 }).await.unwrap();
    let decoded = codec.decode(Part::Value, &refund, &[]).await.unwrap();
    assert_eq!((decoded.json.as_str(), decoded.message.as_deref()), (r#"{"cents":5}"#, Some("shop.Refund")));
    let subjects = client.schemas().subjects(SchemaFilter::prefix("shop")).await.unwrap();
    assert_eq!(subjects, ["shop-shop.Refund", "shop.Order"]);
}

async fn a_header_names_the_schema(codec: &Codec) {
    let schema = codec.by_subject("orders-PROTOBUF-value", Some(1)).await.unwrap();
    let framed = schema.encode(r#"{"cents":5}"#, Some("Refund")).unwrap();
    let (path, data) = framed[5..].split_at(2);
    let by_guid = [&[1], &schema.guid.as_bytes()[..], path].concat();
    for (header, guid) in [(by_guid, Some(schema.guid)), (framed[..7].to_vec(), None)] {
        let headers = [Header::new("__value_schema_id", Some(header.into()))];
        let decoded = codec.decode(Part::Value, data, &headers).await.unwrap();
        assert_eq!((decoded.id, decoded.guid, decoded.json.as_str()), (schema.id, guid, r#"{"cents":5}"#));
        assert!(matches!(codec.decode(Part::Key, data, &headers).await, Err(CodecError::NoSchemaId)));
    }
}

async fn a_reader_schema_fills_in_defaults(codec: &Codec) {
    let payload = Serializer::latest(codec).serialize("orders-AVRO", &order()).await.unwrap();
    let mut reader = order_schema(SchemaType::Avro);
    reader.text = r#"{"type":"record","name":"shop.Order","fields":[{"name":"price","type":"shop.Price"},
        {"name":"count","type":"int","default":1}]}"#
        .to_owned();
    let newer = Deserializer::<Value>::with_reader(codec, &reader).await.unwrap();
    assert_eq!(
        newer.deserialize(Part::Value, &payload, &[]).await.unwrap(),
        json!({"price": {"cents": 0}, "count": 1})
    );
    let not_avro = Deserializer::<Value>::with_reader(codec, &order_schema(SchemaType::Protobuf)).await;
    assert!(matches!(not_avro, Err(CodecError::Schema(_))));
}

async fn a_context_has_its_own_ids(client: &Client, codec: &Codec) {
    let other = Codec::in_context(client.schemas(), "other");
    let names = Serializer::<str>::register(&other, SchemaContent::new(SchemaType::Avro, r#""string""#));
    let payload = names.serialize("names", "ann").await.unwrap();
    assert_eq!(payload, b"\0\0\0\0\x01\x06ann");
    assert_eq!(other.decode(Part::Value, &payload, &[]).await.unwrap().json, r#""ann""#);
    assert_eq!(codec.by_subject(":.other:names-value", None).await.unwrap().id, 1);
    assert_eq!(codec.by_id(1).await.unwrap().schema.record_name(), Some("shop.Price"));
}

async fn refusals_name_their_cause(codec: &Codec) {
    let text = SchemaContent::new(SchemaType::Avro, r#""string""#);
    let incompatible = Serializer::<str>::register(codec, text.clone()).serialize("orders-AVRO", "a").await;
    assert!(
        matches!(incompatible, Err(CodecError::Registry(error)) if error.registry_code() == Some(code::INCOMPATIBLE))
    );
    let absent = Serializer::<str>::look_up(codec, text).serialize("orders-AVRO", "a").await;
    assert!(matches!(absent, Err(CodecError::UnknownSchema(_))), "{absent:?}");

    // As `null`, Protobuf would take the number for 0.
    let nan =
        Serializer::latest(codec).serialize("orders-PROTOBUF", &Order { weight: f64::NAN, ..order() }).await;
    assert!(matches!(&nan, Err(CodecError::Data(text)) if text.contains("NaN")), "{nan:?}");
    let other_type = Serializer::latest(codec).serialize("orders-PROTOBUF", &order().price).await;
    assert!(
        matches!(&other_type, Err(CodecError::Data(text)) if text.contains("no field 'cents'")),
        "{other_type:?}"
    );

    let prices = Deserializer::<Price>::new(codec);
    let payload = Serializer::latest(codec).serialize("orders-JSON", &order()).await.unwrap();
    let misfit = prices.deserialize(Part::Value, &payload, &[]).await;
    assert!(
        matches!(&misfit, Err(CodecError::Data(text)) if text.contains("missing field `cents`")),
        "{misfit:?}"
    );
    assert!(matches!(prices.deserialize(Part::Value, b"{}", &[]).await, Err(CodecError::NoSchemaId)));
    for unknown in [b"\0\0\0\x09\x09", b"\0\xff\xff\xff\xff"] {
        assert!(matches!(
            prices.deserialize(Part::Value, unknown, &[]).await,
            Err(CodecError::UnknownSchema(_))
        ));
    }
}
