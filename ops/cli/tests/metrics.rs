//! `/metrics` of real processes: counters are exact, every metric is documented, and Prometheus's own checker
//! accepts the output.

use crate::common::{Dev, Gateway, http, wait_for};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::{Command, Stdio};
use strandline_metrics::Kind;

/// Series of one scrape, as they are written, with their values.
#[derive(Debug)]
struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    fn of(address: &str) -> Scrape {
        let response = http::get(address, "/metrics");
        assert_eq!(response.status, 200, "{response:?}");
        assert_eq!(response.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
        let series = response.body.lines().filter(|line| !line.starts_with('#'));
        let value = |line: &str| {
            let (series, value) = line.rsplit_once(' ').expect("a series and its value");
            (series.to_owned(), value.parse().expect("a number"))
        };
        Scrape(series.map(value).collect())
    }

    /// Returns the value of a series, or 0 if nothing has been counted yet.
    fn get(&self, series: &str) -> f64 {
        self.0.get(series).copied().unwrap_or(0.0)
    }
}

/// The sum of a series over the nodes.
fn sum(dev: &Dev, series: &str) -> f64 {
    (1..=3).map(|node| Scrape::of(&dev.http(node)).get(series)).sum()
}

#[test]
fn counters_move_by_exactly_what_was_done() {
    let dev = Dev::start(3);
    let first = dev.http(1);
    dev.ok(&["topic", "create", "counted", "--partitions", "2", "--replication", "3"]);
    let grpc = |name: &str| sum(&dev, &format!("strandline_{name}{{protocol=\"grpc\"}}"));
    let of_topic = |name: &str| sum(&dev, &format!("strandline_topic_{name}{{topic=\"counted\"}}"));
    assert_eq!(grpc("produced_records_total"), 0.0);

    // Over HTTP: one request of three, and one of one. The gateway is a client of the nodes.
    http::post(&first, "/v1/topics/counted/records", r#"[{"value":1},{"value":2},{"value":3}]"#).expect(200);
    http::post(&first, "/v1/topics/counted/records", r#"{"value":4,"partition":1}"#).expect(200);
    assert_eq!(grpc("produced_records_total"), 4.0);
    assert_eq!(of_topic("produced_records_total"), 4.0);
    assert!(of_topic("produced_bytes_total") >= 2.0 * 61.0, "two requests, two batches with their headers");
    assert_eq!(grpc("produced_bytes_total"), of_topic("produced_bytes_total"));
    let scrape = Scrape::of(&first);
    assert_eq!(scrape.get("strandline_http_records_total{direction=\"in\"}"), 4.0);
    let route = "method=\"POST\",route=\"/v1/topics/{topic}/records\"";
    assert_eq!(scrape.get(&format!("strandline_http_requests_total{{{route},status=\"2xx\"}}")), 2.0);
    assert_eq!(scrape.get(&format!("strandline_http_request_duration_seconds_count{{{route}}}")), 2.0);
    assert_eq!(scrape.get("strandline_http_received_bytes_total"), 62.0);

    // From the command line, and back.
    dev.produce(&["counted", "--partition", "0"], "five\nsix\n");
    assert_eq!(of_topic("produced_records_total"), 6.0);
    let read = dev.ok(&["consume", "counted", "--from", "earliest", "--exit-at-end"]);
    assert_eq!(read.lines().count(), 6);
    assert_eq!(of_topic("fetched_records_total"), 6.0);
    assert_eq!(grpc("fetched_records_total"), 6.0);
    assert_eq!(grpc("fetched_bytes_total"), of_topic("fetched_bytes_total"));

    // The state of the replicas.
    let ends = |partition: u32| {
        let series = format!("{{topic=\"counted\",partition=\"{partition}\"}}");
        let of = |scrape: &Scrape, name: &str| scrape.get(&format!("strandline_partition_{name}{series}"));
        let all: Vec<Scrape> = (1..=3).map(|node| Scrape::of(&dev.http(node))).collect();
        assert_eq!(all.iter().map(|scrape| of(scrape, "is_leader")).sum::<f64>(), 1.0, "one leads");
        let leader = all.iter().find(|scrape| of(scrape, "is_leader") == 1.0).expect("it leads");
        assert_eq!(of(leader, "isr_replicas"), 3.0);
        assert_eq!(of(leader, "follower_lag_records"), 0.0);
        assert_eq!(of(leader, "log_end_offset"), of(leader, "high_watermark"));
        of(leader, "high_watermark")
    };
    assert_eq!(ends(0) + ends(1), 6.0);
    assert_eq!(sum(&dev, "strandline_leader_partitions"), 2.0);
    assert_eq!(sum(&dev, "strandline_replicas"), 6.0);
    assert_eq!(sum(&dev, "strandline_raft_is_leader"), 1.0);
    assert_eq!(sum(&dev, "strandline_brokers{state=\"active\"}"), 9.0);

    // Errors by kind, and refusals.
    let missing = "strandline_request_errors_total{protocol=\"grpc\",error=\"topic_exists\"}";
    let before = sum(&dev, missing);
    assert!(!dev.run(&["topic", "create", "counted"]).status.success());
    assert_eq!(sum(&dev, missing), before + 1.0);

    // The lag of a group counts from what it has committed, not from what it has read.
    dev.ok(&["group", "reset", "behind", "--topic", "counted", "--to", "earliest", "--create"]);
    let lag = "strandline_group_lag_records{group=\"behind\",topic=\"counted\"}";
    wait_for("every node to know what was committed", || sum(&dev, lag) == 6.0);
}

#[test]
fn a_dead_leader_is_reported_and_replaced_until_it_is_back() {
    let dev = Dev::start(3);
    http::post(&dev.http(1), "/produce", r#"{"value":1}"#).expect(200);
    dev.wait_in_sync();
    assert_eq!(sum(&dev, "strandline_under_replicated_partitions"), 0.0);
    let leads = |node: &u16| Scrape::of(&dev.http(*node)).get("strandline_leader_partitions") == 1.0;
    let leader = (1..=3).find(leads).expect("one node leads the only partition");
    let left: Vec<String> = (1..=3).filter(|node| *node != leader).map(|node| dev.http(node)).collect();
    let of_left = |series: &str| left.iter().map(|address| Scrape::of(address).get(series)).sum::<f64>();
    let elections = "strandline_roles_begun_total{role=\"leader\"}";
    let before = of_left(elections);
    let old = dev.kill(leader);
    wait_for("the others to miss it", || {
        of_left("strandline_under_replicated_partitions") == 1.0
            && of_left("strandline_brokers{state=\"fenced\"}") == 2.0
    });
    assert_eq!(of_left("strandline_offline_partitions"), 0.0);
    assert!(of_left(elections) - before >= 1.0, "one of the others was elected");
    dev.wait_restarted(leader, old);
    dev.wait_in_sync();
    wait_for("nothing to be missed", || sum(&dev, "strandline_under_replicated_partitions") == 0.0);
}

#[test]
fn the_figures_of_every_node_arrive_over_http_with_the_help_of_the_table() {
    let dev = Dev::start(3);
    let alone = Gateway::start(&dev.bootstrap());
    dev.ok(&["topic", "create", "counted", "--partitions", "2", "--replication", "3"]);
    let nodes = || {
        let response = http::get(&alone.address, "/v1/cluster/figures").expect(200);
        response["nodes"].as_array().expect("a list").clone()
    };
    wait_for("three nodes to report their replicas", || {
        nodes().iter().filter(|node| node["figures"]["strandline_replicas"]["value"] == 2.0).count() == 3
    });
    let scrape = Scrape::of(&dev.http(2));
    let node = &nodes()[1];
    assert_eq!(node["id"], 2);
    for metric in strandline_node::metrics::METRICS {
        let help = node["figures"][metric.name]["help"].as_str();
        // Only a counter or gauge without labels has a series with its plain name.
        if scrape.0.contains_key(metric.name) {
            assert_eq!(help, Some(metric.help), "{}", metric.name);
        }
        assert!(help.is_none() || metric.labels.is_empty(), "{} has labels", metric.name);
    }
}

#[test]
fn the_dashboard_shows_only_figures_that_nodes_can_report() {
    let page = include_str!("../../../client/gateway/dashboard/src/pages/figures.tsx");
    let names: Vec<&str> = page.split('"').filter(|text| text.starts_with("strandline_")).collect();
    assert!(!names.is_empty());
    for name in names {
        let metric = strandline_node::metrics::METRICS.iter().find(|metric| metric.name == name);
        assert!(
            metric.is_some_and(|metric| metric.labels.is_empty() && metric.kind != Kind::Histogram),
            "{name}"
        );
    }
}

/// Names of families in the tables of the page.
fn documented() -> BTreeSet<String> {
    let page = include_str!("../../docs/reference/metrics.md");
    page.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0.to_owned())).collect()
}

#[test]
fn every_metric_is_documented_and_promtool_accepts_the_output() {
    let dev = Dev::start(3);
    let alone = Gateway::start(&dev.bootstrap());
    http::post(&alone.address, "/produce", r#"{"value":1}"#).expect(200);
    http::post(&dev.http(1), "/api/events", r#"{"source":"a","metric":"m","amount":1}"#);
    // Debian has it in the package prometheus.
    let has_promtool = crate::common::installed(&["promtool"]);
    let documented = documented();
    assert!(documented.len() > 80, "{documented:?}");
    for address in [dev.http(1), dev.http(2), dev.http(3), alone.address.clone()] {
        let text = http::get(&address, "/metrics").body;
        let families = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        let unknown: Vec<&str> = families.filter(|family| !documented.contains(*family)).collect();
        assert!(unknown.is_empty(), "not in ops/docs/reference/metrics.md: {unknown:?}");
        if has_promtool {
            check_with_promtool(&text);
        }
        let accept = ["accept: application/openmetrics-text; version=1.0.0"];
        let open = http::request(&address, "GET", "/metrics", &accept, "");
        assert!(
            open.header("content-type").is_some_and(|kind| kind.starts_with("application/openmetrics-text"))
        );
        assert!(open.body.ends_with("# EOF\n"));
    }
    assert_eq!(alone.stop(), Some(0), "a clean end");
}

fn check_with_promtool(text: &str) {
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool starts");
    promtool.stdin.take().expect("piped").write_all(text.as_bytes()).expect("it reads");
    let output = promtool.wait_with_output().expect("it ends");
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.trim().is_empty(), "{said}");
}

#[test]
fn series_are_bounded_and_the_rest_is_counted() {
    let dev = Dev::start_with(1, &["--", "--http-metrics-max-partitions", "3"]);
    for topic in ["a", "b", "c", "d"] {
        dev.ok(&["topic", "create", topic, "--partitions", "2"]);
    }
    // A new topic reaches the node's partitions a moment after the response to its creation.
    let mut scrape = Scrape::of(&dev.http(1));
    wait_for("all partitions to be on the node", || {
        scrape = Scrape::of(&dev.http(1));
        scrape.get("strandline_replicas") == 8.0
    });
    let with = |name: &str| scrape.0.keys().filter(|series| series.starts_with(&format!("{name}{{"))).count();
    assert_eq!(with("strandline_partition_size_bytes"), 3);
    assert_eq!(with("strandline_topic_size_bytes"), 3);
    assert!(scrape.0.contains_key("strandline_partition_size_bytes{topic=\"b\",partition=\"0\"}"));
    assert_eq!(scrape.get("strandline_metrics_omitted{kind=\"partition\"}"), 5.0);
    assert_eq!(scrape.get("strandline_metrics_omitted{kind=\"topic\"}"), 1.0);
}
