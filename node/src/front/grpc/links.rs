//! The SDK's service for links to other clusters.

use super::convert;
use super::login::split;
use super::response::{Respond, RpcResult};
use crate::error::ServeError;
use crate::service::Service;
use std::sync::Arc;
use strandline_wire::v1::links_server::Links;
use strandline_wire::v1::{self, *};
use tonic::Request;

pub struct LinksFront {
    pub service: Arc<Service>,
}

impl Respond for LinksFront {
    fn error(&self, error: &ServeError) -> v1::Error {
        convert::error(self.service.context(), error)
    }
}

impl LinksFront {
    fn moved(&self, topics: Result<Vec<String>, ServeError>) -> RpcResult<MovedTopicsResponse> {
        self.respond(topics.map(|topics| MovedTopicsResponse { error: None, topics }))
    }
}

impl Links for LinksFront {
    async fn check_link(&self, request: Request<CheckLinkRequest>) -> RpcResult<CheckLinkResponse> {
        let (caller, request) = split(request);
        self.respond(caller.check_link(request).await)
    }

    async fn start_link(&self, request: Request<StartLinkRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.start_link(request).await)
    }

    async fn change_link(&self, request: Request<ChangeLinkRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.change_link(request).await)
    }

    async fn finish_link(&self, request: Request<FinishLinkRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.finish_link(request).await)
    }

    async fn cutover(&self, request: Request<CutoverRequest>) -> RpcResult<MovedTopicsResponse> {
        let (caller, request) = split(request);
        self.moved(caller.cut_over(request).await)
    }

    async fn go_back(&self, request: Request<GoBackRequest>) -> RpcResult<MovedTopicsResponse> {
        let (caller, request) = split(request);
        self.moved(caller.go_back(request).await)
    }

    async fn step_mirror(&self, request: Request<StepMirrorRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.step_mirror(request).await)
    }

    async fn skip_batch(&self, request: Request<SkipBatchRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.skip_batch(request).await)
    }

    async fn copy_again(&self, request: Request<CopyAgainRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.copy_again(request).await)
    }

    async fn return_group(&self, request: Request<ReturnGroupRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.return_group(request).await)
    }

    async fn link_status(&self, request: Request<LinkStatusRequest>) -> RpcResult<LinkStatusResponse> {
        let (caller, request) = split(request);
        self.respond(caller.link_status(request).await)
    }

    async fn compare_link(&self, request: Request<CompareLinkRequest>) -> RpcResult<CompareLinkResponse> {
        let (caller, request) = split(request);
        self.respond(caller.compare_link(request).await)
    }

    async fn accept_losses(&self, request: Request<AcceptLossesRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.accept_losses(request).await)
    }

    async fn verify_link(&self, request: Request<VerifyLinkRequest>) -> RpcResult<VerifyLinkResponse> {
        let (caller, request) = split(request);
        self.respond(caller.verify_link(request).await)
    }

    async fn list_lost(&self, request: Request<ListLostRequest>) -> RpcResult<ListLostResponse> {
        let (caller, request) = split(request);
        self.respond(caller.list_lost(request).await)
    }

    async fn read_lost(&self, request: Request<ReadLostRequest>) -> RpcResult<LinkRecordsResponse> {
        let (caller, request) = split(request);
        self.respond(caller.read_lost(request).await)
    }

    async fn read_strays(&self, request: Request<ReadStraysRequest>) -> RpcResult<LinkRecordsResponse> {
        let (caller, request) = split(request);
        self.respond(caller.read_strays(request).await)
    }

    async fn add_strays(&self, request: Request<AddStraysRequest>) -> RpcResult<AddStraysResponse> {
        let (caller, request) = split(request);
        self.respond(caller.add_strays(request).await)
    }
}
