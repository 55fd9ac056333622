//! Logins and permissions on the Kafka listener.

use crate::common::wire::{Wire, batch};
use crate::secured::{ADMIN, add_rules, admin, begin, log_in, on_a_secured_node, set_password, try_send};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::*;
use std::path::Path;
use std::time::Duration;
use strandline_core::access::scram::encode;
use strandline_kafka::acl::{ALLOW, ANY, DENY, LITERAL, PREFIXED, TOPIC, WRITE, rule};
use strandline_kafka::requests::{fetch, metadata_of, produce, text};
use strandline_kafka::sasl::{Login, Scram, ScramMechanism, upsertion};
use strandline_storage::disk::Disk;
use strandline_testbed::wall_clock_ms;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

async fn send(wire: &mut Wire, message: &[u8]) -> SaslAuthenticateResponse {
    wire.ask(2, &SaslAuthenticateRequest::default().with_auth_bytes(Bytes::copy_from_slice(message))).await
}

async fn plain(wire: &mut Wire, user: &str, password: &str) -> SaslAuthenticateResponse {
    begin(wire, "PLAIN").await;
    send(wire, format!("\0{user}\0{password}").as_bytes()).await
}

/// The client's side of SCRAM. Returns the last response.
async fn scram(wire: &mut Wire, sha512: bool, user: &str, password: &str) -> SaslAuthenticateResponse {
    let mechanism = if sha512 { ScramMechanism::ScramSha512 } else { ScramMechanism::ScramSha256 };
    let scram = Scram { mechanism, user, password, nonce: "nonce" };
    let login = Login::Scram(scram);
    begin(wire, login.mechanism()).await;
    let response = send(wire, login.first_message().as_bytes()).await;
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
    let (proof, verifier) = scram.prove(&String::from_utf8_lossy(&response.auth_bytes)).unwrap();
    let response = send(wire, proof.as_bytes()).await;
    assert!(response.error_code != 0 || response.auth_bytes == verifier, "{response:?}");
    response
}

#[test]
fn every_mechanism_with_a_password_logs_in_and_a_wrong_one_looks_like_an_unknown_user() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            set_password(&mut admin, "alice", "secret").await;
            let mut texts = Vec::new();
            for (user, password, works) in
                [("alice", "secret", true), ("alice", "wrong", false), ("nobody", "secret", false)]
            {
                for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
                    let mut wire = Wire::introduced(node).await;
                    let response = match mechanism {
                        "PLAIN" => plain(&mut wire, user, password).await,
                        other => scram(&mut wire, other.ends_with("512"), user, password).await,
                    };
                    assert_eq!(
                        response.error_code == 0,
                        works,
                        "{mechanism} {user} {:?}",
                        response.error_message
                    );
                    if works {
                        let cluster =
                            wire.ask(1, &DescribeClusterRequest::default().with_endpoint_type(1)).await;
                        assert_eq!(cluster.brokers.len(), 1);
                    } else {
                        assert_eq!(response.error_code, SaslAuthenticationFailed.code());
                        texts.push(response.error_message.unwrap().to_string());
                        assert!(wire.frame().await.is_none(), "the connection ends");
                    }
                }
            }
            texts.dedup();
            assert_eq!(texts, ["authentication failed: unknown user or wrong password"]);
            // The user is removed: its connections end, and the next login fails.
            let mut alice = log_in(node, "alice", "secret").await;
            let deletion = |mechanism| {
                ScramCredentialDeletion::default().with_name(text("alice")).with_mechanism(mechanism)
            };
            let removal = AlterUserScramCredentialsRequest::default();
            let removal = removal.with_deletions(vec![deletion(1), deletion(2)]);
            assert_eq!(admin.ask(0, &removal).await.results[0].error_code, 0);
            alice.send(1, &DescribeClusterRequest::default()).await;
            assert!(alice.frame().await.is_none(), "a removed user is disconnected");
            assert_ne!(plain(&mut Wire::introduced(node).await, "alice", "secret").await.error_code, 0);
            let users = admin.ask(0, &DescribeUserScramCredentialsRequest::default().with_users(None)).await;
            assert!(users.results.is_empty(), "the cluster's own secret is no user: {:?}", users.results);
        },
    );
}

