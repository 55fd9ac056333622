//! Runs the transcripts of this directory: requests with the responses that they must get.
//!
//! ```text
//! let A = "int"                                      $A is this text as a JSON string; \n is a line break
//! with accept: application/json                      header of the following requests; `with` alone removes it
//! as alice                                           their user, whose password is x
//! POST /subjects/s/versions {"schema":$A} => {"id":1}    exactly this document
//! GET /schemas/ids/1 => has {"schema":$A}            at least these members; null stands for an absent one
//! GET /schemas/ids/1/schema => text $A               this body
//! GET /schemas/ids/9 => error 40403 not found        this code, and a message with the words after it
//! DELETE /contexts/.a => empty                       204
//! ```

use crate::common::http::{self, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// The header of a transcript, unless it names a client or sets this header. It gets the shortest responses.
const SHORT_RESPONSES: &str = "confluent-accept-unknown-properties: false";

/// The header that logs in a user whose password is `x`.
pub fn login(user: &str) -> String {
    format!("authorization: Basic {}", STANDARD.encode(format!("{user}:x")))
}

/// Runs `NAME.txt`, and fails with all lines whose responses differ.
pub fn run(address: &str, name: &str) {
    let path = format!("{}/tests/registry/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let transcript = std::fs::read_to_string(path).expect("a transcript");
    let mut texts: Vec<(String, String)> = Vec::new();
    let mut header = None;
    let mut user = None;
    let mut requests = 0;
    let mut failures = Vec::new();
    for (number, line) in (1..).zip(transcript.lines()) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "" | "#" => {}
            "with" => header = Some(rest.to_owned()).filter(|header| !header.is_empty()),
            "as" => user = Some(login(rest)),
            "let" => {
                let (name, text) = rest.split_once(" = ").expect("let NAME = TEXT");
                texts.push((format!("${name}"), Value::from(text.replace("\\n", "\n")).to_string()));
                // A name may be the beginning of a longer one.
                texts.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
            }
            method => {
                let rest = texts.iter().fold(rest.to_owned(), |rest, (name, text)| rest.replace(name, text));
                let (request, expected) = rest.split_once(" => ").expect("REQUEST => ANSWER");
                let (path, body) = request.split_once(' ').unwrap_or((request, ""));
                let mut headers: Vec<&str> = header.iter().chain(&user).map(String::as_str).collect();
                if !headers
                    .iter()
                    .any(|line| line.starts_with("user-agent:") || line.starts_with("confluent-"))
                {
                    headers.push(SHORT_RESPONSES);
                }
                let response = http::request(address, method, path, &headers, body);
                requests += 1;
                if !is_expected(&response, expected) {
                    failures.push(format!(
                        "{name}.txt:{number}: {line}\n    {} {}",
                        response.status, response.body
                    ));
                }
            }
        }
    }
    assert!(requests > 0, "{name}.txt has no request");
    assert!(failures.is_empty(), "{} of {requests} answers differ:\n{}", failures.len(), failures.join("\n"));
}

fn is_expected(response: &Response, expected: &str) -> bool {
    let json =
        |text: &str| serde_json::from_str::<Value>(text).unwrap_or_else(|error| panic!("{error}: {text}"));
    let found = serde_json::from_str::<Value>(&response.body).unwrap_or_default();
    match expected.split_once(' ').unwrap_or((expected, "")) {
        ("empty", _) => response.status == 204 && response.body.is_empty(),
        ("text", text) => response.status == 200 && json(text) == response.body,
        ("has", part) => response.status == 200 && contains(&found, &json(part)),
        ("error", rest) => {
            let (code, words) = rest.split_once(' ').unwrap_or((rest, ""));
            code[..3] == response.status.to_string()
                && found.as_object().is_some_and(|members| members.len() == 2)
                && found["error_code"] == json(code)
                && found["message"].as_str().is_some_and(|text| !text.is_empty() && text.contains(words))
        }
        _ => response.status == 200 && found == json(expected),
    }
}

fn contains(found: &Value, part: &Value) -> bool {
    match (found, part) {
        (Value::Object(_), Value::Object(part)) => {
            part.iter().all(|(name, part)| contains(&found[name], part))
        }
        (Value::Array(found), Value::Array(part)) => {
            found.len() == part.len() && found.iter().zip(part).all(|(found, part)| contains(found, part))
        }
        _ => found == part,
    }
}
