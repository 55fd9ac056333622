//! `strandline bench load` against real processes: its figures match the records in the log exactly.

use crate::common;
use crate::common::{Dev, Gateway, http};
use serde_json::Value;
use strandline_effort::quick_or_whole;

/// Runs `bench load` for two seconds.
fn load(dev: &Dev, args: &[&str]) -> Value {
    let text = dev.ok(&[&["--json", "bench", "load", "--duration", "2s"], args].concat());
    let report: Value = serde_json::from_str(&text).expect("a JSON document");
    let requests = &report["requests"];
    let [started, acknowledged, refused, failed] = ["started", "acknowledged", "refused", "failed"]
        .map(|name| requests[name].as_u64().expect("a number"));
    assert_eq!(started, acknowledged + refused + failed, "{requests}");
    if let Some(scheduled) = requests["scheduled"].as_u64() {
        assert_eq!(Some(scheduled - started), requests["not_reached"].as_u64(), "{requests}");
    }
    assert_eq!(report["latency_ms"]["samples"], acknowledged);
    report
}

/// Returns the number of records in a topic, and how many different numbers they have.
fn written(dev: &Dev, topic: &str) -> (u64, u64) {
    let text = dev.cli().read(topic);
    let numbers = text.lines().map(|line| {
        let document: Value = serde_json::from_str(line).expect("JSON");
        document["n"].as_u64().expect("a number")
    });
    let numbers: Vec<u64> = numbers.collect();
    let different: std::collections::BTreeSet<_> = numbers.iter().collect();
    (numbers.len() as u64, different.len() as u64)
}