#[test]
fn a_new_password_ends_connections_with_the_old_one_and_counts_at_once() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            set_password(&mut admin, "alice", "old").await;
            let mut by_scram = Wire::introduced(node).await;
            assert_eq!(scram(&mut by_scram, true, "alice", "old").await.error_code, 0);
            let mut by_plain = log_in(node, "alice", "old").await;
            let all = MetadataRequest::default().with_topics(None);
            // A change that does not concern the user leaves its connections alone.
            set_password(&mut admin, "bob", "x").await;
            for wire in [&mut by_plain, &mut by_scram] {
                assert_eq!(wire.ask(1, &all).await.brokers.len(), 1);
            }
            set_password(&mut admin, "alice", "new").await;
            for wire in [&mut by_plain, &mut by_scram] {
                wire.send(1, &all).await;
                assert!(wire.frame().await.is_none(), "the old password has ended");
            }
            for sha512 in [false, true] {
                let mut wire = Wire::introduced(node).await;
                assert_eq!(scram(&mut wire, sha512, "alice", "new").await.error_code, 0);
            }
        },
    );
}

#[test]
fn a_password_of_one_mechanism_is_enough_for_plain() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            set_password(&mut admin, "alice", "old").await;
            // `kafka-configs` sets the mechanisms that it is told.
            let upsertion = upsertion(ScramMechanism::ScramSha512, "alice", "new", b"salt");
            let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
            assert_eq!(admin.ask(0, &request).await.results[0].error_code, 0);
            for (password, works) in [("new", true), ("old", true), ("other", false)] {
                let response = plain(&mut Wire::introduced(node).await, "alice", password).await;
                assert_eq!(response.error_code == 0, works, "{password}");
            }
            let mut by_plain = log_in(node, "alice", "new").await;
            set_password(&mut admin, "alice", "newest").await;
            by_plain.send(1, &MetadataRequest::default().with_topics(None)).await;
            assert!(by_plain.frame().await.is_none(), "the password of this login has ended");
        },
    );
}

#[test]
fn a_changed_password_file_ends_connections_with_the_old_password() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut before = admin(node).await;
            node.disk.write_file_atomically(Path::new("/admin.password"), b"new").unwrap();
            drop(log_in(node, "admin", "new").await);
            before.send(1, &MetadataRequest::default().with_topics(None)).await;
            assert!(before.frame().await.is_none(), "the old password has ended");
        },
    );
}

#[test]
fn before_a_login_only_its_requests_are_served() {
    on_a_secured_node(
        |_| {},
        async |node| {
            drop(admin(node).await);
            let mut wire = Wire::introduced(node).await;
            wire.send(1, &MetadataRequest::default().with_topics(None)).await;
            assert!(wire.frame().await.is_none());
            // Before a login, records have no privilege of size.
            let mut wire = Wire::introduced(node).await;
            wire.send(9, &produce("t", 0, -1, Bytes::from(vec![2; 100_000]))).await;
            assert!(wire.frame().await.is_none());
            let mut wire = Wire::introduced(node).await;
            let unknown = SaslHandshakeRequest::default().with_mechanism(text("GSSAPI"));
            let response = wire.ask(1, &unknown).await;
            assert_eq!(
                (response.error_code, response.mechanisms.len()),
                (UnsupportedSaslMechanism.code(), 4)
            );
            assert_eq!(send(&mut wire, b"\0a\0b").await.error_code, IllegalSaslState.code());
            // Version 0 of the handshake: the messages follow without a request around them.
            let mut wire = Wire::introduced(node).await;
            let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
            assert_eq!(wire.ask(0, &handshake).await.error_code, 0);
            let message = format!("\0admin\0{ADMIN}");
            wire.stream.write_u32(message.len() as u32).await.unwrap();
            wire.stream.write_all(message.as_bytes()).await.unwrap();
            assert_eq!(wire.frame().await.unwrap().len(), 0);
            assert_eq!(wire.ask(1, &MetadataRequest::default().with_topics(None)).await.brokers.len(), 1);
        },
    );
}

