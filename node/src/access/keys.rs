//! The public keys of the identity provider, from a JWKS file or an https URL.
//!
//! They are read again every [`REFRESH`], and when a token names a key that is not known yet, at most once
//! per [`AT_MOST_EVERY`]. If that fails, the old ones stay in use.

use super::provider_client::{ProviderClient, public_authorities};
use super::{Access, LoginError};
use crate::config::{NodeConfig, without_secrets};
use crate::env::Env;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::disk::Disk;
use tokio::time::Instant;

const REFRESH: Duration = Duration::from_secs(600);
const AT_MOST_EVERY: Duration = Duration::from_secs(10);
/// Largest set of keys, in bytes.
const MAX_BYTES: u64 = 1 << 20;
/// Timeout of a request to the identity provider.
const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Keys {
    known: Mutex<KeyCache>,
    /// One reader at a time; the others wait for its result.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct KeyCache {
    keys: Arc<Vec<Jwk>>,
    read_at: Option<Instant>,
    /// Why the last attempt failed; logged once.
    problem: Option<String>,
}

/// Reads the keys of a set. Symmetric keys and keys of unknown types are skipped.
pub(super) fn parse(text: &[u8]) -> Result<Vec<Jwk>, String> {
    let set: serde_json::Value =
        serde_json::from_slice(text).map_err(|error| format!("it is not JSON: {error}"))?;
    let keys = set.get("keys").and_then(|keys| keys.as_array()).ok_or("it has no list `keys`")?;
    let keys = keys.iter().filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
    let verifies = |key: &Jwk| {
        let signs = key.common.public_key_use.as_ref().is_none_or(|of| *of == PublicKeyUse::Signature);
        signs && !matches!(key.algorithm, AlgorithmParameters::OctetKey(_))
    };
    let keys: Vec<Jwk> = keys.filter(verifies).collect();
    if keys.is_empty() { Err("it has no public key that verifies signatures".to_owned()) } else { Ok(keys) }
}

/// Finds the key of a token. A token without a key id matches a set with a single key.
pub(super) fn choose(keys: &[Jwk], id: Option<&str>) -> Option<Jwk> {
    match (id, keys) {
        (Some(id), _) => keys.iter().find(|key| key.common.key_id.as_deref() == Some(id)).cloned(),
        (None, [only]) => Some(only.clone()),
        (None, _) => None,
    }
}

/// Prepares a key for a token that names this algorithm.
pub(super) fn decoding_key(key: &Jwk, algorithm: Algorithm) -> Result<DecodingKey, String> {
    if key.common.key_algorithm.is_some_and(|named| named != KeyAlgorithm::from(algorithm)) {
        return Err("the token's algorithm is not that of its key".to_owned());
    }
    DecodingKey::from_jwk(key).map_err(|_| "the token's key cannot be used".to_owned())
}

impl Keys {
    /// Returns the key that verifies a token.
    pub async fn find(
        &self,
        access: &Access,
        id: Option<&str>,
        algorithm: Algorithm,
    ) -> Result<DecodingKey, LoginError> {
        let find = || choose(&self.known.lock().keys, id);
        let mut found = find();
        if found.is_none() {
            self.read_if_older(access, AT_MOST_EVERY).await;
            found = find();
        }
        let Some(found) = found else {
            if self.known.lock().keys.is_empty() {
                // The reason names a path or an address, which a client without a login must not learn.
                return Err(LoginError::Unavailable("it has no keys for tokens; see its log".to_owned()));
            }
            return Err(LoginError::Token(match id {
                Some(id) => format!("the token is signed with the unknown key {}", id.escape_debug()),
                None => "the token does not name the key that it is signed with".to_owned(),
            }));
        };
        decoding_key(&found, algorithm).map_err(LoginError::Token)
    }

    /// Reads the keys again if they are old.
    pub async fn refresh(&self, access: &Access) {
        let has_keys = !self.known.lock().keys.is_empty();
        self.read_if_older(access, if has_keys { REFRESH } else { AT_MOST_EVERY }).await;
    }

    async fn read_if_older(&self, access: &Access, age: Duration) {
        let Some(source) = &access.config.sasl_oauthbearer_jwks_endpoint_url else { return };
        let _reading = self.reading.lock().await;
        if self.known.lock().read_at.is_some_and(|at| at.elapsed() < age) {
            return;
        }
        let loaded = load(source, read(access, source)).await;
        let mut known = self.known.lock();
        known.read_at = Some(Instant::now());
        match loaded {
            Ok(keys) => {
                known.keys = Arc::new(keys);
                known.problem = None;
            }
            Err(problem) => {
                if known.problem.as_ref() != Some(&problem) {
                    tracing::warn!(known = known.keys.len(), "{problem}");
                }
                known.problem = Some(problem);
            }
        }
    }
}

/// Reads the keys once, without a running node. Blocks while it reads files.
pub async fn check_keys(config: &NodeConfig, env: &dyn Env) -> Result<(), String> {
    let Some(source) = &config.sasl_oauthbearer_jwks_endpoint_url else { return Ok(()) };
    let reading = async {
        if !source.starts_with("https://") {
            return read_file(&*env.disk(), source);
        }
        let authorities = public_authorities(env, config.tls_ca_file.as_deref())?;
        ProviderClient::new(env, authorities).get(source, MAX_BYTES as usize).await
    };
    load(source, reading).await.map(drop)
}

/// Waits for the text of `source`, and parses it.
async fn load(
    source: &str,
    reading: impl Future<Output = Result<Vec<u8>, String>>,
) -> Result<Vec<Jwk>, String> {
    let read = tokio::time::timeout(DEADLINE, reading).await;
    let read = read.unwrap_or_else(|_| Err(format!("no response within {} s", DEADLINE.as_secs())));
    let source = without_secrets("sasl.oauthbearer.jwks.endpoint.url", source);
    let keys = read.and_then(|text| parse(&text));
    keys.map_err(|why| format!("cannot read the keys for tokens from {source}: {why}"))
}

async fn read(access: &Access, source: &str) -> Result<Vec<u8>, String> {
    if source.starts_with("https://") {
        let client = access.provider_client().await?;
        // Boxed, so that each login does not carry this future.
        return Box::pin(client.get(source, MAX_BYTES as usize)).await;
    }
    let disk = access.env.disk();
    let source = source.to_owned();
    let read = access.reads.run(move || read_file(&*disk, &source)).await;
    read.ok_or("this node is shutting down")?
}

fn read_file(disk: &dyn Disk, source: &str) -> Result<Vec<u8>, String> {
    let path = source.strip_prefix("file://").unwrap_or(source);
    disk.read_file(Path::new(path), MAX_BYTES).map_err(|error| error.to_string())
}
