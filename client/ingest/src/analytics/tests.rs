use super::*;
use crate::normalise::{Amount, Event, EventId, bound};
use crate::store::{Batch, Rank, Source, SqliteStore, Verdict, Write};
use serde_json::{Value, json};
use std::time::Duration;

/// Client, amount and time. In Berlin, 31 March had 23 hours.
const EVENTS: [(&str, &str, &str); 7] = [
    ("old", "100", "2024-03-28T12:00Z"),
    ("=cmd", "1", "2024-03-29T12:00Z"),
    ("=cmd", "-2.5", "2024-03-30T23:00Z"),
    ("=cmd", "-0.5", "2024-03-31T21:59Z"),
    ("big", "1000", "2024-03-31T12:00Z"),
    ("small", "3", "2024-03-31T22:00Z"),
    ("small", "5", "2024-04-03T08:00Z"),
];

struct Fixture {
    store: SqliteStore,
    _directory: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let store =
            SqliteStore::open_aside(directory.path().join("store"), Duration::from_secs(60)).await.unwrap();
        let write = |(offset, (client, amount, time)): (i64, (&str, &str, &str))| {
            let amount = Amount::from_event(amount).unwrap();
            let time_ms = bound(time).unwrap().0;
            Write {
                offset,
                id: EventId::of(time.as_bytes()),
                tenant: Default::default(),
                received_ms: time_ms,
                redriven: false,
                upload: None,
                undated: false,
                rules: None,
                verdict: Verdict::Processed(Event {
                    client: client.into(),
                    metric: "m".into(),
                    amount,
                    time_ms,
                }),
                original: None,
            }
        };
        let source = Source { topic_id: [1; 16], partition: 0 };
        let writes = (0..).zip(EVENTS).map(write).collect();
        let batch = Batch { source, topic: "t".into(), from: 0, next: EVENTS.len() as i64, epoch: 0, writes };
        store.apply([batch].into()).await.unwrap();
        Fixture { store, _directory: directory }
    }

    async fn json(&self, request: &ReportRequest) -> Value {
        let report = request.run(Some(&self.store)).await.unwrap();
        serde_json::from_str(&serde_json::to_string(&report).unwrap()).unwrap()
    }
}

fn in_berlin(interval: Option<Interval>, first: &str, last: &str) -> ReportRequest {
    let zone = Zone::parse("Europe/Berlin").unwrap();
    let from_ms = zone.bound(first).ok().map(|day| day.0);
    let to_ms = zone.bound(last).ok().map(|day| day.1);
    ReportRequest { from_ms, to_ms, spacing: interval.map(Spacing::Fixed), zone, ..ReportRequest::default() }
}