#[test]
fn rules_apply_to_open_connections_as_soon_as_they_change() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            assert_eq!(admin.create_topic("app.orders", 1, &[]).await, 0);
            assert_eq!(admin.create_topic("hidden", 1, &[]).await, 0);
            set_password(&mut admin, "alice", "secret").await;
            let mut alice = log_in(node, "alice", "secret").await;
            let all = MetadataRequest::default().with_topics(None);
            assert!(alice.ask(12, &all).await.topics.is_empty(), "nothing is listed");
            let denied = TopicAuthorizationFailed.code();
            let written = alice.ask(9, &produce("app.orders", 0, -1, batch(&["a"]))).await;
            assert_eq!(written.responses[0].partition_responses[0].error_code, denied);
            assert_eq!(alice.create_topic("app.new", 1, &[]).await, denied);
            add_rules(&mut admin, vec![rule("alice", TOPIC, PREFIXED, "app.", WRITE, ALLOW)]).await;
            let written = alice.produce_until_taken(9, &produce("app.orders", 0, -1, batch(&["a"]))).await;
            assert_eq!(written.error_code, 0);
            let listed = alice.ask(12, &all.with_include_topic_authorized_operations(true)).await;
            let names: Vec<_> =
                listed.topics.iter().map(|topic| topic.name.as_ref().unwrap().to_string()).collect();
            assert_eq!(names, ["app.orders"]);
            assert_eq!(listed.topics[0].topic_authorized_operations, 1 << 4 | 1 << 8, "write and describe");
            assert_eq!(alice.ask(12, &metadata_of("hidden")).await.topics[0].error_code, denied);
            let read = alice.ask(11, &fetch("app.orders", 0, 0)).await;
            assert_eq!(read.responses[0].partitions[0].error_code, denied);
            // A rule that denies wins over the one that allows.
            add_rules(&mut admin, vec![rule("alice", TOPIC, LITERAL, "app.orders", WRITE, DENY)]).await;
            let written = alice.ask(9, &produce("app.orders", 0, -1, batch(&["a"]))).await;
            assert_eq!(written.responses[0].partition_responses[0].error_code, denied);

            let filter = DescribeAclsRequest::default()
                .with_resource_type_filter(TOPIC)
                .with_resource_name_filter(Some(text("app.orders")))
                .with_principal_filter(None)
                .with_host_filter(None)
                .with_operation(ANY)
                .with_permission_type(ANY);
            let described = admin.ask(3, &filter.clone().with_pattern_type_filter(2)).await;
            assert_eq!(described.resources.len(), 2, "all that apply to the topic");
            let described = admin.ask(3, &filter.with_pattern_type_filter(LITERAL)).await;
            assert_eq!(described.resources.len(), 1);
            let everything = DeleteAclsFilter::default()
                .with_resource_name_filter(None)
                .with_principal_filter(None)
                .with_host_filter(None)
                .with_resource_type_filter(ANY)
                .with_pattern_type_filter(ANY)
                .with_operation(ANY)
                .with_permission_type(ANY);
            let deleted = admin.ask(3, &DeleteAclsRequest::default().with_filters(vec![everything])).await;
            assert_eq!(deleted.filter_results[0].matching_acls.len(), 2);
            assert!(alice.ask(12, &MetadataRequest::default().with_topics(None)).await.topics.is_empty());
        },
    );
}

#[test]
fn a_login_must_be_renewed_by_the_same_user_before_it_ends() {
    on_a_secured_node(
        |config| config.connections_max_reauth = Duration::from_millis(1500),
        async |node| {
            let mut wire = admin(node).await;
            let renewed = plain(&mut wire, "admin", ADMIN).await;
            assert!((1..=1500).contains(&renewed.session_lifetime_ms), "{renewed:?}");
            set_password(&mut wire, "alice", "secret").await;
            let mut other = log_in(node, "alice", "secret").await;
            let changed = plain(&mut other, "admin", ADMIN).await;
            assert_eq!(changed.error_code, SaslAuthenticationFailed.code(), "the user cannot change");
            let began = Instant::now();
            let all = MetadataRequest::default().with_topics(None);
            while began.elapsed() < Duration::from_secs(2) {
                assert_eq!(plain(&mut wire, "admin", ADMIN).await.error_code, 0);
                assert_eq!(wire.ask(1, &all).await.brokers.len(), 1);
                tokio::time::sleep(Duration::from_millis(400)).await;
            }
            tokio::time::sleep(Duration::from_millis(1600)).await;
            wire.send(1, &all).await;
            assert!(wire.frame().await.is_none(), "it was not renewed");
        },
    );
}

