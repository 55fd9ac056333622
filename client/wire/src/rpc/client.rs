//! The client's side of a call.

use super::{Outgoing, Unary, UnaryCodec, erase};
use crate::codec::PreallocatingCodec;
use bytes::Bytes;
use prost::Message;
use std::task::Poll;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError};
use tonic::{Request, Response, Status, Streaming};

/// A call that returns `T`. It does not borrow its client, and begins when it is first polled.
pub type Call<T> = BoxFuture<Response<T>, Status>;

/// A channel that carries calls, such as [`tonic::transport::Channel`].
pub trait Transport:
    GrpcService<Body, ResponseBody: Send + 'static + HttpBody<Error: Into<StdError>>, Future: Send>
    + Clone
    + Send
    + 'static
{
}

impl<T> Transport for T where
    T: GrpcService<Body, ResponseBody: Send + 'static + HttpBody<Error: Into<StdError>>, Future: Send>
        + Clone
        + Send
        + 'static
{
}

/// Waits until the channel accepts a request.
async fn ready<T: Transport>(grpc: &mut Grpc<T>) -> Result<(), Status> {
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
}

/// Calls the unary method at `path`.
pub(crate) fn call<T: Transport, A: Unary>(
    grpc: &Grpc<T>,
    path: &'static str,
    request: Request<impl Unary>,
) -> Call<A> {
    decoded(send(grpc, path, request.map(erase)))
}

#[inline(never)]
fn send<T: Transport>(grpc: &Grpc<T>, path: &'static str, request: Request<Outgoing>) -> Call<Bytes> {
    let mut grpc = grpc.clone();
    Box::pin(async move {
        ready(&mut grpc).await?;
        grpc.unary(request, PathAndQuery::from_static(path), UnaryCodec).await
    })
}

#[inline(never)]
fn decoded<A: Unary>(mut call: Call<Bytes>) -> Call<A> {
    Box::pin(std::future::poll_fn(move |context| {
        let (metadata, bytes, extensions) = std::task::ready!(call.as_mut().poll(context))?.into_parts();
        Poll::Ready(Ok(Response::from_parts(metadata, A::read(bytes)?, extensions)))
    }))
}

/// Calls the method at `path`, which returns a stream.
pub(crate) fn open<T: Transport, Q: Message + 'static, A: Message + Default + 'static>(
    grpc: &Grpc<T>,
    path: &'static str,
    requests: Request<impl Stream<Item = Q> + Send + 'static>,
) -> Call<Streaming<A>> {
    let mut grpc = grpc.clone();
    Box::pin(async move {
        ready(&mut grpc).await?;
        grpc.streaming(requests, PathAndQuery::from_static(path), PreallocatingCodec::default()).await
    })
}