fn column(list: &Value, pointer: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

#[tokio::test]
async fn a_plain_question_has_the_members_of_earlier_releases_only() {
    let report = ReportRequest::default().run(None).await.unwrap();
    assert_eq!(
        serde_json::to_string(&report).unwrap(),
        r#"{"groupBy":"none","aggregations":[{"count":0,"sum":0,"mean":null,"min":null,"max":null}]}"#
    );
}

#[tokio::test]
async fn open_ends_take_the_range_of_the_data_and_empty_intervals_are_present() {
    let fixture = Fixture::new().await;
    let mut request = in_berlin(Some(Interval::Day), "", "");
    request.query.distinct_clients = true;
    let response = fixture.json(&request).await;
    let period =
        json!({ "startDate": "2024-03-28T00:00:00.000+01:00", "endDate": "2024-04-03T23:59:59.999+02:00" });
    assert_eq!(response["period"], period);
    let group = &response["aggregations"][0];
    assert_eq!(column(&group["points"], "/count"), json!([1, 1, 0, 3, 1, 0, 1]));
    assert_eq!(column(&group["points"], "/distinctClients"), json!([1, 1, 0, 2, 1, 0, 1]));
    assert_eq!((&group["count"], &group["distinctClients"]), (&json!(7), &json!(4)));

    request.query.client = Some("big".into());
    request.spacing = Some(Spacing::Automatic);
    let response = fixture.json(&request).await;
    assert_eq!(response["interval"], "minute");
    assert_eq!(
        column(&response["aggregations"][0]["points"], "/start"),
        json!(["2024-03-31T14:00:00.000+02:00"])
    );
    request.query.client = Some("nobody".into());
    request.compare = true;
    let response = fixture.json(&request).await;
    assert_eq!((response.get("period"), &response["aggregations"][0]["points"]), (None, &json!([])));
}

#[tokio::test]
async fn the_top_groups_are_compared_with_their_own_past() {
    let fixture = Fixture::new().await;
    for interval in [None, Some(Interval::Day)] {
        let mut request = ReportRequest { compare: true, ..in_berlin(interval, "2024-03-31", "2024-04-02") };
        request.query.by_client = true;
        for (top, clients, before) in [
            (Some((1, Rank::Count)), json!(["=cmd"]), json!([1])),
            (Some((2, Rank::Sum)), json!(["big", "small"]), json!([0, 0])),
            (None, json!(["=cmd", "big", "old", "small"]), json!([1, 0, 100, 0])),
        ] {
            request.query.top = top;
            let response = fixture.json(&request).await;
            assert_eq!(response["previousPeriod"]["startDate"], "2024-03-28T00:00:00.000+01:00");
            assert_eq!(column(&response["aggregations"], "/clientId"), clients);
            assert_eq!(column(&response["aggregations"], "/previous/sum"), before);
        }
    }
}

#[tokio::test]
async fn percentiles_keep_their_stated_error() {
    let mut request = ReportRequest { percentiles: vec![0.0, 50.0, 100.0], ..ReportRequest::default() };
    request.query.percentiles = true;
    let response = Fixture::new().await.json(&request).await;
    for (name, exact) in [("p0", -2.5), ("p50", 3.0), ("p100", 1000.0)] {
        let found = response["aggregations"][0]["percentiles"][name].as_f64().unwrap();
        assert!(
            (found / exact - 1.0).abs() <= response["percentileError"].as_f64().unwrap(),
            "{name}: {found}"
        );
    }
}

#[tokio::test]
async fn too_many_points_are_refused_with_an_interval_that_fits() {
    let fixture = Fixture::new().await;
    for (first, last, expected) in [
        ("", "", Some(Interval::Hour)),
        ("2024-01-01", "2024-12-31", Some(Interval::Day)),
        ("1970-01-01", "", Some(Interval::Month)),
        ("", "9999-12-31", None),
    ] {
        let refusal = in_berlin(Some(Interval::Minute), first, last).run(Some(&fixture.store)).await;
        assert!(
            matches!(refusal, Err(ReportError::TooManyPoints { fitting, .. }) if fitting == expected),
            "{first}"
        );
    }
    let week = 0..7 * 86_400_000;
    let refusal = ReportRequest::default().too_many(Interval::Hour, &week, 500);
    assert!(matches!(refusal, ReportError::TooManyPoints { fitting: Some(Interval::Day), .. }));
}

#[tokio::test]
async fn csv_has_local_times_and_negative_amounts_stay_numbers() {
    let mut request =
        ReportRequest { compare: true, ..in_berlin(Some(Interval::Day), "2024-03-31", "2024-04-01") };
    (request.query.by_client, request.query.top) = (true, Some((1, Rank::Count)));
    let report = request.run(Some(&Fixture::new().await.store)).await.unwrap();
    assert_eq!(
        report.to_csv(&request, Dialect::DecimalPoint),
        "\u{feff}clientId,start,offset,count,sum,mean,min,max,\
         previousStart,previousOffset,previousCount,previousSum,previousMean,previousMin,previousMax\r\n\
         \"'=cmd\",2024-03-31 00:00:00,UTC+01:00,2,-3,-1.5,-2.5,-0.5,2024-03-29 00:00:00,UTC+01:00,1,1,1,1,1\r\n\
         \"'=cmd\",2024-04-01 00:00:00,UTC+02:00,0,0,,,,2024-03-30 00:00:00,UTC+01:00,0,0,,,\r\n"
    );
    assert!(report.to_csv(&request, Dialect::DecimalComma).contains(";2;-3;-1,5;-2,5;-0,5;"));
}
