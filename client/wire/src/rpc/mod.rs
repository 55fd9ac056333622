//! The part of a gRPC call that all methods share.
//!
//! tonic's client and server are generic in the messages, so its own stubs compile them again for each method and in
//! each crate. Here all unary methods go through one instance, which sends `Outgoing` messages and receives bytes. Streams keep
//! their types.

mod client;
#[cfg(feature = "server")]
mod server;
pub(crate) mod stubs;

pub use client::{Call, Transport};
pub(crate) use client::{call, open};
#[cfg(feature = "server")]
pub(crate) use server::{Limits, OnceHandler, decode, serve};

use bytes::{Buf, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The request or response of a unary method. The functions are not generic, so only this crate compiles them.
pub(crate) trait Unary: Send + Sync + 'static {
    fn write(&self, buffer: &mut EncodeBuf<'_>);

    /// Decodes a message. Its byte fields are slices of `bytes`, not copies.
    fn read(bytes: Bytes) -> Result<Self, Status>
    where
        Self: Sized;
}

/// A message of any type.
pub(crate) struct Outgoing(Box<dyn Unary>);

pub(crate) fn erase(message: impl Unary) -> Outgoing {
    Outgoing(Box::new(message))
}

struct UnaryCodec;

impl Codec for UnaryCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        UnaryCodec
    }

    fn decoder(&mut self) -> Self {
        UnaryCodec
    }
}

impl Encoder for UnaryCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.write(buffer);
        Ok(())
    }
}

impl Decoder for UnaryCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        // tonic has collected the message in one piece.
        crate::codec::check_fields(buffer.remaining(), || buffer.chunk())?;
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
