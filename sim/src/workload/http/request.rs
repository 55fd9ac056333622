//! Requests to the gateway, one at a time, over a connection that is reused while it works.

use super::{GATEWAY, PORT};
use crate::world::{ClientWorld, Login};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::time::Duration;

/// Time limits for connecting and for a response. The gateway's own limits are shorter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection is not used again after a response this slow. A fault that has ended meanwhile may have silenced
/// the direction of the requests, and the healed cluster would get the blame.
const SLOW: Duration = Duration::from_secs(1);

/// Why there is no response.
#[derive(Debug)]
pub enum RequestError {
    /// The request was not sent.
    NotSent(String),
    /// The request may have been executed.
    NoResponse(String),
}

pub struct GatewayConnection {
    world: ClientWorld,
    open: Option<SendRequest<Full<Bytes>>>,
}

impl GatewayConnection {
    pub fn new(world: &ClientWorld) -> GatewayConnection {
        GatewayConnection { world: world.clone(), open: None }
    }

    /// Sends a request and returns the status and JSON body of the response.
    pub async fn call(
        &mut self,
        method: Method,
        path: String,
        body: Option<Value>,
    ) -> Result<(StatusCode, Value), RequestError> {
        let mut gateway = match self.open.take().filter(|gateway| !gateway.is_closed()) {
            Some(gateway) => gateway,
            None => self.connect().await.map_err(RequestError::NotSent)?,
        };
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", GATEWAY)
            .header("content-type", "application/json");
        if let Some(Login { user, password }) = &self.world.login {
            let proof = STANDARD.encode(format!("{user}:{password}"));
            request = request.header("authorization", format!("Basic {proof}"));
        }
        let request = request.body(Full::new(Bytes::from(body))).expect("every part of it is valid");
        let response = async {
            let response = gateway.send_request(request).await?;
            let status = response.status();
            let body = response.into_body().collect().await?.to_bytes();
            Ok::<_, hyper::Error>((status, body))
        };
        let sent = tokio::time::Instant::now();
        match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
            Err(_) => Err(RequestError::NoResponse(format!("no answer within {RESPONSE_TIMEOUT:?}"))),
            Ok(Err(error)) => Err(RequestError::NoResponse(error.to_string())),
            Ok(Ok((status, body))) => {
                self.open = (sent.elapsed() < SLOW).then_some(gateway);
                let document = serde_json::from_slice(&body).unwrap_or_else(|error| {
                    panic!("a response {status} without valid JSON ({error}): {body:?}")
                });
                Ok((status, document))
            }
        }
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, String> {
        let opening = async {
            let io = self.world.net.clone().connect(format!("{GATEWAY}:{PORT}")).await;
            let io = io.map_err(|error| error.to_string())?;
            let (gateway, connection) =
                handshake(TokioIo::new(io)).await.map_err(|error| error.to_string())?;
            tokio::task::spawn_local(connection);
            Ok(gateway)
        };
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, opening).await;
        opened.unwrap_or_else(|_| Err(format!("not connected within {CONNECT_TIMEOUT:?}")))
    }
}
