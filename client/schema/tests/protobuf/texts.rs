//! Canonical, normalized and serialized texts, and imports.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use protox::file::File;
use strandline_schema::Schema;

use super::{assert_refused, assert_stable, parse, parse_with, proto3};

const ORDER: &str = r#"
// A comment.
syntax = 'proto3';
import public "google/protobuf/empty.proto"; import "google/protobuf/timestamp.proto";
package shop.v1;
option java_package = "com.shop"; option go_package = "shop/v1";
service Shop {
  rpc Watch(Order) returns (stream Order) { option deprecated = true; }
  rpc Ping(google.protobuf.Empty) returns (google.protobuf.Empty);
}
enum State { reserved 9, 4 to 6; NEW = 0; PAID = 2; SENT = 1 [deprecated = true]; }
message Order { /* see docs/*.md */
  oneof payment { string card = 8; Line voucher = 7; }
  message Line { reserved "old"; reserved 5, 2 to 3; string item = 1 [json_name = "item"]; }
  map<string,Line> lines = 0x3;
  optional google.protobuf.Timestamp placed_at = 2;
  repeated sint32 changes = 1 [packed=false, deprecated=true];
  option deprecated = true;
  reserved 100 to max;
}"#;

/// Blank lines inside a nested message keep their indentation. `~` marks the end of such a line.
fn lines(text: &str) -> String {
    text.replace('~', "")
}

fn descriptor(schema: &Schema) -> FileDescriptorProto {
    let bytes = BASE64_STANDARD.decode(schema.formatted("serialized").unwrap()).unwrap();
    FileDescriptorProto::decode(bytes.as_slice()).unwrap()
}

/// Returns what a client sends: the compiler's descriptor, with hidden messages where the fields are.
fn compiled(text: &str) -> String {
    let mut pool = prost_reflect::DescriptorPool::global();
    pool.add_file_descriptor_proto(File::from_source("shop.proto", text).unwrap().into()).unwrap();
    BASE64_STANDARD.encode(pool.get_file_by_name("shop.proto").unwrap().encode_to_vec())
}

#[test]
fn the_canonical_text_keeps_names_and_order_as_they_were_written() {
    let schema = parse(ORDER);
    let expected = r#"syntax = "proto3";
package shop.v1;

import "google/protobuf/timestamp.proto";
import public "google/protobuf/empty.proto";

option java_package = "com.shop";
option go_package = "shop/v1";

message Order {
  reserved 100 to max;

  option deprecated = true;

  map<string, Line> lines = 3;
  optional google.protobuf.Timestamp placed_at = 2;
  repeated sint32 changes = 1 [
    packed = false,
    deprecated = true
  ];

  oneof payment {
    string card = 8;
    Line voucher = 7;
  }

  message Line {
    reserved "old";
    reserved 5, 2 to 3;
  ~
    string item = 1 [json_name = "item"];
  }
}
enum State {
  reserved 9, 4 to 6;
  NEW = 0;
  PAID = 2;
  SENT = 1 [deprecated = true];
}

service Shop {
  rpc Watch (Order) returns (stream Order) {
    option deprecated = true;
  };
  rpc Ping (google.protobuf.Empty) returns (google.protobuf.Empty);
}
"#;
    assert_eq!(schema.canonical_text(), lines(expected));
    assert_eq!(schema.record_name(), Some("shop.v1.Order"));
    assert_stable(&schema, &[]);
    let from_windows = format!("\u{feff}{}", ORDER.replace('\n', "\r\n"));
    assert_eq!(parse(&from_windows).canonical_text(), schema.canonical_text());
}

#[test]
fn the_normalized_text_has_full_names_and_one_order() {
    let expected = r#"syntax = "proto3";
package shop.v1;

import "google/protobuf/timestamp.proto";
import public "google/protobuf/empty.proto";

option go_package = "shop/v1";
option java_package = "com.shop";

message Order {
  reserved 100 to max;

  option deprecated = true;

  repeated sint32 changes = 1 [
    deprecated = true,
    packed = false
  ];
  optional .google.protobuf.Timestamp placed_at = 2;
  map<string, .shop.v1.Order.Line> lines = 3;

  oneof payment {
    .shop.v1.Order.Line voucher = 7;
    string card = 8;
  }

  message Line {
    reserved 2 to 3;
    reserved 5;
    reserved "old";
  ~
    string item = 1;
  }
}
enum State {
  reserved 4 to 6;
  reserved 9;
  NEW = 0;
  SENT = 1 [deprecated = true];
  PAID = 2;
}

service Shop {
  rpc Watch (.shop.v1.Order) returns (stream .shop.v1.Order) {
    option deprecated = true;
  };
  rpc Ping (.google.protobuf.Empty) returns (.google.protobuf.Empty);
}
"#;
    assert_eq!(parse(ORDER).normalized_text(), lines(expected));
    let from_client = parse(&compiled(&ORDER.replace("docs/*.md", "the manual")));
    assert_eq!(from_client.normalized_text(), lines(expected));
    assert!(from_client.canonical_text().contains("map<string, .shop.v1.Order.Line> lines = 3;"));
    assert!(!from_client.canonical_text().contains("json_name"));
}

