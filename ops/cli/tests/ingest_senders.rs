//! Workbooks, compressed files and the formats of webhooks and log shippers, through every way in.

use crate::common::{Dev, assert_says, http};
use serde_json::{Value, json};
use std::io::{Cursor, Write};
use std::net::TcpStream;
use std::process::{Output, Stdio};

const CSV: &str =
    "client,type,order_id,amount,date\nbook,buy,1705314600123,12.50,2024-01-15\nbook,buy,7,3,2024-01-16\n";

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

/// A workbook in which each of these sheets has the table of [`CSV`].
fn workbook(sheets: &[&str]) -> Vec<u8> {
    let texts = |texts: &[&str]| -> String {
        texts.iter().map(|text| format!(r#"<c t="inlineStr"><is><t>{text}</t></is></c>"#)).collect()
    };
    let header = texts(&["client", "type", "order_id", "amount", "date"]);
    let buy = texts(&["book", "buy"]);
    let rows = format!(
        r#"<row>{header}</row><row>{buy}<c><v>1.705314600123E+12</v></c><c s="2"><f>A1</f><v>12.499999999999998</v></c>
        <c s="1"><v>45306</v></c></row><row r="5">{buy}<c><v>7</v></c><c><v>3</v></c><c s="1"><v>45307</v></c></row>"#
    );
    let link = |kind: &str, target: &str| {
        let kind = format!("http://schemas.openxmlformats.org/officeDocument/2006/relationships/{kind}");
        format!(r#"<Relationships><Relationship Id="a" Type="{kind}" Target="{target}"/></Relationships>"#)
    };
    let sheets: String = sheets.iter().map(|name| format!(r#"<sheet name="{name}" r:id="a"/>"#)).collect();
    let styles = r#"<cellXfs><xf numFmtId="0"/><xf numFmtId="14"/><xf numFmtId="2"/></cellXfs>"#;
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, xml) in [
        ("_rels/.rels", link("officeDocument", "xl/workbook.xml")),
        ("xl/_rels/workbook.xml.rels", link("worksheet", "sheet.xml")),
        ("xl/workbook.xml", format!("<workbook><sheets>{sheets}</sheets></workbook>")),
        ("xl/styles.xml", format!("<styleSheet>{styles}</styleSheet>")),
        ("xl/sheet.xml", format!("<worksheet><sheetData>{rows}</sheetData></worksheet>")),
    ] {
        zip.start_file(name, zip::write::SimpleFileOptions::default()).expect("memory");
        zip.write_all(xml.as_bytes()).expect("memory");
    }
    zip.finish().expect("memory").into_inner()
}

fn send(address: &str, path: &str, headers: &[&str], body: &[u8]) -> http::Response {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
    );
    let mut stream = TcpStream::connect(address).expect("the gateway listens");
    stream.write_all(&[head.as_bytes(), body].concat()).expect("the gateway reads");
    http::read_response(&mut stream).expect("an answer")
}

/// Runs `strandline produce` with a file or a pipe as its input.
fn produce(dev: &Dev, args: &[&str], input: &[u8], is_file: bool) -> Output {
    let mut command = dev.command(&[&["produce"], args].concat());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    if is_file {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(input).expect("room");
        return command.stdin(file.reopen().expect("the file")).output().expect("strandline runs");
    }
    let mut child = command.stdin(Stdio::piped()).spawn().expect("strandline runs");
    let _ = child.stdin.take().expect("piped").write_all(input);
    child.wait_with_output().expect("it ends")
}

fn values(dev: &Dev, topic: &str) -> Vec<Value> {
    dev.cli().read(topic).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn packed_files_and_the_formats_of_senders_are_read_by_every_route() {
    let dev = Dev::start(1);
    tables(&dev);
    refusals(&dev);
    webhooks(&dev);
    logs(&dev);
}

fn tables(dev: &Dev) {
    let address = &dev.http(1);
    let ids = |response: &Value| json!([response["results"][0]["id"], response["results"][1]["id"]]);
    let clean = http::post(address, "/api/events", CSV).expect(200);
    let book = workbook(&["Sales"]);
    let several = workbook(&["Notes", "Sales"]);
    let packed = gzip(CSV.as_bytes());
    for (path, body) in
        [("/api/events", &book), ("/api/events", &packed), ("/api/events?sheet=Sales", &several)]
    {
        let response = send(address, path, &[], body).expect(200);
        assert_eq!((&response["duplicates"], ids(&response)), (&json!(2), ids(&clean)), "{response}");
    }
    dev.ok(&["topic", "create", "rows", "--partitions", "1"]);
    send(address, "/v1/topics/rows/records", &["content-type: text/csv"], CSV.as_bytes()).expect(200);
    send(address, "/v1/topics/rows/records", &[], &book).expect(200);
    send(address, "/produce?topic=rows&body=value&sheet=Sales", &[], &several).expect(200);
    send(address, "/produce?topic=rows", &["content-type: text/csv"], &packed).expect(200);
    for is_file in [true, false] {
        for (args, input) in [
            (&["rows", "--input", "events"][..], &book),
            (&["rows", "--input", "events"], &packed),
            (&["rows", "--sheet", "Sales"], &gzip(&several)),
            (&["ingest.events"], &book),
        ] {
            let output = produce(dev, args, input, is_file);
            assert!(output.status.success(), "{args:?}: {output:?}");
        }
    }
    let rows = values(dev, "rows");
    assert_eq!(rows.len(), 20);
    assert!(rows.chunks(2).all(|pair| *pair == rows[..2]), "{rows:?}");
    crate::common::wait_for("the store to find the duplicates", || {
        http::get(address, "/get_status").expect(200)["lag"] == 0
    });
    let sums = http::get(address, "/api/aggregations?clientId=book").expect(200)["aggregations"][0].clone();
    assert_eq!((&sums["count"], &sums["sum"]), (&json!(2), &json!(15.5)));
}

fn refusals(dev: &Dev) {
    let bomb = gzip(&vec![b'\n'; 1 << 20]).repeat(500);
    let old = [b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1".as_slice(), &[0; 512]].concat();
    for (input, status, over_http, in_command) in [
        (
            &workbook(&["Notes", "Sales"]),
            400,
            "?sheet=NAME",
            "\"Notes\", \"Sales\"; name the sheet with --sheet",
        ),
        (&bomb, 413, "when it is decompressed", "when it is decompressed"),
        (&gzip(CSV.as_bytes())[..60].to_vec(), 400, "incomplete", "incomplete"),
        (&old, 400, "one with a password", "one with a password"),
    ] {
        assert_says(&send(&dev.http(1), "/api/events", &[], input).expect(status).to_string(), &[over_http]);
        let output = produce(dev, &["rows", "--input", "events"], input, true);
        assert!(!output.status.success());
        assert_says(&String::from_utf8_lossy(&output.stderr), &[in_command]);
    }
    assert_eq!(values(dev, "rows").len(), 20);
}

fn webhooks(dev: &Dev) {
    let address = &dev.http(1);
    dev.ok(&["topic", "create", "hooks", "--partitions", "4", "--config", "dedup.key=header:sender-id"]);
    let github = ["x-github-delivery: 72d3", "content-type: application/x-www-form-urlencoded"];
    let form = b"payload=%7B%22zen%22%3A%22Keep+it+simple%22%7D";
    let stripe =
        |pending: u32| json!({ "id": "evt_9", "object": "event", "pending_webhooks": pending }).to_string();
    let lines = br#"[{"date":1767225600.5,"log":"retrying"},{"date":1767225600.5,"log":"retrying"}]"#;
    let path = "/v1/topics/hooks/records?body=value";
    for (attempt, duplicate) in [(1, Value::Null), (2, json!(true))] {
        assert_eq!(send(address, path, &github, form).expect(200)["duplicate"], duplicate);
        assert_eq!(send(address, path, &[], stripe(attempt).as_bytes()).expect(200)["duplicate"], duplicate);
        let response = send(address, path, &["content-encoding: gzip"], &gzip(lines)).expect(200);
        assert_eq!(response["results"][1]["duplicate"], duplicate);
        assert_eq!(http::post(address, path, r#"{"ping":1}"#).expect(200)["duplicate"], Value::Null);
    }
    let found = values(dev, "hooks");
    assert!(found.len() == 6 && found.contains(&json!({ "zen": "Keep it simple" })), "{found:?}");
    // The pipeline has one event for both of GitHub's formats.
    send(address, "/api/events", &github, form).expect(200);
    let again = send(address, "/api/events", &github[..1], br#"{"zen":"Keep it simple"}"#).expect(200);
    assert_eq!(again["duplicates"], 1);
}

fn logs(dev: &Dev) {
    let address = &dev.http(1);
    dev.ok(&["topic", "create", "logs", "--config", "dedup.key=header:sender-id"]);
    let line = |time: &str, text: &str| json!({ "timeUnixNano": time, "body": { "stringValue": text } });
    let resource = json!({ "attributes": [{ "key": "service.name", "value": { "stringValue": "otel" } }] });
    let lines =
        [line("1767225600500000000", "one"), line("1767225600500000000", "two"), line("soon", "three")];
    let export =
        json!({ "resourceLogs": [{ "resource": resource, "scopeLogs": [{ "logRecords": lines }] }] });
    let headers = ["content-type: application/json", "content-encoding: gzip"];
    let body = gzip(export.to_string().as_bytes());
    for _ in 0..2 {
        assert_eq!(send(address, "/v1/topics/logs/v1/logs", &headers, &body).expect(200), json!({}));
        let response = send(address, "/v1/logs", &headers, &body).expect(200);
        assert_eq!(response["partialSuccess"]["rejectedLogRecords"], 1, "{response}");
    }
    assert_eq!(values(dev, "logs").len(), 3);
    assert_eq!(
        http::get(address, "/api/aggregations?clientId=otel").expect(200)["aggregations"][0]["count"],
        2
    );
    for path in ["/v1/logs", "/v1/topics/logs/v1/logs"] {
        let protobuf = |body: &[u8]| send(address, path, &["content-type: application/x-protobuf"], body);
        let response = protobuf(b"\x0a\x0a\x12\x08\x12\x06\x2a\x04\x0a\x02hi");
        assert_eq!(
            (response.status, response.header("content-type"), &*response.body),
            (200, Some("application/x-protobuf"), "")
        );
        assert_eq!((protobuf(b"").status, protobuf(b"\x10\x01").status), (200, 400));
        for empty in ["{}", r#"{"resourceLogs":[]}"#] {
            assert_eq!(http::post(address, path, empty).expect(200), json!({}));
        }
        http::post(address, path, r#"{"log":"a"}"#).expect(400);
    }
    assert_eq!(values(dev, "logs").len(), 4);
}
