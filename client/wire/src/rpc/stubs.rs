//! The macros that the generated code calls for each service of the .proto files.

/// Implements [`Unary`](super::Unary) for a message.
macro_rules! message {
    ($message:ty) => {
        impl $crate::rpc::Unary for $message {
            #[inline(never)]
            fn write(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) {
                buffer.reserve(prost::Message::encoded_len(self));
                prost::Message::encode_raw(self, buffer);
            }

            #[inline(never)]
            fn read(bytes: bytes::Bytes) -> Result<Self, tonic::Status> {
                prost::Message::decode(bytes).map_err($crate::codec::not_a_message)
            }
        }
    };
}

/// Defines the client of a service, the trait for its handlers, and its server.
macro_rules! service {
    (
        $(#[$doc:meta])* $service:ident, $clients:ident::$client:ident, $servers:ident::$server:ident, $name:literal;
        $($(#[$method_doc:meta])* $kind:ident $method:ident($request:ident) -> $response:ident, $stream:ident, $path:literal;)*
    ) => {
        pub mod $clients {
            use tonic::codegen::{InterceptedService, StdError, http};
            use tonic::transport::{Channel, Endpoint, Error};

            $(#[$doc])*
            #[derive(Clone, Debug)]
            pub struct $client<T>(tonic::client::Grpc<T>);

            impl $client<Channel> {
                /// Connects to an endpoint such as `http://127.0.0.1:7070`.
                pub async fn connect(endpoint: impl TryInto<Endpoint, Error: Into<StdError>>) -> Result<Self, Error> {
                    Ok(Self::new(Endpoint::new(endpoint)?.connect().await?))
                }
            }

            impl<T: $crate::rpc::Transport> $client<T> {
                pub fn new(channel: T) -> Self {
                    Self(tonic::client::Grpc::new(channel))
                }

                /// Takes the scheme and authority of each request from `origin`.
                pub fn with_origin(channel: T, origin: http::Uri) -> Self {
                    Self(tonic::client::Grpc::with_origin(channel, origin))
                }

                /// Passes each request through `interceptor`, for example to add credentials.
                pub fn with_interceptor<F: tonic::service::Interceptor>(
                    channel: T,
                    interceptor: F,
                ) -> $client<InterceptedService<T, F>> {
                    $client(tonic::client::Grpc::new(InterceptedService::new(channel, interceptor)))
                }

                /// Sets the maximum size of a response. The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {
                    Self(self.0.max_decoding_message_size(bytes))
                }

                /// Sets the maximum size of a request. By default there is none.
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {
                    Self(self.0.max_encoding_message_size(bytes))
                }

                $($crate::rpc::stubs::caller!($kind $(#[$method_doc])* $method, super::$request, super::$response, $path);)*
            }
        }

        #[cfg(feature = "server")]
        pub mod $servers {
            use std::sync::Arc;
            use std::task::{Context, Poll};
            use tonic::body::Body;
            use tonic::codegen::{BoxFuture, Service, http};

            $(#[$doc])*
            pub trait $service: Send + Sync + 'static {
                $($crate::rpc::stubs::handler!($kind $(#[$method_doc])* $method, super::$request, super::$response, $stream);)*
            }

            /// Passes each call of the service to its handler.
            #[derive(Debug)]
            pub struct $server<T> {
                handlers: Arc<T>,
                limits: $crate::rpc::Limits,
            }

            impl<T> $server<T> {
                pub fn new(handlers: T) -> Self {
                    Self { handlers: Arc::new(handlers), limits: $crate::rpc::Limits::DEFAULT }
                }

                /// Sets the maximum size of a request. The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
                    self.limits.request = bytes;
                    self
                }

                /// Sets the maximum size of a response. By default there is none.
                #[must_use]
                pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
                    self.limits.response = bytes;
                    self
                }
            }

            impl<T> Clone for $server<T> {
                fn clone(&self) -> Self {
                    Self { handlers: self.handlers.clone(), limits: self.limits }
                }
            }

            impl<T> tonic::server::NamedService for $server<T> {
                const NAME: &'static str = $name;
            }

            impl<T: $service> Service<http::Request<Body>> for $server<T> {
                type Response = http::Response<Body>;
                type Error = std::convert::Infallible;
                type Future = BoxFuture<Self::Response, Self::Error>;

                fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
                    Poll::Ready(Ok(()))
                }

                fn call(&mut self, request: http::Request<Body>) -> Self::Future {
                    let Self { handlers, limits } = self.clone();
                    match request.uri().path() {
                        $($path => $crate::rpc::stubs::dispatch!($kind handlers.$method, limits, request),)*
                        _ => Box::pin(std::future::ready(Ok(tonic::Status::unimplemented("").into_http()))),
                    }
                }
            }
        }
    };
}

/// Defines a method of a client.
macro_rules! caller {
    (unary $(#[$doc:meta])* $method:ident, $request:ty, $response:ty, $path:literal) => {
        $(#[$doc])*
        pub fn $method(&mut self, request: impl tonic::IntoRequest<$request>) -> $crate::rpc::Call<$response> {
            $crate::rpc::call(&self.0, $path, request.into_request())
        }
    };
    (server_streaming $(#[$doc:meta])* $method:ident, $request:ty, $response:ty, $path:literal) => {
        $(#[$doc])*
        pub fn $method(
            &mut self,
            request: impl tonic::IntoRequest<$request>,
        ) -> $crate::rpc::Call<tonic::Streaming<$response>> {
            $crate::rpc::open(&self.0, $path, request.into_request().map(tonic::codegen::tokio_stream::once))
        }
    };
    (streaming $(#[$doc:meta])* $method:ident, $request:ty, $response:ty, $path:literal) => {
        $(#[$doc])*
        pub fn $method(
            &mut self,
            requests: impl tonic::IntoStreamingRequest<Message = $request>,
        ) -> $crate::rpc::Call<tonic::Streaming<$response>> {
            $crate::rpc::open(&self.0, $path, requests.into_streaming_request())
        }
    };
}

/// Declares a handler, which is implemented as an `async fn`.
///
/// `async_trait` would add bounds on lifetimes. Under such bounds the compiler does not use its cache of trait proofs,
/// and proves again for each handler that the whole state of a node is `Send`.
#[cfg(feature = "server")]
macro_rules! handler {
    (unary $(#[$doc:meta])* $method:ident, $request:ty, $response:ty, $stream:ident) => {
        $(#[$doc])*
        fn $method(
            &self,
            request: tonic::Request<$request>,
        ) -> impl Future<Output = Result<tonic::Response<$response>, tonic::Status>> + Send;
    };
    (server_streaming $(#[$doc:meta])* $method:ident, $request:ty, $response:ty, $stream:ident) => {
        type $stream: tonic::codegen::tokio_stream::Stream<Item = Result<$response, tonic::Status>> + Send + 'static;
        $crate::rpc::stubs::handler!(unary $(#[$doc])* $method, $request, Self::$stream, $stream);
    };
    (streaming $(#[$doc:meta])* $method:ident, $request:ty, $response:ty, $stream:ident) => {
        $crate::rpc::stubs::handler!(server_streaming $(#[$doc])* $method, tonic::Streaming<$request>, $response, $stream);
    };
}

/// Returns the future that serves an HTTP request with one handler.
#[cfg(feature = "server")]
macro_rules! dispatch {
    (unary $handlers:ident.$method:ident, $limits:ident, $request:ident) => {{
        let handler = $crate::rpc::OnceHandler::new(move |request| {
            Box::pin(async move {
                let request = $crate::rpc::decode(request)?;
                Ok($handlers.$method(request).await?.map($crate::rpc::erase))
            })
        });
        $crate::rpc::serve($limits, handler, $request)
    }};
    ($streaming:ident $handlers:ident.$method:ident, $limits:ident, $request:ident) => {{
        let handler = $crate::rpc::OnceHandler::new(move |request| {
            Box::pin(async move { $handlers.$method(request).await })
        });
        let mut server = $limits.server($crate::codec::PreallocatingCodec::default());
        Box::pin(async move { Ok(server.$streaming(handler, $request).await) })
    }};
}

pub(crate) use {caller, message, service};
#[cfg(feature = "server")]
pub(crate) use {dispatch, handler};
