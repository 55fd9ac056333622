//! The stream of processed events and aggregates over time, with real processes.

use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Dev, Gateway, http, wait_for};
use crate::postgres;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use strandline_client::{Quota, QuotaName, TopicPartition};

const LIMIT: Duration = Duration::from_secs(60);

/// A reader of server-sent events.
struct Stream {
    lines: std::io::Lines<BufReader<TcpStream>>,
    status: u16,
    /// Id of the last message.
    id: String,
}

impl Stream {
    fn request(address: &str, query: &str, headers: &[&str]) -> Stream {
        let mut connection = TcpStream::connect(address).expect("the gateway listens");
        connection.set_read_timeout(Some(LIMIT)).expect("a timeout");
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        // The response to HTTP/1.0 has no chunks.
        let request = format!("GET /api/events/stream?{query} HTTP/1.0\r\nhost: {address}\r\n{headers}\r\n");
        connection.write_all(request.as_bytes()).expect("the request is sent");
        let mut lines = BufReader::new(connection).lines();
        let head: Vec<String> =
            lines.by_ref().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        Stream { lines, status: head[0][9..12].parse().expect("a status"), id: String::new() }
    }

    /// Opens a stream as soon as the store is complete, and reads its first message.
    fn open(address: &str, query: &str, headers: &[&str]) -> Stream {
        let mut stream = Stream::request(address, query, headers);
        wait_for("the store to be complete", || {
            if stream.status == 503 {
                stream = Stream::request(address, query, headers);
            }
            stream.status != 503
        });
        assert_eq!(stream.status, 200, "{:?}", stream.lines.next());
        assert_eq!(stream.message().expect("a message").0, "ready");
        stream
    }

    /// Name and data of the next message; `None` at the end of the stream.
    fn message(&mut self) -> Option<(String, Value)> {
        let mut name = String::new();
        let mut data = None;
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < LIMIT, "the stream has only keep-alives");
            match self.lines.next()?.expect("a line in time").split_once(": ") {
                Some(("id", id)) => self.id = id.to_owned(),
                Some(("event", text)) => name = text.to_owned(),
                Some(("data", text)) => data = Some(serde_json::from_str(text).expect("JSON on one line")),
                None if data.is_some() => return data.map(|data| (name, data)),
                _ => {}
            }
        }
    }

    fn event(&mut self) -> Value {
        let (name, event) = self.message().expect("an event");
        assert_eq!(name, "", "{event}");
        event
    }

    /// The amounts of the next events, sorted.
    fn amounts(&mut self, count: usize) -> Vec<u64> {
        let mut amounts: Vec<u64> =
            (0..count).map(|_| self.event()["amount"].as_u64().expect("an amount")).collect();
        amounts.sort_unstable();
        amounts
    }
}

/// Events an hour apart, whose amounts are their numbers.
fn events(numbers: impl IntoIterator<Item = u64>) -> String {
    let event = |n| json!({ "client": format!("c{}", n % 3), "metric": "m", "amount": n, "ts": 1_711_000_000 + 3600 * n });
    serde_json::to_string_pretty(&numbers.into_iter().map(event).collect::<Vec<_>>()).expect("JSON")
}

