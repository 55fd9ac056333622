//! All seven levels of compatibility for all three types.

use super::register;
use crate::common::http;
use serde_json::{Value, json};

/// A request body. A schema reads the data of those whose `width` is not larger; `variant` changes only the text.
fn schema(kind: &str, width: usize, variant: usize) -> Value {
    let text = match kind {
        "AVRO" => {
            let field = json!({"name": "a", "type": (["int", "long", "double"][width])});
            json!({"type": "record", "name": "R", "doc": variant.to_string(), "fields": [field]}).to_string()
        }
        "PROTOBUF" => {
            let more: String = (0..width).map(|number| format!("message More{number} {{}}")).collect();
            format!("syntax = \"proto3\"; message M {{ int32 a{variant} = 1; }} {more}")
        }
        _ => json!({"type": "integer", "maximum": width, "description": variant.to_string()}).to_string(),
    };
    json!({"schemaType": kind, "schema": text})
}

const LEVELS: [&str; 7] =
    ["NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE"];

/// Widths of two versions and of a candidate, and for each of [`LEVELS`] whether it accepts the candidate.
const CASES: [([usize; 3], &str); 7] = [
    ([0, 1, 2], "+++----"),
    ([2, 0, 1], "++-----"),
    ([2, 1, 0], "+--++--"),
    ([0, 2, 1], "+--+---"),
    ([0, 1, 1], "++++-+-"),
    ([2, 1, 1], "++-+++-"),
    ([1, 1, 1], "+++++++"),
];

pub fn each_level_accepts_exactly_what_it_promises(address: &str) {
    for (number, kind) in ["AVRO", "PROTOBUF", "JSON"].into_iter().enumerate() {
        for (case, ([first, second, candidate], verdicts)) in CASES.into_iter().enumerate() {
            // The quick form tries each case with one kind.
            if case % 3 != number && !strandline_effort::is_whole() {
                continue;
            }
            let subject = format!("{kind}-{case}");
            let set = |level: &str| {
                let body = json!({"compatibility": level}).to_string();
                http::request(address, "PUT", &format!("/config/{subject}"), &[], &body).expect(200);
            };
            set("NONE");
            register(address, &subject, &schema(kind, first, 1)).expect(200);
            register(address, &subject, &schema(kind, second, 2)).expect(200);
            let candidate = schema(kind, candidate, 3);
            for (level, verdict) in LEVELS.into_iter().zip(verdicts.chars()) {
                set(level);
                let accepts = verdict == '+';
                let path = format!("/compatibility/subjects/{subject}/versions?verbose=true");
                let check = http::post(address, &path, &candidate.to_string()).expect(200);
                assert_eq!(check["is_compatible"], accepts, "{subject}, {level}: {check}");
                assert_eq!(check["messages"] == json!([]), accepts, "{subject}, {level}: {check}");
                let response = register(address, &subject, &candidate);
                assert_eq!(
                    response.status,
                    if accepts { 200 } else { 409 },
                    "{subject}, {level}: {response:?}"
                );
                if accepts {
                    let path = format!("/subjects/{subject}/versions/latest");
                    http::request(address, "DELETE", &path, &[], "").expect(200);
                }
            }
        }
    }
}
