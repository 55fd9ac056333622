use super::*;
use crate::frame;
use crate::requests::topic_name;
use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, decode_request_header_from_buffer};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// The newest versions that Kafka 2.0 has of the requests used here.
const VERSIONS: [(ApiKey, i16); 5] = [
    (ApiKey::Metadata, 6),
    (ApiKey::Fetch, 8),
    (ApiKey::ListOffsets, 3),
    (ApiKey::FindCoordinator, 2),
    (ApiKey::SaslAuthenticate, 1),
];

/// Two brokers, `b1:1` and `b2:1`, with one partition of the topic `t`.
#[derive(Default)]
struct State {
    cluster_id: &'static str,
    leader: i32,
    down: Option<i32>,
    /// Each name leads to the other broker.
    is_swapped: bool,
    throttle_ms: i32,
    login_lifetime_ms: i64,
    /// The broker of each connection attempt.
    dialled: Vec<i32>,
}

#[derive(Clone)]
struct Mock(Arc<Mutex<State>>);

fn cluster() -> (Mock, Remote) {
    let mock = Mock(Arc::new(Mutex::new(State { cluster_id: "ours", leader: 1, ..State::default() })));
    (mock.clone(), Remote::new(vec!["b1:1".to_owned()], "test", Arc::new(mock)))
}

impl Dial for Mock {
    fn open<'a>(
        &'a self,
        address: &'a str,
    ) -> BoxFuture<'a, Result<(Box<dyn Stream>, Option<Credentials>), RemoteError>> {
        let id = if (address == "b1:1") != self.0.lock().is_swapped { 1 } else { 2 };
        let mock = self.clone();
        Box::pin(async move {
            mock.0.lock().dialled.push(id);
            if mock.0.lock().down == Some(id) {
                return Err(RemoteError::unreachable(address, "refused"));
            }
            let (client, mut broker) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                while let Some(request) = frame::read(&mut broker).await {
                    let Some(response) = mock.respond(id, request) else { break };
                    let _ = broker.write_all(&response).await;
                }
            });
            let login = Credentials::Plain { user: "ann".to_owned(), password: "secret".to_owned() };
            Ok((Box::new(client) as Box<dyn Stream>, Some(login)))
        })
    }

    fn accept(&self, cluster_id: &str) -> Result<(), String> {
        if cluster_id == "ours" { Ok(()) } else { Err(format!("this is {cluster_id}")) }
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
}

impl Mock {
    fn respond(&self, id: i32, mut request: Bytes) -> Option<Vec<u8>> {
        fn framed<R: Encodable + HeaderVersion>(header: &RequestHeader, response: R) -> Vec<u8> {
            crate::tests::framed(header.correlation_id, header.request_api_version, response)
        }
        let state = self.0.lock();
        let header = &decode_request_header_from_buffer(&mut request).unwrap();
        let code = if state.leader == id { 0 } else { ResponseError::NotLeaderOrFollower.code() };
        let response = match ApiKey::try_from(header.request_api_key).unwrap() {
            ApiKey::ApiVersions => {
                let keys = VERSIONS
                    .map(|(key, max)| ApiVersion::default().with_api_key(key as i16).with_max_version(max));
                framed(header, ApiVersionsResponse::default().with_api_keys(keys.into()))
            }
            ApiKey::SaslHandshake => framed(header, SaslHandshakeResponse::default()),
            ApiKey::SaslAuthenticate => framed(
                header,
                SaslAuthenticateResponse::default().with_session_lifetime_ms(state.login_lifetime_ms),
            ),
            ApiKey::Metadata => {
                let asked = MetadataRequest::decode(&mut request, header.request_api_version).unwrap();
                assert!(!asked.allow_auto_topic_creation);
                let broker = |id: i32| {
                    let broker = MetadataResponseBroker::default().with_node_id(id.into());
                    broker.with_host(text(&format!("b{id}"))).with_port(1)
                };
                let partition = MetadataResponsePartition::default().with_leader_id(state.leader.into());
                let topic = MetadataResponseTopic::default().with_name(Some(topic_name("t")));
                let response = MetadataResponse::default()
                    .with_cluster_id(Some(text(state.cluster_id)))
                    .with_brokers(vec![broker(1), broker(2)])
                    .with_topics(vec![topic.with_partitions(vec![partition])]);
                framed(header, response)
            }
            ApiKey::FindCoordinator => {
                let found = FindCoordinatorResponse::default().with_node_id(state.leader.into());
                framed(header, found.with_host(text(&format!("b{}", state.leader))).with_port(1))
            }
            ApiKey::ListOffsets => {
                let partition =
                    ListOffsetsPartitionResponse::default().with_error_code(code).with_offset(id.into());
                let topic = ListOffsetsTopicResponse::default().with_name(topic_name("t"));
                framed(
                    header,
                    ListOffsetsResponse::default().with_topics(vec![topic.with_partitions(vec![partition])]),
                )
            }
            ApiKey::Fetch => {
                let data = PartitionData::default()
                    .with_error_code(code)
                    .with_records(Some(vec![7; 300_000].into()));
                let topic =
                    FetchableTopicResponse::default().with_topic(topic_name("t")).with_partitions(vec![data]);
                let topics = if state.throttle_ms > 0 { Vec::new() } else { vec![topic] };
                framed(
                    header,
                    FetchResponse::default().with_throttle_time_ms(state.throttle_ms).with_responses(topics),
                )
            }
            other => panic!("{other:?} is not advertised"),
        };
        (state.down != Some(id)).then_some(response)
    }
}