fn send(address: &str, query: &str, body: &str) {
    let response = http::post(address, &format!("/api/events{query}"), body);
    assert!([200, 202].contains(&response.status), "{response:?}");
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Fails the event 1000 and redrives it, while `live` reads. A stream that comes later has it once, too.
fn redrive_one(dev: &Dev, address: &str, live: &mut Stream) {
    let before = format!("from={}", live.id);
    send(address, "?simulateFailure=true", &events([1000]));
    wait_for("the event to fail", || http::get(address, "/api/events?status=failed").json()["count"] == 1);
    send(address, "", &events([1001]));
    assert_eq!(live.amounts(1), [1001]);
    dev.ok(&["dlq", "redrive", "--all"]);
    assert_eq!(live.amounts(1), [1000]);
    let mut late = Stream::open(address, &before, &[]);
    assert_eq!(late.amounts(2), [1000, 1001]);
    send(address, "", &events([1002]));
    assert_eq!((late.amounts(1), live.amounts(1)), (vec![1002], vec![1002]));
}

#[test]
fn a_stream_has_each_event_once_on_any_gateway_and_says_what_is_missing() {
    let dev = Dev::start(1);
    let node = dev.http(1);
    let mut live = Stream::open(&node, "", &[]);
    let before_topic = live.id.clone();
    let mut filtered = Stream::open(&node, "clientId=c1&metric=m&limit=2", &[]);
    send(&node, "", &events(0..6));
    send(&node, "", &events(4..6));
    send(&node, "", r#"{"client":"c1","amount":"many"}"#);
    // Of these copies only the store knows that they are duplicates.
    dev.cli().produce_ok(&["ingest.events"], &events([6]));
    dev.cli().produce_ok(&["ingest.events"], &events([0, 6]));
    assert_eq!(live.amounts(7), [0, 1, 2, 3, 4, 5, 6]);
    assert_eq!((filtered.amounts(2), filtered.message()), (vec![1, 4], None));
    redrive_one(&dev, &node, &mut live);

    // A gateway that has not run before continues, and the header wins over the parameter.
    let gateway = Gateway::start(&dev.bootstrap());
    send(&node, "", &events([7]));
    let mut moved = Stream::open(&gateway.address, "from=start", &[&format!("last-event-id: {}", live.id)]);
    let event = moved.event();
    assert_eq!((&event["status"], &event["original"]["amount"]), (&json!("processed"), &json!(7)));
    assert_eq!(Stream::request(&node, &format!("from={}", &live.id[1..]), &[]).status, 400);
    assert_eq!(gateway.stop(), Some(0));
    assert_eq!(moved.message(), None);
    assert_eq!(live.amounts(1), [7]);

    dev.ok(&["topic", "add-partitions", "ingest.events", "--partitions", "7"]);
    dev.cli().produce_ok(&["ingest.events", "--partition", "6"], &events([8]));
    assert_eq!(live.event()["partition"], 6);

    runtime().block_on(async {
        let client = crate::common::client_builder().bootstrap(dev.bootstrap()).build().expect("a client");
        client
            .admin()
            .delete_records(&TopicPartition::new("ingest.events", 6), None)
            .await
            .expect("they are deleted");
    });
    // The gateway keeps the record for a moment, and sends it until then.
    wait_for("the deleted record to be a gap", || {
        let mut late = Stream::open(&node, &format!("from={before_topic}"), &[]);
        let found =
            std::iter::from_fn(|| late.message()).find(|(name, data)| name == "gap" || data["amount"] == 8);
        found.expect("the event or a gap").1["reason"] == "deleted"
    });

    let in_old_topic = format!("from={}", live.id);
    dev.ok(&["topic", "delete", "ingest.events"]);
    assert_eq!(live.message().expect("a gap").1["reason"], "recreated");
    send(&node, "", &events([9]));
    let mut late = Stream::open(&node, &in_old_topic, &[]);
    assert_eq!(late.message().expect("a gap").1["reason"], "recreated");
    assert_eq!((live.amounts(1), late.amounts(1)), (vec![9], vec![9]));

    let more: Vec<Stream> = (0..50).map(|_| Stream::request(&node, "", &[])).collect();
    assert_eq!((more[0].status, more[49].status), (200, 429));
    drop((more, late, live));
    wait_for("closed streams to give up their places", || {
        http::get(&node, "/metrics").body.contains("strandline_ingest_streams 0")
    });
}

#[test]
fn a_reader_changes_between_gateways_of_one_postgresql_and_both_stores_give_the_same_series() {
    let Some(server) = postgres::Postgres::start() else { return };
    let url = runtime().block_on(server.database("stream"));
    let dev = Dev::start(1);
    let flags = ["--ingest-store", &url, "--ingest-development", "true"];
    let gateways = [(); 2].map(|()| Gateway::start_with(&dev.bootstrap(), &flags));
    let addresses = [gateways[0].address.clone(), gateways[1].address.clone(), dev.http(1)];
    let mut stream = Stream::open(&addresses[0], "", &[]);
    let mut amounts = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (0..12).for_each(|n| send(&addresses[n as usize % 2], "", &events(n * 50..n * 50 + 50)))
        });
        for address in addresses.iter().cycle().take(15) {
            stream = Stream::open(address, &format!("from={}", stream.id), &[]);
            amounts.extend(stream.amounts(40));
        }
    });
    amounts.sort_unstable();
    assert_eq!(amounts, (0..600).collect::<Vec<_>>());
    let mut live = Stream::open(&addresses[0], &format!("from={}", stream.id), &[]);
    redrive_one(&dev, &addresses[0], &mut live);

    let all = "percentiles=50,99&distinctClients=true&timeZone=Europe/Berlin";
    for query in [
        "interval=day",
        "interval=week&groupBy=clientId&top=2&topBy=sum&compare=previous&startDate=2024-04-01",
    ] {
        let aggregations_at = |address: &str| http::get(address, &format!("/api/aggregations?{all}&{query}"));
        let shared = aggregations_at(&addresses[1]).expect(200);
        wait_for("the private store to agree", || aggregations_at(&addresses[2]).json() == shared);
    }
    let day = "/api/aggregations?timeZone=Europe/Berlin&startDate=2024-03-31&endDate=2024-03-31";
    assert_eq!(http::get(&addresses[0], day).expect(200)["aggregations"][0]["count"], 23);
    let table = http::get(&addresses[0], &format!("{day}&interval=hour&format=csv"));
    assert_eq!(
        (table.header("content-type"), table.body.lines().count()),
        (Some("text/csv; charset=utf-8"), 24)
    );
    assert_eq!(http::get(&addresses[0], "/api/aggregations?interval=minute").expect(422)["interval"], "hour");
}

