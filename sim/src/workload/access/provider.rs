//! An identity provider that is always reachable: each node's environment serves it in memory.
//!
//! It keeps no state. It has no login page, and takes the nonce of a login as its code.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use std::io;
use strandline_node::config::NodeConfig;
use strandline_raft::io::BoxedIo;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};

/// The address that nodes dial.
pub const ADDRESS: &str = "localhost:1";
/// The only person, and the person's only group.
pub const USER: &str = "person";
pub const GROUP: &str = "people";
const ISSUER: &str = "http://localhost:1";
const CLIENT_ID: &str = "strandline";
/// Seconds since 1970 that no simulated clock reaches.
const NEVER: u64 = 1 << 40;

/// Turns single sign-on on.
pub fn configure(config: &mut NodeConfig) {
    config.oidc_issuer = Some(ISSUER.to_owned());
    config.oidc_client_id = Some(CLIENT_ID.to_owned());
    // The provider accepts any secret.
    config.oidc_client_secret_file = Some(super::PASSWORD_FILE.to_owned());
    config.oidc_redirect_url = Some("http://localhost/login/callback".to_owned());
}

/// Returns the code for a login that begins at this URL.
pub fn code_for(provider_url: &str) -> &str {
    parameter(provider_url, "nonce")
}

/// Opens a connection for one request.
pub fn connect() -> BoxedIo {
    let (client, server) = tokio::io::duplex(4096);
    tokio::spawn(serve(server));
    Box::new(client)
}

async fn serve(stream: DuplexStream) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut form = String::new();
    (&mut stream).take(length.unwrap_or(0)).read_to_string(&mut form).await?;
    let body = document(head.split(' ').nth(1).unwrap_or_default(), &form).to_string();
    let response =
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await
}

fn document(path: &str, form: &str) -> Value {
    // Ed25519 signs without a random source.
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("the seed has 32 bytes");
    match path {
        "/keys" => {
            json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key())}]})
        }
        "/token" => {
            let claims = json!({
                "iss": ISSUER, "aud": CLIENT_ID, "iat": 0, "exp": NEVER, "nonce": parameter(form, "code"),
                "sub": USER, "groups": [GROUP],
            });
            let parts = [json!({"alg": "EdDSA"}), claims];
            let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
            json!({"id_token": format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes())))})
        }
        _ => json!({
            "issuer": ISSUER,
            "authorization_endpoint": format!("{ISSUER}/authorize"),
            "token_endpoint": format!("{ISSUER}/token"),
            "jwks_uri": format!("{ISSUER}/keys"),
        }),
    }
}

/// Reads a parameter of a query or a form that is not the first one and needs no escapes.
fn parameter<'a>(text: &'a str, name: &str) -> &'a str {
    text.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
}
