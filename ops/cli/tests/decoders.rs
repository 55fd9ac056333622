//! Chosen decoders give the same result in `consume` and over HTTP.

use crate::common::http::{get, request};
use crate::common::{Dev, assert_says, wait_for};
use serde_json::{Value, json};

const RECORDS: &str = "/v1/topics/t/records";
/// 2^53 + 1, which a double cannot hold.
const BIG: u64 = 9_007_199_254_740_993;

#[test]
fn readers_and_filters_see_the_decoded_value_or_the_reason() {
    let dev = Dev::start(1);
    let http = dev.http(1);
    dev.ok(&["topic", "create", "t", "--partitions=1"]);
    wait_for("the gateway to be ready", || get(&http, "/readyz").status == 200);
    let post = |path: &str, body: Value| request(&http, "POST", path, &[], &body.to_string());
    let stored = json!([
        { "key": null, "key_hex": "0020000000000001", "value": null, "value_hex": "81a16e01" },
        // This key also looks like the id of a schema.
        { "key": null, "key_hex": "0000000100000007", "value": null, "value_hex": "81a16e02" },
        { "key": "abc", "value": null },
    ]);
    post(RECORDS, stored).expect(200);
    let consume = |more: &[&str]| {
        let words = ["consume", "t", "--exit-at-end", "--key-decoder=long", "--value-decoder=msgpack"];
        dev.ok(&[&words[..], more].concat())
    };

    assert_eq!(consume(&["--format=%k %v", "--filter=value.n=1"]), format!("{BIG} {{\"n\":1}}\n"));
    assert_eq!(consume(&["--decode", "--format=%o", "--filter=key=4294967303"]), "1\n");
    let lines: Vec<Value> =
        consume(&["--json"]).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let events =
        get(&http, &format!("{RECORDS}?key_decoder=int64&value_decoder=msgpack")).expect(200)["events"]
            .take();
    assert_eq!(events[0]["key"], BIG);
    assert_eq!(events[2]["key"], "abc");
    assert_says(events[2]["keyError"].as_str().unwrap(), &["int64", "length is 3"]);
    assert_eq!(lines.len(), 3);
    for (line, event) in lines.iter().zip(events.as_array().unwrap()) {
        for (in_line, in_event) in
            [("key", "key"), ("value", "value"), ("key_decoder", "keyDecoder"), ("key_error", "keyError")]
        {
            assert_eq!(line[in_line], event[in_event], "{in_event}");
        }
    }

    let search = json!({ "keyDecoder": "int64", "filter": format!("key>{}", BIG - 1) });
    let found = post("/v1/topics/t/search", search).expect(200);
    assert_eq!((found["records"].as_array().unwrap().len(), &found["undecoded"]), (1, &json!(1)));
    assert_eq!(found["records"][0]["key"]["decoded"], BIG.to_string());

    for decoded in [&events[0], &lines[0]] {
        let response = post(RECORDS, decoded.clone());
        assert_eq!(response.status, 400, "its key would be stored as text");
        assert_says(&response.body, &["read with a decoder"]);
    }
}