#[test]
fn a_tenant_follows_its_own_events_within_its_quota_until_the_rules_move_it() {
    let cluster = SecuredNode::start();
    let address = cluster.http();
    let login = |user: &str, password: &str| {
        format!("authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")))
    };
    let admin = login("admin", ADMIN_PASSWORD);
    let ann = login("ann", "x");
    let ben = login("ben", "x");
    let post = |login: &str, path: &str, body: &str| {
        wait_for(path, || (200..300).contains(&http::request(&address, "POST", path, &[login], body).status));
    };
    let set_tenants = |tenants: Value| {
        post(&admin, "/api/rules", &json!({ "merge": true, "document": { "tenants": tenants } }).to_string());
    };
    set_tenants(json!({ "from_login": true }));
    cluster.add_user("ann", "x");
    cluster.add_user("ben", "x");
    assert_eq!(Stream::request(&address, "", &[]).status, 401);
    assert_eq!(Stream::request(&address, "", &[&ben]).status, 403);
    for user in ["ann", "ben"] {
        cluster.admin(&["acl", "add", "--user", user, "--topic", "ingest.tenant", "--allow", "read,write"]);
    }
    // The gateway remembers a refusal for a second.
    wait_for("the right to be in force", || Stream::request(&address, "", &[&ben]).status != 403);
    post(&ben, "/api/events", &events(0..3));
    post(&ann, "/api/events", &events(2..4));
    assert_eq!(Stream::request(&address, "tenant=ben", &[&ann]).status, 403);
    assert_eq!(Stream::open(&address, "from=start&tenant=ben", &[&admin]).amounts(3), [0, 1, 2]);
    let mut own = Stream::open(&address, "from=start", &[&ann]);
    for event in [own.event(), own.event()] {
        assert_eq!((&event["tenant"], event.get("offset")), (&json!("ann"), None), "{event}");
    }
    let top = http::request(&address, "GET", "/api/aggregations?interval=hour&percentiles=50", &[&ann], "");
    assert_eq!(top.expect(200)["aggregations"][0]["points"].as_array().map(Vec::len), Some(2));

    // 400 kB at 100 kB a second.
    post(&ben, "/api/events", &events(3..800));
    runtime().block_on(async {
        let client = cluster.client("admin", ADMIN_PASSWORD).build().expect("a client");
        let user = Some(QuotaName::Named("ben".into()));
        let limits = [("consumer_byte_rate".into(), 100_000)].into();
        client.admin().set_quota(&Quota { user, client_id: None, limits }).await.expect("the quota is set");
    });
    wait_for("the quota to slow the stream", || {
        let began = Instant::now();
        assert_eq!(Stream::open(&address, "from=start", &[&ben]).amounts(800), (0..800).collect::<Vec<_>>());
        began.elapsed() > Duration::from_millis(1500)
    });

    set_tenants(json!({ "from_login": true, "named": { "other": { "users": ["ann"] } } }));
    assert_eq!(own.message(), None);
}