#[test]
fn proto2_keeps_labels_defaults_groups_and_extensions() {
    let schema = parse(
        r#"syntax = "proto2";
        message Box {
          extensions 100 to 199, 300;
          required string name = 1 [default = "it's \"new\"\n", json_name = "n"];
          optional bytes magic = 2 [default = "\xff\0a"];
          optional group Lid = 3 { optional double size = 1 [default = 1e300]; }
          optional Kind kind = 4 [default = WOOD];
          optional float low = 5 [default = -inf];
          enum Kind { option allow_alias = true; WOOD = 1; TIMBER = 1; LOST = -1; }
        }
        extend Box { optional int32 weight = 101; }
        extend Box { repeated string notes = 100; }"#,
    );
    let expected = r#"syntax = "proto2";

message Box {
  required string name = 1 [
    default = "it\'s \"new\"\n",
    json_name = "n"
  ];
  optional bytes magic = 2 [default = "\377\000a"];
  optional Kind kind = 4 [default = WOOD];
  optional float low = 5 [default = -inf];

  optional group Lid = 3 {
    optional double size = 1 [default = 1e300];
  }

  extensions 100 to 199, 300;

  enum Kind {
    option allow_alias = true;
    WOOD = 1;
    TIMBER = 1;
    LOST = -1;
  }
}

extend Box {
  optional int32 weight = 101;
}
extend Box {
  repeated string notes = 100;
}
"#;
    assert_eq!(schema.canonical_text(), expected);
    let normalized = schema.normalized_text();
    assert!(normalized.starts_with("\nmessage Box {"), "{normalized}");
    assert!(
        normalized
            .ends_with("extend .Box {\n  repeated string notes = 100;\n  optional int32 weight = 101;\n}\n")
    );
    assert_stable(&schema, &[]);
    assert!(!schema.formatted("ignore_extensions").unwrap().contains("exten"));
    assert_eq!(schema.formatted("resolved"), None);
}

#[test]
fn custom_options_stay_as_written_and_are_merged_when_normalized() {
    let schema = parse(&proto3(
        r#"package app; import "google/protobuf/descriptor.proto"; import "confluent/meta.proto";
        message User {
          string name = 1 [(limits).max = 5,
            (confluent.field_meta) = { tags: "PII" tags: "é" doc: 'a' "b" }, (limits).min = -1.5];
          string city = 2 [(confluent.field_meta) = { params: [{key: "b", value: "2"}, <key: "a", value: "1">] }];
        }
        message Limits { int32 max = 1; double min = 2; }
        extend google.protobuf.FieldOptions { Limits limits = 5000; }"#,
    ));
    let written = r#"  string name = 1 [
    (limits).max = 5,
    (confluent.field_meta) = {
      tags: [
        "PII",
        "é"
      ],
      doc: "ab"
    },
    (limits).min = -1.5
  ];"#;
    assert!(schema.canonical_text().contains(written), "{}", schema.canonical_text());
    let merged =
        "    (app.limits) = {\n      max: 5,\n      min: -1.5\n    },\n    (confluent.field_meta) = {";
    assert!(schema.normalized_text().contains(merged), "{}", schema.normalized_text());
    assert_stable(&schema, &[]);
    let reduced = schema.formatted("ignore_extensions").unwrap();
    assert!(reduced.contains("PII") && !reduced.contains("(limits)"), "{reduced}");
}

#[test]
fn a_list_as_the_value_of_an_option_stands_for_one_option_for_each_item() {
    let field = |options: &str| {
        parse(&proto3(&format!("import 'confluent/meta.proto'; message M {{ string a = 1 [{options}]; }}")))
    };
    let listed = field(
        "(confluent.field_meta).tags = ['=[', 'B'], (confluent.field_meta).rules = [{ name: 'r' }], (other) = [1, X]",
    );
    let written = "(confluent.field_meta).tags = [\n      \"=[\",\n      \"B\"\n    ],";
    assert!(listed.canonical_text().contains(written), "{}", listed.canonical_text());
    assert_eq!(parse(listed.canonical_text()).canonical_text(), listed.canonical_text());
    let plain =
        field("(confluent.field_meta) = { tags: ['=[', 'B'] rules { name: 'r' } }, (other) = 1, (other) = X");
    assert_eq!(listed.normalized_text(), plain.normalized_text());
}

#[test]
fn an_undefined_option_and_its_missing_import_are_kept_and_do_not_hide_tags() {
    let schema = parse(&proto3(
        r#"import "validate/validate.proto";
        message User { string name = 1 [(validate.rules).string.min_len = 1, (confluent.field_meta).tags = "PII"]; }"#,
    ));
    for text in [schema.canonical_text(), &schema.normalized_text()] {
        assert!(
            text.contains("validate/validate.proto") && text.contains("(validate.rules).string.min_len = 1")
        );
    }
    assert_eq!(descriptor(&schema).dependency, ["confluent/meta.proto"]);
    assert!(parse(&schema.formatted("serialized").unwrap()).canonical_text().contains("PII"));
    assert_refused(&proto3("message M { string a = 1 [(confluent.field_meta).tagz = 'PII']; }"), &[], "tagz");
}