async fn end(remote: &Remote) -> Result<i64, RemoteError> {
    remote.list_offsets(&[("t", 0)], LATEST, Isolation::Committed).await.remove(0).map(|listed| listed.offset)
}

/// Returns the first end that a caller gets who repeats without a pause of its own.
async fn end_at_last(remote: &Remote) -> i64 {
    for _ in 0..20 {
        match end(remote).await {
            Ok(end) => return end,
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    }
    panic!("the leader is not found");
}

#[tokio::test(start_paused = true)]
async fn calls_follow_a_leader_that_moves_and_survive_the_loss_of_the_bootstrap_broker() {
    let (mock, remote) = cluster();
    assert_eq!(end(&remote).await, Ok(1));
    mock.0.lock().leader = 2;
    assert_eq!(end_at_last(&remote).await, 2);
    mock.0.lock().leader = 1;
    assert_eq!(end_at_last(&remote).await, 1);
    mock.0.lock().leader = 2;
    mock.0.lock().down = Some(1);
    assert_eq!(end_at_last(&remote).await, 2);
    assert_eq!(remote.resolve(Target::Group("g")).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn results_have_the_order_of_the_question_also_with_unknown_and_repeated_partitions() {
    let (_, remote) = cluster();
    let listed = remote
        .list_offsets(&[("t", 1), ("t", 0), ("t", -1), ("t", 0)], EARLIEST, Isolation::Uncommitted)
        .await;
    assert_eq!(listed.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_broker_of_another_cluster_at_a_known_address_is_refused() {
    let (mock, remote) = cluster();
    remote.metadata(None).await.unwrap();
    mock.0.lock().cluster_id = "another";
    let error = remote.connect(2).await.unwrap_err();
    assert!(!error.is_transient() && error.to_string().contains("this is another"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_was_opened_while_the_name_led_to_another_broker_is_replaced() {
    let (mock, remote) = cluster();
    mock.0.lock().is_swapped = true;
    assert!(end(&remote).await.is_err());
    mock.0.lock().is_swapped = false;
    for _ in 0..10 {
        sleep(Duration::from_secs(1)).await;
        let _ = end(&remote).await;
    }
    assert_eq!(end(&remote).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_redpanda_broker_without_a_cluster_id_is_not_taken_for_another_cluster() {
    let (mock, remote) = cluster();
    mock.0.lock().cluster_id = "redpanda.initializing";
    assert!(remote.metadata(None).await.unwrap_err().is_transient());
}

#[tokio::test(start_paused = true)]
async fn a_loop_around_a_dead_broker_neither_spins_nor_floods_it() {
    let (mock, remote) = cluster();
    mock.0.lock().down = Some(1);
    let began = Instant::now();
    for _ in 0..100 {
        assert!(matches!(remote.metadata(None).await, Err(RemoteError::Unreachable { .. })));
    }
    assert!(began.elapsed() >= Duration::from_secs(10) && mock.0.lock().dialled.len() <= 10);
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_replaced_before_its_login_expires() {
    let (mock, remote) = cluster();
    mock.0.lock().login_lifetime_ms = 10_000;
    for (seconds, connections) in [(0, 1), (7, 1), (2, 2)] {
        sleep(Duration::from_secs(seconds)).await;
        remote.metadata(None).await.unwrap();
        assert_eq!(mock.0.lock().dialled.len(), connections);
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_delays_the_next_fetch_but_no_other_request() {
    let (mock, remote) = cluster();
    mock.0.lock().throttle_ms = 30_000;
    let fetch = || remote.fetch("t", 0, 0, 1, Isolation::Committed);
    let began = Instant::now();
    assert!(fetch().await.unwrap_err().is_transient());
    mock.0.lock().throttle_ms = 0;
    assert_eq!((end(&remote).await, began.elapsed()), (Ok(1), Duration::ZERO));
    assert_eq!(fetch().await.unwrap().records.unwrap().len(), 300_000);
    assert!(began.elapsed() >= Duration::from_secs(30));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_the_broker_lacks_is_not_sent() {
    let (_, remote) = cluster();
    let refused = remote.call(Target::Any, 0..=1, &DescribeClientQuotasRequest::default()).await;
    assert_eq!(refused, Err(RemoteError::Unsupported("DescribeClientQuotas".to_owned())));
}

#[test]
fn only_host_names_and_ip_addresses_become_addresses() {
    assert_eq!(address_of("::1", 9).as_deref(), Some("[::1]:9"));
    assert_eq!([address_of("", 1), address_of("a b", 1), address_of("a", -1)], [None, None, None]);
}
