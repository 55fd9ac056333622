//! Logins with tokens of an identity provider, which end while a program runs.

use super::{ADMIN_PASSWORD, LIMIT, SecuredNode, protocols};
use crate::common::{free_ports, http, wait_for};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use strandline_client::{Client, Credentials, ErrorKind, Record, Token};

/// Nodes accept a token for this time after its end, because clocks differ.
const CLOCK_SKEW: u64 = 30;
/// Time between two records while a test waits for the end of a token.
const PAUSE: Duration = Duration::from_millis(20);

/// An identity provider with one key.
pub struct Provider(EcdsaKeyPair);

impl Provider {
    pub fn new() -> Self {
        Provider(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key"))
    }

    /// The key set, as nodes read it.
    pub fn jwks(&self) -> String {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let x = URL_SAFE_NO_PAD.encode(x);
        let y = URL_SAFE_NO_PAD.encode(y);
        format!(
            r#"{{"keys":[{{"kty":"EC","crv":"P-256","use":"sig","alg":"ES256","kid":"1","x":"{x}","y":"{y}"}}]}}"#
        )
    }

    /// A token with which a node lets the user in for `seconds` from now on.
    pub(super) fn token(&self, user: &str, seconds: u64) -> String {
        self.sign(&format!(r#""sub":"{user}","exp":{}"#, now() + seconds - CLOCK_SKEW))
    }

    /// A token for this cluster with more claims.
    pub(super) fn sign(&self, claims: &str) -> String {
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256","kid":"1"}"#);
        let claims = format!(r#"{{{claims},"iss":"https://login.example","aud":"strandline"}}"#);
        let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims));
        let signature = self.0.sign(&SystemRandom::new(), signed.as_bytes()).expect("signed");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

pub(super) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs()
}

/// Starts a node that accepts the provider's tokens.
pub(super) fn start(provider: &Provider, more: &[&str]) -> SecuredNode {
    SecuredNode::start_with(|directory| {
        let keys = directory.join("jwks.json");
        std::fs::write(&keys, provider.jwks()).expect("it is written");
        let keys = format!("--sasl-oauthbearer-jwks-endpoint-url={}", keys.display());
        let flags = [
            keys.as_str(),
            "--sasl-oauthbearer-expected-issuer=https://login.example",
            "--sasl-oauthbearer-expected-audience=strandline",
        ];
        flags.iter().chain(more).map(|flag| (*flag).to_owned()).collect()
    })
}

/// Connects with a short-lived token, and again with a new one if it has expired before the node checks it.
async fn connect_in_time(cluster: &SecuredNode, credentials: impl Fn() -> Credentials) -> Client {
    let begun = Instant::now();
    loop {
        match crate::common::client_builder()
            .bootstrap(cluster.bootstrap())
            .credentials(credentials())
            .connect()
            .await
        {
            Ok(client) => return client,
            Err(error) => {
                assert!(error.to_string().contains("the token expired") && begun.elapsed() < LIMIT, "{error}")
            }
        }
    }
}

#[test]
fn a_token_names_its_user_in_the_configured_claim_and_its_faults_are_named() {
    let provider = Provider::new();
    let cluster = start(&provider, &["--sasl-oauthbearer-sub-claim-name=preferred_username"]);
    let ask = |claims: &str| {
        let mut command = cluster.cli().command(&["user", "whoami"]);
        let output = command.env("STRANDLINE_TOKEN", provider.sign(claims)).output().expect("it runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let exp = now() + 600;
    let right = ask(&format!(r#""sub":"f47ac10b","preferred_username":"billing","exp":{exp}"#));
    assert!(right.contains("billing") && !right.contains("f47ac10b"), "{right}");
    let token = provider.sign(&format!(r#""preferred_username":"billing","exp":{exp}"#));
    wait_for("the dashboard's form to take a token", || {
        let form = http::request(&cluster.http(), "POST", "/login", &[], &format!("user=&password={token}"));
        form.headers.iter().any(|(name, value)| name == "set-cookie" && value.contains("=billing;"))
    });
    for (claims, says) in [
        (format!(r#""sub":"f47ac10b","exp":{exp}"#), "the token has no preferred_username"),
        (format!(r#""preferred_username":7,"exp":{exp}"#), "preferred_username is not text"),
        (r#""preferred_username":"billing""#.to_owned(), "the token has no exp"),
        (format!(r#""preferred_username":"billing","exp":"{exp}""#), "exp is not a number"),
    ] {
        let response = ask(&claims);
        assert!(response.contains(says), "{claims}: {response}");
    }
}

#[test]
fn beside_single_sign_on_an_address_in_a_token_names_a_user_only_if_it_is_verified() {
    let provider = Provider::new();
    let sign_on = crate::common::provider::Provider::start();
    let by_address = "--sasl-oauthbearer-sub-claim-name=email";
    let flags = sign_on.flags("http://127.0.0.1/login/callback");
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain([by_address]).collect();
    let status = |cluster: &SecuredNode, verified: &str| {
        let token = provider.sign(&format!(r#""email":"boss@corp.example","exp":{}{verified}"#, now() + 600));
        let header = format!("authorization: Bearer {token}");
        let ask = || http::request(&cluster.http(), "GET", "/v1/me", &[&header], "").status;
        wait_for("the gateway to decide", || ask() != 503);
        ask()
    };
    let claims = [r#","email_verified":true"#, r#","email_verified":false"#, ""];
    let cluster = start(&provider, &flags);
    assert_eq!(claims.map(|verified| status(&cluster, verified)), [200, 401, 401]);
    // Earlier releases accepted all of these.
    let cluster = start(&provider, &[by_address]);
    assert_eq!(claims.map(|verified| status(&cluster, verified)), [200; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_goes_on_with_a_new_token_and_ends_without_one() {
    let provider = Arc::new(Provider::new());
    let cluster = start(&provider, &[]);
    cluster.admin(&["topic", "create", "events"]);
    cluster.admin(&["acl", "add", "--user", "service", "--producer", "--topic", "events"]);

    // The client believes that each token lasts for an hour, but the node ends the first login after 4 seconds.
    let issued = Arc::new(AtomicU32::new(0));
    let renewing = || {
        issued.store(0, Ordering::Relaxed);
        let issuer = provider.clone();
        let count = issued.clone();
        Credentials::token_provider(move || {
            let is_first = count.fetch_add(1, Ordering::Relaxed) == 0;
            let token = issuer.token("service", if is_first { 4 } else { 3600 });
            async { Ok(Token::new(token).valid_for(Duration::from_secs(3600))) }
        })
    };
    let client = connect_in_time(&cluster, renewing).await;
    let producer = client.producer().build().expect("the options are right");
    let begun = Instant::now();
    let mut written = 0;
    let mut since = 0;
    while since < 20 {
        let sent = producer.send_and_wait(Record::to("events").value(format!("{written}\n"))).await;
        sent.expect("the next token is valid");
        written += 1;
        tokio::time::sleep(PAUSE).await;
        since += u32::from(issued.load(Ordering::Relaxed) > 1);
        assert!(begun.elapsed() < LIMIT, "one token lasted for all of the time");
    }
    let read = ["consume", "events", "--from", "earliest", "--exit-at-end", "--format", "%v"];
    let text = tokio::task::block_in_place(|| cluster.admin(&read));
    let found: Vec<u32> = text.split_whitespace().map(|number| number.parse().expect("a number")).collect();
    assert_eq!(found, (0..written).collect::<Vec<_>>(), "every record once, in order");

    let client = connect_in_time(&cluster, || Credentials::token(provider.token("service", 4))).await;
    let producer = client.producer().build().expect("the options are right");
    let error = tokio::time::timeout(LIMIT, async {
        loop {
            if let Err(error) = producer.send_and_wait(Record::to("events").value("x")).await
                && !error.may_have_happened()
            {
                return error;
            }
            tokio::time::sleep(PAUSE).await;
        }
    });
    let error = error.await.expect("the token ends");
    assert_eq!(error.kind(), &ErrorKind::Authentication, "{error}");
    assert!(error.to_string().contains("the token expired"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_in_the_address_of_the_keys_is_neither_logged_nor_described() {
    let cluster = SecuredNode::start_with(|_| {
        vec![
            format!(
                "--sasl-oauthbearer-jwks-endpoint-url=https://me:hunter2@127.0.0.1:{}/keys",
                free_ports(1)
            ),
            "--sasl-oauthbearer-expected-issuer=https://login.example".to_owned(),
            "--sasl-oauthbearer-expected-audience=strandline".to_owned(),
        ]
    });
    wait_for("the warning", || cluster.log().contains("cannot read the keys for tokens"));
    assert!(!cluster.log().contains("hunter2"), "{}", cluster.log());
    let wire = protocols::kafka_login(&cluster, "admin", ADMIN_PASSWORD).await;
    let broker = DescribeConfigsResource::default().with_resource_type(4).with_resource_name("1".into());
    let request =
        DescribeConfigsRequest::default().with_resources(vec![broker.with_configuration_keys(None)]);
    let described = format!("{:?}", wire.call(4, &request, protocols::DEADLINE).await.expect("an answer"));
    assert!(described.contains("jwks.endpoint.url") && !described.contains("hunter2"), "{described}");
}
