//! One attempt to deliver a message: the only code of the webhooks that touches the network.
//!
//! Invariant: a connection goes to an address that the [allow list](super::guard) has passed. A name is resolved
//! here for each connection, and the HTTP client and its proxy get only the allowed addresses. No redirect is followed.

use super::config::WebhooksConfig;
use super::guard::AllowList;
use super::message::cut;
use super::rule::WebhookRule;
use super::signature::Signer;
use bytes::Bytes;
use futures::future::BoxFuture;
use rustls::RootCertStore;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use strandline_http::header::{CONTENT_TYPE, RETRY_AFTER};
use strandline_http::{Client, Guard, Options, Request, StatusCode, read_body};
use url::Url;

/// Limits for reading the body of a response, which is only read so that the connection can be used again.
const MAX_BODY_BYTES: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest `Retry-After` that is obeyed.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60 * 60);
/// Longest description of a failure, in bytes.
const MAX_ERROR_BYTES: usize = 200;

/// A function that resolves a name.
pub(super) type Lookup = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync>;

/// The resolver of the system.
pub(super) fn system_lookup() -> Lookup {
    Arc::new(|name| {
        Box::pin(
            async move { Ok(tokio::net::lookup_host((name, 0)).await?.map(|socket| socket.ip()).collect()) },
        )
    })
}

/// An attempt that did not end with a status 2xx.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) cause: Cause,
    /// Description for users. It contains neither the URL, which may hold a token, nor the body of the response.
    pub(super) error: String,
    /// The pause that the receiver asked for.
    pub(super) retry_after: Option<Duration>,
}

/// The kinds of failure that are handled differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The receiver refused this message, and may accept others.
    Refused,
    /// The receiver cannot be reached or is overloaded, so other messages would fail too.
    Unavailable,
    /// The receiver wants no more messages (410).
    Gone,
}

/// The receiver of one webhook.
pub(super) struct Sender {
    http: Client,
    url: Url,
    signer: Signer,
    timeout: Duration,
}

impl Sender {
    /// Prepares the calls of a webhook. The error says why this gateway's file does not let it make any.
    pub(super) fn new(rule: &WebhookRule, config: &WebhooksConfig, lookup: Lookup) -> Result<Sender, String> {
        let url = rule.address()?;
        let allowed = config.allow_list()?;
        allowed.check_url(&url)?;
        let signer = config.signer(&rule.secret)?;
        let timeout = Duration::from_millis(config.timeout_ms);
        // Plain HTTP must work on a system without certificates.
        let mut options = Options::trusting(RootCertStore::empty());
        if url.scheme() == "https" {
            let mut certificates = strandline_http::system_certificates();
            certificates.extend(config.authorities()?);
            options.authorities = strandline_http::authorities(certificates)?;
        }
        options.guard = Some(Box::new(GuardedResolver { allowed, lookup }));
        options.offers_http2 = true;
        // A silent proxy must leave time for the direct route.
        options.head_start = options.head_start.min(timeout / 4);
        Ok(Sender { http: Client::new(options), url, signer, timeout })
    }

    /// Signs a message and sends it once.
    pub(super) async fn send(&self, id: &str, body: Bytes, wall_ms: i64) -> Result<(), Failure> {
        let timestamp_s = wall_ms.div_euclid(1000);
        let request = Request::post(self.url.as_str())
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp_s)
            .header("webhook-signature", self.signer.sign(id, timestamp_s, &body));
        let request = request.body(body).map_err(unavailable)?;
        let response = match tokio::time::timeout(self.timeout, self.http.send(request)).await {
            Ok(response) => response.map_err(unavailable)?,
            Err(_) => return Err(unavailable(format!("no response within {:?}", self.timeout))),
        };
        let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        let outcome = judge(response.status(), retry_after.and_then(|text| pause_in(text, wall_ms)));
        let _ = tokio::time::timeout(BODY_TIMEOUT, read_body(response, MAX_BODY_BYTES)).await;
        outcome
    }
}

/// Interprets a status as the Standard Webhooks specification recommends.
fn judge(status: StatusCode, retry_after: Option<Duration>) -> Result<(), Failure> {
    let (cause, note) = match status.as_u16() {
        200..300 => return Ok(()),
        300..400 => (Cause::Refused, "; redirects are not followed, so change the URL"),
        410 => (Cause::Gone, ""),
        429 | 502..=504 => (Cause::Unavailable, ""),
        _ => (Cause::Refused, ""),
    };
    Err(Failure { cause, error: format!("the receiver responded with {status}{note}"), retry_after })
}

/// Parses `Retry-After`, which is a number of seconds or a date (RFC 9110, 10.2.3).
fn pause_in(text: &str, wall_ms: i64) -> Option<Duration> {
    let pause = match text.parse::<u64>() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
            Duration::from_millis(u64::try_from(date.as_millisecond() - wall_ms).ok()?)
        }
    };
    Some(pause.min(MAX_RETRY_AFTER))
}

fn unavailable(why: impl ToString) -> Failure {
    let error = cut(&why.to_string(), MAX_ERROR_BYTES).to_owned();
    Failure { cause: Cause::Unavailable, error, retry_after: None }
}

/// Resolves the name of a receiver to those of its addresses that are allowed.
struct GuardedResolver {
    allowed: AllowList,
    lookup: Lookup,
}

impl Guard for GuardedResolver {
    fn addresses<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, Result<Vec<SocketAddr>, String>> {
        Box::pin(async move {
            let resolved = match host.parse::<IpAddr>() {
                Ok(address) => vec![address],
                Err(_) => (self.lookup)(host.to_owned()).await.map_err(|error| error.to_string())?,
            };
            self.allowed.select(&resolved, port)
        })
    }
}

#[cfg(test)]
mod tests;
