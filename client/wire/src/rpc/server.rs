//! The server's side of a call.

use super::{Call, Outgoing, Unary, UnaryCodec};
use bytes::Bytes;
use std::convert::Infallible;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::Grpc;
use tonic::{Request, Response, Status};

/// Maximum sizes of a service's messages, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub request: usize,
    pub response: usize,
}

impl Limits {
    /// The defaults of gRPC.
    pub const DEFAULT: Limits = Limits { request: 4 << 20, response: usize::MAX };

    pub fn server<C: Codec>(self, codec: C) -> Grpc<C> {
        Grpc::new(codec).max_decoding_message_size(self.request).max_encoding_message_size(self.response)
    }
}

/// The handler of one call, in the form that tonic takes.
pub(crate) struct OnceHandler<Q, A>(Option<Handler<Q, A>>);

type Handler<Q, A> = Box<dyn FnOnce(Request<Q>) -> Call<A> + Send>;

impl<Q, A> OnceHandler<Q, A> {
    pub fn new(handler: impl FnOnce(Request<Q>) -> Call<A> + Send + 'static) -> Self {
        OnceHandler(Some(Box::new(handler)))
    }
}

impl<Q, A> Service<Request<Q>> for OnceHandler<Q, A> {
    type Response = Response<A>;
    type Error = Status;
    type Future = Call<A>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Call<A> {
        self.0.take().expect("tonic calls a handler once")(request)
    }
}

/// Serves the call of a unary method.
#[inline(never)]
pub(crate) fn serve(
    limits: Limits,
    handler: OnceHandler<Bytes, Outgoing>,
    request: http::Request<Body>,
) -> BoxFuture<http::Response<Body>, Infallible> {
    Box::pin(async move { Ok(limits.server(UnaryCodec).unary(handler, request).await) })
}

pub(crate) fn decode<Q: Unary>(request: Request<Bytes>) -> Result<Request<Q>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, Q::read(bytes)?))
}