#[test]
fn every_acknowledged_record_is_in_the_log_once() {
    let dev = Dev::start(3);
    let urls = (1..=3).map(|node| format!("http://{}", dev.http(node))).collect::<Vec<_>>().join(",");
    let page = dev.dir.path().join("report.html");
    let file = dev.dir.path().join("report.json");
    let rate = quick_or_whole("50", "300");
    let ways: [(&str, &[&str]); 4] = [
        // These two find the addresses of the cluster that --bootstrap names.
        ("by-http", &["--via", "http", "--rate", rate, "--keys", "50"]),
        ("by-kafka", &["--via", "kafka", "--rate", "max", "--concurrency", "5", "--keys", "9"]),
        ("by-batches", &["--via", "http", "--url", &urls, "--rate", "50", "--batch", "7"]),
        ("by-grpc", &["--via", "grpc", "--rate", rate, "--batch", "2"]),
    ];
    for (topic, way) in ways {
        let data_dir = dev.data_dir();
        let files = ["--html", page.to_str().unwrap(), "--json-file", file.to_str().unwrap()];
        let more = ["--topic", topic, "--partitions", "3", "--data-dir", data_dir.to_str().unwrap()];
        let report = load(&dev, &[way, &more, &files].concat());
        assert_eq!((&report["requests"]["failed"], &report["errors"]), (&0.into(), &serde_json::json!({})));
        let acknowledged = report["records_acknowledged"].as_u64().expect("a number");
        assert!(acknowledged > 0, "{report}");
        assert_eq!(written(&dev, topic), (acknowledged, acknowledged), "{topic}");
        assert!(report["cpu"]["cluster_seconds"].as_f64().is_some_and(|seconds| seconds > 0.0));
        assert!(std::fs::read_to_string(&page).unwrap().contains("<figcaption>Latency by percentile"));
        let on_disk: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        assert_eq!(on_disk, report);
    }
    // Events of the ingest pipeline: all different, all processed.
    // A gateway's first event starts its pipeline, which may take longer than a run on a busy machine.
    for node in 1..=3 {
        http::post(&dev.http(node), "/api/events", &format!(r#"{{"metric":"first-{node}"}}"#)).expect(200);
    }
    let mut taken = 0;
    for path in ["ingest", "register"] {
        // The warm-up has fewer requests than connections, so that slow responses cannot occupy them all.
        let report = load(&dev, &["--path", path, "--url", &urls, "--rate", "40", "--warmup", "1s"]);
        let requests = &report["requests"];
        assert_eq!((&requests["scheduled"], &requests["failed"]), (&80.into(), &0.into()), "{report}");
        assert!(requests["warmup_acknowledged"].as_u64().is_some_and(|count| count > 0), "{requests}");
        taken +=
            requests["acknowledged"].as_u64().unwrap() + requests["warmup_acknowledged"].as_u64().unwrap();
    }
    let address = dev.http(2);
    common::wait_for("all events to be processed", || {
        let response = http::get(&address, "/api/aggregations?metric=load").expect(200);
        response["aggregations"][0]["count"] == taken
    });
}

#[test]
fn refusals_are_counted_and_a_limit_is_found_below_them() {
    let dev = Dev::start(1);
    // The first requests of the 64 connections exceed this limit, without waiting for any response.
    let limits = ["--http-client-rate", "5", "--http-client-burst", "5"];
    let gateway = Gateway::start_with(&dev.bootstrap(), &limits);
    let url = format!("http://{}", gateway.address);
    let report = load(&dev, &["--url", &url, "--rate", "200"]);
    let requests = &report["requests"];
    let acknowledged = requests["acknowledged"].as_u64().unwrap();
    let refused = requests["refused"].as_u64().unwrap();
    // How many requests are sent depends on the machine; how many pass depends on the token bucket.
    let allowed = 5.0 + 5.0 * (report["seconds"].as_f64().unwrap() + 0.1);
    assert!(acknowledged >= 5 && acknowledged as f64 <= allowed && refused > 0, "{report}");
    assert_eq!(report["refused_service_ms"]["samples"], refused);
    assert_eq!(report["retry_after_seconds"]["1"], refused);
    // Refused requests have written nothing.
    let read = http::get(&dev.http(1), "/v1/topics/events/offsets").expect(200);
    let ends = read["partitions"].as_array().unwrap().iter().map(|p| p["highWatermark"].as_u64().unwrap());
    assert_eq!(ends.sum::<u64>(), acknowledged);

    let found = ["--url", &url, "--rate", "4", "--duration", "1s", "--find-limit", "--limit-p99", "1m"];
    let found: Value =
        serde_json::from_str(&dev.ok(&[&["--json", "bench", "load"], &found[..]].concat())).unwrap();
    let limit = found["limit"]["requests_per_second"].as_f64().expect("a limit");
    let steps = found["limit"]["steps"].as_array().unwrap();
    let asked = |holds: bool| {
        steps.iter().filter(move |step| step["holds"] == holds).map(|step| step["asked"].as_f64().unwrap())
    };
    // The token bucket lets in its rate and its burst. If the machine stalls, the limit is lower.
    assert!(limit <= 12.0, "{}", found["limit"]);
    assert!(asked(true).all(|rate| rate <= limit), "{}", found["limit"]);
    assert!(asked(false).any(|rate| rate > limit), "{}", found["limit"]);
    assert_eq!(found["rate_asked"], limit);
}

#[test]
fn an_address_that_does_not_respond_is_named_with_a_hint() {
    let port = common::free_ports(1);
    let nobody = format!("127.0.0.1:{port}");
    let cli = common::Cli { bootstrap: nobody.clone() };
    for way in [
        &["--via", "http", "--url", &format!("http://{nobody}")][..],
        &["--via", "grpc"],
        &["--via", "kafka", "--brokers", &nobody],
    ] {
        let args = [&["bench", "load", "--timeout", "2s"], way].concat();
        cli.refuses(&args, "", 4, &[&nobody, "strandline dev"]);
    }
    let wrong: [(&[&str], &str); 4] = [
        (&["--size", "10"], "--size must be at least 40"),
        (&["--find-limit", "--rate", "max"], "cannot begin at --rate max"),
        (&["--url", &format!("https://{nobody}")], "TLS is not supported"),
        (&["--rate", "fast"], "20k, or max"),
    ];
    for (args, says) in wrong {
        cli.refuses(&[&["bench", "load"], args].concat(), "", 2, &[says]);
    }
}
