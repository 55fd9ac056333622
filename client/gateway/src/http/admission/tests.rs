use super::*;
use axum::http::{Method, Request};

fn parts(headers: &[(&str, &str)]) -> Parts {
    let request =
        headers.iter().fold(Request::builder(), |request, (name, value)| request.header(*name, *value));
    let (mut parts, ()) = request.body(()).unwrap().into_parts();
    parts.extensions.insert(Peer(([192, 0, 2, 1], 4711).into()));
    parts
}

fn write_to(uri: &str) -> Parts {
    Request::post(uri).body(()).unwrap().into_parts().0
}

fn config() -> GatewayConfig {
    GatewayConfig {
        max_inflight_requests: 2,
        max_inflight_reads: 1,
        max_inflight_bytes: 100,
        max_body_bytes: 60,
        ..GatewayConfig::default()
    }
}

fn refused(admitted: Result<Permit, Problem>) -> String {
    let problem = admitted.expect_err("there is no room");
    assert_eq!(problem.status(), StatusCode::TOO_MANY_REQUESTS);
    let document = problem.to_value();
    assert_eq!(document["may_have_happened"], false);
    assert!(document["retry_after_ms"].as_u64().is_some());
    document["type"].as_str().unwrap().to_owned()
}

#[test]
fn slots_and_bytes_are_limited_and_released() {
    let admission = Admission::new(&config());
    let first = admission.admit(&parts(&[]), Class::Write, 60).unwrap();
    assert_eq!(refused(admission.admit(&parts(&[]), Class::Write, 41)), "/docs#too-many-bytes-in-flight");
    let second = admission.admit(&write_to("/produce"), Class::Write, 40).unwrap();
    assert_eq!(refused(admission.admit(&parts(&[]), Class::Write, 0)), "/docs#too-many-in-flight");
    let _read = admission.admit(&parts(&[]), Class::Read, 0).expect("reads have their own slots");
    assert_eq!(refused(admission.admit(&parts(&[]), Class::Read, 0)), "/docs#too-many-in-flight");
    drop((first, second));
    admission.admit(&parts(&[]), Class::Write, 100).unwrap();
    assert_eq!(admission.refusals().iter().map(|(_, count)| count).sum::<u64>(), 3);
    let reasons = [("rate-limited", 0), ("too-many-in-flight", 2), ("too-many-bytes-in-flight", 1)];
    assert_eq!(admission.refusals(), reasons);
}

#[test]
fn writes_to_one_topic_leave_room_for_others_wherever_they_name_it() {
    let admission = Admission::new(&GatewayConfig { max_inflight_bytes: 1000, ..GatewayConfig::default() });
    let admit = |uri: &str| admission.admit(&write_to(uri), Class::Write, 100);
    let waiting: Vec<Permit> = std::iter::from_fn(|| admit("/v1/topics/stuck/records").ok()).collect();
    assert_eq!(waiting.len(), 8);
    refused(admit("/produce?topic=stuck"));
    let mut named_in_body = admit("/produce").unwrap();
    assert!(admission.redirect(&mut named_in_body, ["healthy".into(), "stuck".into()].into()).is_err());
    admission.redirect(&mut named_in_body, ["healthy".into()].into()).unwrap();
    drop(named_in_body);
    admit("/v1/topics/healthy/records").unwrap();
}

#[derive(Debug, Default)]
struct ReportingNode(strandline_limits::Bottlenecks);

impl crate::app::OwnNode for ReportingNode {
    fn in_sync(&self) -> bool {
        true
    }

    fn bottlenecks(&self) -> Option<&strandline_limits::Bottlenecks> {
        Some(&self.0)
    }
}

#[test]
fn a_refusal_is_reported_with_the_caller_that_holds_most() {
    let node = Arc::new(ReportingNode::default());
    let admission = Admission::new(&config()).reporting_to(Reporter::new(Some(node.clone())));
    let _large = admission.admit(&parts(&[]), Class::Write, 60).unwrap();
    refused(admission.admit(&write_to("/v1/topics/t/records"), Class::Write, 50));
    let owner = reporter::caller(&"".into(), Some([192, 0, 2, 1].into()));
    let expected =
        Bottleneck { limit: Limit::HttpBytes, owner, affected: AffectedClients::Topic("t".into()) };
    let recent = node.0.recent();
    assert_eq!((recent.len(), &recent[0].bottleneck, recent[0].impact.refused), (1, &expected, 1));
}

#[test]
fn a_share_follows_the_memory_of_its_request() {
    let admission = Admission::new(&GatewayConfig { max_inflight_bytes: 1000, ..GatewayConfig::default() });
    let admit = |bytes| admission.admit(&write_to("/api/events"), Class::Write, bytes);
    let mut first = admit(1000).unwrap();
    first.shrink(10);
    assert_eq!(admission.in_use().bytes, 10);
    admission.grow(&mut first, 500).unwrap();
    let mut second = admit(10).unwrap();
    assert!(admission.grow(&mut second, 500).is_err(), "nothing would be left for others");
    assert_eq!(admission.in_use().bytes, 510);
    drop(first);
    admission.grow(&mut second, 1000).unwrap();
}

#[test]
fn a_body_of_unknown_length_reserves_the_maximum_and_a_larger_one_is_refused() {
    let admission = Admission::new(&config());
    assert_eq!(admission.body_bytes(Some(7)).unwrap(), 7);
    assert_eq!(admission.body_bytes(None).unwrap(), 60);
    assert_eq!(admission.body_bytes(Some(61)).unwrap_err().status(), StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(admission.body_bytes(Some(u64::MAX)).unwrap_err().status(), StatusCode::PAYLOAD_TOO_LARGE);
}

#[test]
fn clients_are_identified_by_the_configured_header_or_their_address() {
    let limited = GatewayConfig {
        client_rate: 1,
        client_burst: 1,
        client_header: Some("x-client".to_owned()),
        ..GatewayConfig::default()
    };
    let admission = Admission::new(&limited);
    let come = |headers: &[(&str, &str)]| admission.admit(&parts(headers), Class::Write, 0);
    come(&[]).unwrap();
    assert_eq!(refused(come(&[])), "/docs#rate-limited");
    come(&[("x-client", "a")]).unwrap();
    come(&[("x-client", "b")]).unwrap();
    assert_eq!(refused(come(&[("x-client", "a")])), "/docs#rate-limited");
}

#[test]
fn a_write_without_a_free_slot_is_refused_early() {
    let admission = Admission::new(&config());
    let policies = crate::http::declaration::Policies::of(&crate::http::table(&[]));
    let come = |method: Method, path: &str| admission.refuse_early(&method, path, &policies);
    assert!(come(Method::POST, "/produce").is_none());
    let slots = [(); 2].map(|()| admission.admit(&parts(&[]), Class::Write, 0).unwrap());
    assert!(come(Method::GET, "/produce").is_none() && come(Method::POST, "/v1/topics").is_none());
    let mut seconds = [0; SECONDS as usize];
    for _ in 0..400 {
        let EarlyRefusal { response, wait } = come(Method::POST, "/produce").expect("no slot is left");
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        let after: u64 = response.headers()["retry-after"].to_str().unwrap().parse().unwrap();
        assert!(Duration::from_secs(after) >= wait && Duration::from_secs(after - 1) <= wait);
        seconds[after as usize - 1] += 1;
    }
    // The waiting times are spread evenly.
    assert!(seconds.iter().all(|count| (95..=105).contains(count)), "{seconds:?}");
    assert_eq!(admission.refusals()[1], ("too-many-in-flight", 400));
    drop(slots);
    assert!(come(Method::POST, "/produce").is_none());
}
