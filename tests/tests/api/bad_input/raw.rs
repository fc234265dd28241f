//! gRPC with hand-made bodies: what a broken or hostile client would send.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tonic::codegen::http::{HeaderMap, Request};
use tonic::codegen::{Body as _, Service};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::api::bad_input::refusal::{Refusal, Reply};

const WAIT: Duration = Duration::from_secs(20);

/// Prefixes a message with gRPC's five-byte header.
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("test messages are small");
    frame(0, length, message)
}

/// Prefixes a message with a gRPC header that has an arbitrary flag and length.
pub(crate) fn frame(flag: u8, length: u32, message: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(5 + message.len());
    out.put_u8(flag);
    out.put_u32(length);
    out.extend_from_slice(message);
    out
}

/// Posts a raw body and returns the first message of the response.
pub(crate) async fn post(channel: &Channel, path: &str, body: Vec<u8>) -> Result<Reply<Bytes>> {
    post_with(channel, path, body, &[]).await
}

/// Posts a raw body with additional headers.
pub(crate) async fn post_with(
    channel: &Channel,
    path: &str,
    body: Vec<u8>,
    headers: &[(&'static str, &str)],
) -> Result<Reply<Bytes>> {
    let mut request = Request::post(path).header("te", "trailers");
    request = request.header("content-type", "application/grpc");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body = tonic::body::Body::new(axum::body::Body::from(body));
    let answer = send(channel.clone(), request.body(body)?);
    tokio::time::timeout(WAIT, answer).await.with_context(|| format!("{path}: no response"))
}

async fn send(mut channel: Channel, request: Request<tonic::body::Body>) -> Reply<Bytes> {
    let broken = |error: tonic::transport::Error| {
        Refusal::Grpc(Code::Unavailable, format!("connection: {error:?}"))
    };
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.map_err(broken)?;
    let (head, body) = channel.call(request).await.map_err(broken)?.into_parts();
    refused(&head.headers)?;
    let mut body = pin!(body);
    let mut data = BytesMut::new();
    let mut trailers = HeaderMap::new();
    while let Some(frame) = std::future::poll_fn(|cx| body.as_mut().poll_frame(cx)).await {
        let frame = frame.map_err(|status| Refusal::Grpc(Code::Unavailable, status.to_string()))?;
        match frame.into_data() {
            Ok(bytes) => data.extend_from_slice(&bytes),
            Err(frame) => trailers = frame.into_trailers().unwrap_or_default(),
        }
    }
    refused(&trailers)?;
    if !head.status.is_success() {
        return Err(Refusal::Grpc(Code::Unknown, format!("HTTP {}", head.status)));
    }
    first_message(data.freeze())
}

fn refused(headers: &HeaderMap) -> Result<(), Refusal> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(status.into()),
        _ => Ok(()),
    }
}

fn first_message(mut data: Bytes) -> Reply<Bytes> {
    let incomplete = || Refusal::Grpc(Code::Unknown, "the response has no message".to_owned());
    if data.len() < 5 {
        return Err(incomplete());
    }
    data.advance(1);
    let length = usize::try_from(data.get_u32()).expect("u32 fits in usize");
    if data.len() < length {
        return Err(incomplete());
    }
    Ok(data.slice(..length))
}
