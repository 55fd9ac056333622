use crate::RequestError::{LoginRefused, Malformed, NoResponse, NotSent};
use crate::sasl::{Login, Scram};
use crate::{Connection, RequestError, frame};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Encodable, HeaderVersion};
use std::time::Duration;
use strandline_wire::v1::ScramMechanism::ScramSha256;
use tokio::io::AsyncWriteExt;

const SOON: Duration = Duration::from_secs(1);

/// A connection to a broker that responds to each request with the next of these byte strings.
fn broker(responses: Vec<Vec<u8>>) -> Connection {
    let (client, mut broker) = tokio::io::duplex(1 << 10);
    tokio::spawn(async move {
        let mut responses = responses.into_iter();
        while frame::read(&mut broker).await.is_some() {
            let _ = broker.write_all(&responses.next().unwrap_or_default()).await;
        }
    });
    Connection::new(client, "test", tokio::spawn)
}

pub fn framed<R: Encodable + HeaderVersion>(correlation: i32, version: i16, response: R) -> Vec<u8> {
    let header = ResponseHeader::default().with_correlation_id(correlation);
    let mut bytes = Vec::new();
    header.encode(&mut bytes, R::header_version(version)).unwrap();
    response.encode(&mut bytes, version).unwrap();
    [&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()
}

fn heartbeat(correlation: i32) -> Vec<u8> {
    framed(correlation, 3, HeartbeatResponse::default().with_throttle_time_ms(correlation << 16))
}

#[tokio::test(start_paused = true)]
async fn more_concurrent_calls_than_the_queue_holds_get_their_own_responses() {
    let connection = broker((0..3000).map(heartbeat).collect());
    let request = HeartbeatRequest::default();
    let responses = futures::future::join_all((0..3000).map(|_| connection.call(3, &request, SOON))).await;
    let mut numbers: Vec<_> = responses.into_iter().map(|one| one.unwrap().throttle_time_ms).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..3000).map(|n| n << 16).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn dropped_calls_and_requests_without_a_response_do_not_disturb_later_ones() {
    let connection = broker(vec![heartbeat(0), vec![], heartbeat(2)]);
    let request = HeartbeatRequest::default();
    drop(connection.begin(3, &request, SOON));
    connection.send(9, &ProduceRequest::default(), SOON).await.unwrap();
    assert_eq!(connection.begin(3, &request, SOON).await.unwrap().throttle_time_ms, 2 << 16);
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_ends_although_nobody_waits_for_its_response() {
    let connection = broker(vec![vec![]]);
    drop(connection.begin(3, &HeartbeatRequest::default(), SOON));
    tokio::time::sleep(SOON / 2).await;
    assert!(!connection.is_dead());
    tokio::time::sleep(SOON).await;
    assert!(connection.is_dead());
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_invalid_response_fails_all_calls_and_ends_the_connection() {
    let too_long = vec![0x7f, 0xff, 0xff, 0xff];
    let negative = vec![0xff; 5];
    let too_short = vec![0, 0, 0, 2, 0, 0];
    for response in [vec![], heartbeat(5), too_long, negative, too_short, vec![0, 0, 0, 4, 0, 0, 0, 0]] {
        let connection = broker(vec![response]);
        let request = HeartbeatRequest::default();
        for call in [connection.begin(3, &request, SOON), connection.begin(3, &request, SOON)] {
            assert!(matches!(call.await, Err(NoResponse(_) | Malformed(_))));
        }
        assert!(connection.is_dead());
        assert!(matches!(connection.call(3, &request, SOON).await, Err(NotSent(_))));
    }
}

#[test]
fn an_array_that_declares_billions_of_elements_is_an_error() {
    let fixed = [&[0; 4][..], &[0x7f, 0xff, 0xff, 0xff]].concat();
    assert!(matches!(frame::decode::<ProduceRequest>(8, fixed.into()), Err(Malformed(_))));
    let varint = [&[0; 5][..], &[0xff; 64]].concat();
    assert!(matches!(frame::decode::<ProduceRequest>(9, varint.into()), Err(Malformed(_))));
}

#[tokio::test(start_paused = true)]
async fn the_highest_common_version_is_chosen() {
    let produce = ApiVersion::default().with_min_version(3).with_max_version(9);
    let connection = broker(vec![framed(0, 3, ApiVersionsResponse::default().with_api_keys(vec![produce]))]);
    let versions = connection.negotiate("test", "1", SOON).await.unwrap();
    assert_eq!(versions.choose(ApiKey::Produce, 5..=12), Some(9));
    assert_eq!(versions.choose(ApiKey::Produce, 10..=12).or(versions.choose(ApiKey::Fetch, 0..=12)), None);
}

/// The exchange of RFC 7677, section 3.
const SCRAM: Scram =
    Scram { mechanism: ScramSha256, user: "user", password: "pencil", nonce: "rOprNGfwEbeRWgbNEkqO" };
const CHALLENGE: &str =
    "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

#[test]
fn the_scram_proof_is_that_of_the_standard_and_invalid_challenges_get_none() {
    assert!(SCRAM.prove(CHALLENGE).unwrap().0.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
    for challenge in ["e=unknown-user", &CHALLENGE.replace("rOpr", ""), &format!("{CHALLENGE}00000")] {
        assert_eq!(SCRAM.prove(challenge), None);
    }
}

#[test]
fn a_scram_challenge_that_would_occupy_the_thread_gets_no_proof() {
    let with = |iterations: &str| SCRAM.prove(&CHALLENGE.replace("4096", iterations));
    assert!(with("16384").is_some());
    assert_eq!([with("16385"), with(&format!("4096,x={}", "a".repeat(1 << 20)))], [None, None]);
}

#[tokio::test(start_paused = true)]
async fn a_scram_login_needs_the_signature_of_the_broker() {
    async fn log_in(code: i16, last: &'static str) -> Result<(), RequestError> {
        let step =
            |message: &'static str| SaslAuthenticateResponse::default().with_auth_bytes(message.into());
        let handshake = SaslHandshakeResponse::default();
        let last = step(last).with_error_code(code);
        let connection =
            broker(vec![framed(0, 1, handshake), framed(1, 2, step(CHALLENGE)), framed(2, 2, last)]);
        connection.log_in(&Login::Scram(SCRAM), SOON).await
    }
    assert_eq!(log_in(0, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=").await, Ok(()));
    assert!(matches!(log_in(0, "v=AAAA").await, Err(Malformed(_))));
    assert!(matches!(log_in(58, "").await, Err(LoginRefused(_))));
}
