//! Carries the messages of unary calls as bytes, so that the gRPC stack is compiled once and not
//! once for each method.

use bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The request or the response of a method.
///
/// These functions are not generic, unlike those of [`prost::Message`], so they are compiled here
/// and not in each crate that calls them.
pub trait Encoding: Sized {
    /// The message in the encoding of Protobuf.
    fn to_bytes(&self) -> Bytes;

    /// Decodes a message. Its `bytes` fields share the buffer.
    ///
    /// # Errors
    /// `INTERNAL`, which gRPC prescribes for a message that cannot be parsed.
    fn from_bytes(bytes: Bytes) -> Result<Self, Status>;
}

/// Implements [`Encoding`]. The generated code calls it.
macro_rules! encoding {
    ($message:ty) => {
        impl crate::Encoding for $message {
            fn to_bytes(&self) -> bytes::Bytes {
                prost::Message::encode_to_vec(self).into()
            }

            fn from_bytes(bytes: bytes::Bytes) -> Result<Self, tonic::Status> {
                prost::Message::decode(bytes).map_err(crate::codec::undecodable)
            }
        }
    };
}
pub(crate) use encoding;

pub(crate) fn undecodable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// A gRPC codec for messages that are already encoded.
#[derive(Clone, Copy, Debug)]
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
