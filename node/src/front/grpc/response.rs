//! Responses with an `error` field. A failed call is an ordinary response, so that a client always learns whether
//! it may retry and whether the operation may have happened.

use crate::error::ServeError;
use strandline_wire::v1::{self, *};
use tonic::{Response, Status};

pub type RpcResult<T> = Result<Response<T>, Status>;

/// A response, or a part of one, that can report a failure.
pub trait Reply {
    fn failed(error: v1::Error) -> Self;
}

/// Implements [`Reply`]. A failure leaves the other fields at their defaults, and those in braces at -1.
macro_rules! replies {
    ($($reply:ident { $($field:ident)* })*) => {$(
        impl Reply for $reply {
            #[allow(clippy::needless_update, reason = "some responses have no other field")]
            fn failed(error: v1::Error) -> Self {
                $reply { error: Some(error), $($field: -1,)* ..Default::default() }
            }
        }
    )*};
}

// `cargo xtask proto` lists the messages that have an `error`.
strandline_wire::for_replies!(replies);

/// A gRPC service that turns results into responses.
pub trait Respond {
    /// Converts an error, in the wording of this service.
    fn error(&self, error: &ServeError) -> v1::Error;

    fn reply<R: Reply>(&self, result: Result<R, ServeError>) -> R {
        result.unwrap_or_else(|error| R::failed(self.error(&error)))
    }

    fn respond<R: Reply>(&self, result: Result<R, ServeError>) -> RpcResult<R> {
        Ok(Response::new(self.reply(result)))
    }

    /// Returns a response whose only content is the error, if there is one.
    fn done<R: Reply + Default>(&self, result: Result<(), ServeError>) -> RpcResult<R> {
        self.respond(result.map(|()| R::default()))
    }
}
