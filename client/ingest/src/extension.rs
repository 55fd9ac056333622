//! The pipeline as an extension of a gateway.

use crate::config::IngestConfig;
use crate::local_topics::LocalTopics;
use crate::pipeline::Ingest;
use crate::{http, metrics};
use futures::future::BoxFuture;
use std::sync::Arc;
use strandline_client::Client;
use strandline_gateway::extension::{GatewayExtension, Latency, NextOffsets, RecordDraft, Rejections, Route};
use strandline_gateway::http::problem::Problem;
use strandline_metrics::Page;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The pipeline and its routes, to be mounted in a gateway ([`strandline_gateway::Host::extensions`]).
#[derive(Debug)]
pub struct IngestExtension(Option<Arc<Ingest>>);

impl IngestExtension {
    /// Creates the pipeline, which contacts nothing before the gateway serves. Without a store in `config` there is
    /// none, and the routes respond with 503.
    ///
    /// # Errors
    /// The first invalid key of the configuration, and why it is invalid.
    pub fn new(config: IngestConfig, client: Client, local: LocalTopics) -> Result<Self, String> {
        let ingest = config.store.clone().map(|location| Ingest::new(config, location, client, local));
        ingest.transpose().map(IngestExtension)
    }
}

impl GatewayExtension for IngestExtension {
    fn routes(&self) -> Vec<Route> {
        http::routes(self.0.clone())
    }

    fn problems(&self) -> &'static [(&'static str, &'static str)] {
        http::PROBLEMS
    }

    fn screen<'a>(&'a self, records: &'a [RecordDraft]) -> BoxFuture<'a, Result<Rejections, Problem>> {
        Box::pin(async move {
            let Some(ingest) = &self.0 else { return Ok(Rejections::new()) };
            ingest.screen(records).await
        })
    }

    fn run(self: Arc<Self>, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Some(ingest) = self.0.clone() {
                let webhooks =
                    AbortOnDropHandle::new(tokio::spawn(crate::webhooks::run(ingest.clone(), stop.clone())));
                // It ends with `stop`, and has nothing to finish.
                tokio::spawn(crate::archive::task::run(ingest.clone(), stop.clone()));
                ingest.run(stop).await;
                let _ = webhooks.await;
            }
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        if let Some(ingest) = &self.0 {
            ingest.streams.closing.cancel();
        }
        Box::pin(async {})
    }

    fn gather(&self, page: &mut Page) {
        if let Some(ingest) = &self.0 {
            metrics::gather(ingest, page);
        }
    }

    fn write_latency(&self) -> Option<&Latency> {
        Some(&self.0.as_ref()?.enqueued)
    }

    fn reader(&self) -> Option<(&'static str, NextOffsets)> {
        self.0.as_ref()?.private_store()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use futures::FutureExt;
    use serde_json::Value;
    use std::io::ErrorKind;
    use strandline_gateway::{App, GatewayConfig, Host};
    use tower::ServiceExt;

    #[tokio::test]
    async fn the_routes_are_in_the_documentation_of_the_gateway() {
        let refuse = Arc::new(|_| async { Err(ErrorKind::ConnectionRefused.into()) }.boxed());
        let client = Client::builder().bootstrap("node:7070").connector(refuse).build().unwrap();
        let extension =
            IngestExtension::new(IngestConfig::default(), client.clone(), LocalTopics::default()).unwrap();
        let host = Host { extensions: vec![Arc::new(extension)], ..Host::default() };
        let router =
            strandline_gateway::http::routes(App::new(GatewayConfig::default(), client, host).unwrap());
        let response =
            router.oneshot(Request::get("/openapi.json").body(Body::empty()).unwrap()).await.unwrap();
        let json = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let api: Value = serde_json::from_slice(&json).unwrap();

        for method in ["get", "post", "delete"] {
            assert_eq!(
                api["paths"]["/api/events"][method]["responses"]["default"]["description"],
                "A problem"
            );
        }
        for rest in std::str::from_utf8(&json).unwrap().split("\"$ref\":\"#").skip(1) {
            let pointer = rest.split('"').next().unwrap();
            assert!(api.pointer(pointer).is_some(), "{pointer}");
        }
        // If two types had the same schema name, one would overwrite the other.
        assert!(api["components"]["schemas"]["IngestPartition"]["properties"]["processedOffset"].is_object());
    }
}