/// The public half of `key` as a JSON Web Key Set, after a key of a kind that nodes do not use.
pub fn key_set(key: &EcdsaKeyPair) -> String {
    let point = key.public_key().as_ref()[1..].to_vec();
    let url = |bytes: &[u8]| encode(bytes).replace('+', "-").replace('/', "_").replace('=', "");
    format!(
        r#"{{"keys":[{{"kty":"oct","k":"c2VjcmV0","kid":"s"}},{{"kty":"EC","crv":"P-256","kid":"one","use":"sig","x":"{}","y":"{}"}}]}}"#,
        url(&point[..32]),
        url(&point[32..])
    )
}

/// `header.claims.signature`, signed by `key` with ES256.
pub fn token(key: &EcdsaKeyPair, header: &str, claims: &str) -> String {
    let url = |bytes: &[u8]| encode(bytes).replace('+', "-").replace('/', "_").replace('=', "");
    let signed = format!("{}.{}", url(header.as_bytes()), url(claims.as_bytes()));
    let signature = key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
    format!("{signed}.{}", url(signature.as_ref()))
}

#[test]
fn tokens_log_in_if_key_issuer_audience_and_time_are_right() {
    let random = SystemRandom::new();
    let key = || {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8.as_ref()).unwrap()
    };
    let ours = key();
    let stranger = key();
    let keys = key_set(&ours);
    on_a_secured_node(
        |config| {
            config.sasl_oauthbearer_jwks_endpoint_url = Some("/keys.json".to_owned());
            config.sasl_oauthbearer_expected_issuer = Some("https://login.example".to_owned());
            config.sasl_oauthbearer_expected_audience = Some("strandline".to_owned());
        },
        async |node| {
            drop(admin(node).await);
            node.disk.write_file_atomically(Path::new("/keys.json"), keys.as_bytes()).unwrap();
            let now = wall_clock_ms() as u64 / 1000;
            let claims = |iss: &str, aud: &str, exp: u64| {
                format!(r#"{{"sub":"carol","iss":"{iss}","aud":["{aud}","x"],"exp":{exp}}}"#)
            };
            let good = claims("https://login.example", "strandline", now + 600);
            let header = r#"{"alg":"ES256","kid":"one"}"#;
            // The keys are read again at most every ten seconds, and the file was missing at first.
            let until = Instant::now() + Duration::from_secs(20);
            loop {
                let mut wire = Wire::introduced(node).await;
                begin(&mut wire, "OAUTHBEARER").await;
                let message = format!("n,,\x01auth=Bearer {}\x01\x01", token(&ours, header, &good));
                // Without keys, no token can be refused for good.
                let response = try_send(&mut wire, message.as_bytes()).await;
                if let Some(response) = response {
                    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
                    assert!(response.session_lifetime_ms > 500_000, "{response:?}");
                    assert!(
                        wire.ask(12, &MetadataRequest::default().with_topics(None)).await.topics.is_empty()
                    );
                    break;
                }
                assert!(Instant::now() < until, "the keys were not read");
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            let past = claims("https://login.example", "strandline", now - 600);
            for (token, why) in [
                (token(&ours, header, &past), "expired"),
                (token(&ours, header, &claims("https://evil.example", "strandline", now + 600)), "issuer"),
                (token(&ours, header, &claims("https://login.example", "other", now + 600)), "audience"),
                (token(&stranger, header, &good), "signature"),
                (token(&ours, r#"{"alg":"ES256","kid":"two"}"#, &good), "unknown key"),
                (token(&ours, r#"{"alg":"HS256","kid":"s"}"#, &good), "HS256"),
                ("nonsense".to_owned(), "not a signed JWT"),
            ] {
                let mut wire = Wire::introduced(node).await;
                begin(&mut wire, "OAUTHBEARER").await;
                let response =
                    send(&mut wire, format!("n,,\x01auth=Bearer {token}\x01\x01").as_bytes()).await;
                let message = response.error_message.unwrap_or_default().to_string();
                assert_eq!(response.error_code, SaslAuthenticationFailed.code(), "{why}");
                assert!(message.contains(why), "{why}: {message}");
            }
        },
    );
}