#[test]
fn a_descriptor_keeps_the_entry_of_a_map_only_where_a_message_path_counts_it() {
    let text = proto3("message Outer { map<string, int32> counts = 1; message Inner { bool on = 1; } }");
    let written = parse(&text);
    let sent = parse(&compiled(&text));
    assert!(sent.canonical_text().contains("message CountsEntry {\n    option map_entry = true;"));
    assert_eq!(sent.normalized_text(), written.normalized_text());
    for (schema, index, order) in
        [(written, 0, ["Inner", "CountsEntry"]), (sent, 2, ["CountsEntry", "Inner"])]
    {
        assert_eq!(schema.encode(r#"{"on":true}"#, Some("Outer.Inner")).unwrap(), [4, 0, index, 8, 1]);
        assert_eq!(
            schema.decode(&schema.encode(r#"{"counts":{"a":1}}"#, None).unwrap()).unwrap().json,
            r#"{"counts":{"a":1}}"#
        );
        let nested = &descriptor(&schema).message_type[0].nested_type;
        assert_eq!(nested.iter().map(DescriptorProto::name).collect::<Vec<_>>(), order);
        assert_stable(&schema, &[]);
    }
}

#[test]
fn references_resolve_as_texts_and_descriptors_and_through_public_imports() {
    let money = compiled(&proto3("package base; message Money { map<string, int64> units = 1; }"));
    let imports = [
        ("base/money.proto", money.as_str()),
        ("base/all.proto", "syntax = 'proto3'; import public 'base/money.proto';"),
        ("all.proto", "syntax = 'proto3'; import public 'base/all.proto';"),
        ("unused.proto", "not even a schema"),
    ];
    let schema = parse_with(&proto3("import 'all.proto'; message Bill { base.Money total = 1; }"), &imports);
    let json = r#"{"total":{"units":{"EUR":12}}}"#;
    assert_eq!(schema.decode(&schema.encode(json, None).unwrap()).unwrap().json, json);
    let file = descriptor(&schema);
    assert_eq!((file.name(), file.dependency[0].as_str()), ("default", "all.proto"));
    assert_eq!(file.message_type[0].field[0].type_name(), ".base.Money");
    assert_eq!(file.source_code_info, None);

    let reexport = parse_with(imports[1].1, &imports[..1]);
    assert_eq!(reexport.record_name(), Some("base.Money"));
    assert_eq!(reexport.decode(&[0]).unwrap().json, r#"{"units":{}}"#);
}

#[test]
fn every_built_in_file_can_be_imported_without_a_reference() {
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
                  money month phone_number postal_address quaternion timeofday";
    let mut files: Vec<_> = google.split(' ').map(|name| format!("google/type/{name}.proto")).collect();
    let others = "confluent/meta confluent/type/decimal confluent/type/variant google/protobuf/api";
    files.extend(others.split(' ').map(|name| format!("{name}.proto")));
    let imports: String = files.iter().map(|name| format!("import '{name}';")).collect();
    let text =
        proto3(&format!("{imports} message M {{ google.type.Money a = 1; confluent.type.Decimal b = 2; }}"));
    assert_eq!(descriptor(&parse(&text)).dependency, files);

    let own = [(
        "google/type/money.proto",
        "syntax = 'proto3'; package google.type; message Money { bool own = 1; }",
    )];
    assert!(parse_with(&text, &own).encode(r#"{"a":{"own":true}}"#, None).is_ok());
}

#[test]
fn an_invalid_text_is_refused_with_its_place_and_cause() {
    for (text, says) in [
        ("syntax = 'proto3';\nmessage M {\n  string a 1;\n}", "line 3, column 12: expected '='"),
        (
            "syntax = 'proto3';\nmessage M {\n  int32 a = 1;\n  int32 b = 1;\n}",
            "line 4: field number '1' is already used",
        ),
        (
            "syntax = 'proto3'; import 'Cargo.toml'; message M { Other a = 1; }",
            "'Cargo.toml' is not among the references",
        ),
        ("syntax = 'proto3'; message M { reserved 1 to 5, 3; }", "the number 3 in two"),
        ("syntax = 'proto3'; message M { option map_entry = true; }", "map_entry"),
        ("syntax = 'proto3'; /* message M {}", "a comment does not end"),
        ("syntax = 'proto4'; message M {}", "proto4"),
        ("syntax = 'proto3'; // Nothing.", "it defines nothing"),
        ("", "it defines nothing"),
        ("bm90IGEgZGVzY3JpcHRvcg==", "neither a .proto file nor a file descriptor"),
        (r#"{"type": "string"}"#, "line 1, column 1"),
    ] {
        assert_refused(text, &[], says);
    }
    let text = proto3("import 'a.proto'; message M {}");
    assert_refused(&text, &[("a.proto", "message {")], "in the import 'a.proto': line 1");
    assert_refused(
        &text,
        &[("a.proto", "import 'b.proto';"), ("b.proto", "import 'a.proto';")],
        "imports itself",
    );
}
