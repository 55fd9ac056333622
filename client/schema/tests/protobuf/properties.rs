//! Properties of generated and of damaged schemas and records.

use std::fmt::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proptest::collection::vec;
use proptest::prelude::*;
use strandline_schema::Policy;

use super::{assert_stable, parse, try_parse};

/// Writes a valid file, with each decision taken from a list of numbers.
struct Generator {
    choices: std::vec::IntoIter<u8>,
    proto3: bool,
    names: usize,
    text: String,
}

impl Generator {
    fn file(choices: Vec<u8>, proto3: bool) -> String {
        let mut this = Generator { choices: choices.into_iter(), proto3, names: 0, text: String::new() };
        let syntax = if proto3 { "syntax = 'proto3';" } else { this.pick(&["", "syntax = 'proto2';"]) };
        let package = this.pick(&["", "package a;", "package a.b_c;"]);
        let option = this.pick(&["", "option optimize_for = SPEED;", r"option java_package = 'é\t\'\x01';"]);
        this.text = format!("{syntax} {package} {option} import 'confluent/meta.proto'; message Top {{");
        this.body(0);
        this.text + "} enum Color { NONE = 0; LOST = -1; RED = 5; reserved 'OLD'; reserved 9 to max; }"
    }

    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        options[usize::from(self.choices.next().unwrap_or(0)) % options.len()]
    }

    fn body(&mut self, depth: usize) {
        loop {
            self.names += 1;
            // Multiplying by a unit modulo a prime gives distinct numbers in no order.
            let name = self.names;
            let number = 3 * (self.names * 37 % 1009) + 1;
            let kind = self.pick(&["int32", "sfixed64", "string", "bytes", "double", "bool", "Top", "Color"]);
            let option = self.pick(&[
                "",
                "[deprecated = true]",
                &format!("[json_name = 'j{name}', deprecated = false]"),
                "[(confluent.field_meta) = { tags: ['b', 'a'] params { key: 'z' value: '1' } params { key: 'y' } }]",
                "[(confluent.field_meta).doc = '\\\\ // /*']",
            ]).to_owned();
            let label = self.pick(&[if self.proto3 { "" } else { "required" }, "optional", "repeated"]);
            let statement = match self.pick(&[0, 1, 1, 1, 2, 3, 4, 5, 6]) {
                0 => return,
                1 => format!("{label} {kind} my_field_{name} = {number} {option};"),
                2 => format!("map<sint64, {kind}> _map_{name} = {number} {option};"),
                3 => format!(
                    "oneof o{name} {{ {kind} b{name} = {} {option}; bool a{name} = {number}; }}",
                    number + 1
                ),
                4 => format!("reserved {}, {number} to {}; reserved 'r{name}';", number + 2, number + 1),
                5 if depth < 4 => {
                    let is_group = !self.proto3 && self.pick(&[false, true]);
                    let (head, tail) = if is_group {
                        ("optional group", format!("= {number}"))
                    } else {
                        ("message", String::new())
                    };
                    write!(self.text, "{head} N{name} {tail} {{").unwrap();
                    self.body(depth + 1);
                    "}".to_owned()
                }
                _ if self.proto3 => format!("enum E{name} {{ V{name} = 0; }} // }}"),
                _ => format!(
                    "extensions {number}; optional double d{name} = {} [default = -2.5e-9];",
                    number + 1
                ),
            };
            writeln!(self.text, "{statement}").unwrap();
        }
    }
}

fn file() -> impl Strategy<Value = String> {
    (vec(any::<u8>(), 0..120), any::<bool>()).prop_map(|(choices, proto3)| Generator::file(choices, proto3))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn printing_is_a_fixed_point_and_a_descriptor_finds_the_same_schema(text in file()) {
        let schema = parse(&text);
        assert_stable(&schema, &[]);
        let normalized = parse(&schema.normalized_text());
        prop_assert_eq!(normalized.problems_reading(&schema, Policy::Strict), Vec::<String>::new());
        prop_assert_eq!(schema.problems_reading(&normalized, Policy::Strict), Vec::<String>::new());
    }

    #[test]
    fn a_damaged_descriptor_is_refused_or_has_a_stable_text(text in file(), at: usize, byte: u8) {
        let mut bytes = BASE64_STANDARD.decode(parse(&text).formatted("serialized").unwrap()).unwrap();
        let at = at % bytes.len();
        bytes[at] = byte;
        if let Ok(schema) = try_parse(&BASE64_STANDARD.encode(bytes), &[]) {
            let again = parse(schema.canonical_text());
            prop_assert_eq!(again.canonical_text(), schema.canonical_text());
        }
    }
}

#[test]
fn any_bytes_are_refused_or_keep_their_value_through_json() {
    let schema = parse(
        "syntax = 'proto3'; import 'google/protobuf/struct.proto';
        message M { sint32 a = 1; repeated M b = 2; map<uint32, float> c = 3; oneof o { bytes d = 4; int32 e = 5; }
          google.protobuf.Value f = 6; repeated bool g = 7; }",
    );
    let byte = prop_oneof![0u8..4, prop::sample::select(vec![8u8, 18, 26, 34, 40, 50, 56, 58]), any::<u8>()];
    let field = (prop::sample::select(vec![8u8, 18, 26, 34, 40, 50, 56, 58]), vec(byte, 0..3)).prop_map(
        |(key, content)| {
            [vec![key, content.len() as u8], if key & 7 == 2 { content } else { vec![] }].concat()
        },
    );
    proptest!(|(fields in vec(field, 0..4))| {
        if let Ok(decoded) = schema.decode(&[vec![0], fields.concat()].concat()) {
            prop_assert_eq!(schema.decode(&schema.encode(&decoded.json, None).unwrap()).unwrap(), decoded);
        }
    });
}
