//! Handwritten HTTP/2, to test how a server treats a connection that violates the protocol.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The preface with which every HTTP/2 connection starts.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;
/// Flag of HEADERS: the block is complete.
pub(crate) const END_HEADERS: u8 = 4;

/// Timeout for the server to close the connection.
const WAIT: Duration = Duration::from_secs(20);
/// How long a write may block on a server that is not reading before the test stops sending.
const SAY_WAIT: Duration = Duration::from_secs(2);

/// One frame (RFC 9113 §4.1).
pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("test frames are small");
    frame_of(length, kind, flags, stream, payload)
}

/// One frame with an arbitrary declared length.
pub(crate) fn frame_of(length: u32, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = length.to_be_bytes()[1..].to_vec();
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend_from_slice(payload);
    out
}

/// The first bytes that a client sends.
pub(crate) fn hello() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()
}

/// The headers of a gRPC call, uncompressed (RFC 7541 §6.2.2).
pub(crate) fn headers(path: &str) -> Vec<u8> {
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "quipu"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ];
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).expect("header names and values are short"));
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

/// A whole connection with one call on it.
pub(crate) fn call(path: &str, body: &[u8]) -> Vec<u8> {
    let headers = frame(HEADERS, END_HEADERS, 1, &headers(path));
    [hello(), headers, frame(DATA, 1, 1, body)].concat()
}

/// Opens a connection and sends `bytes`.
pub(crate) async fn say(address: SocketAddr, bytes: &[u8]) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    // The server is free to close the connection after the first bytes, or to stop reading.
    let _ = tokio::time::timeout(SAY_WAIT, stream.write_all(bytes)).await;
    Ok(stream)
}

/// Reads until the server closes the connection.
pub(crate) async fn is_closed(mut stream: TcpStream) -> Result<()> {
    let drained = async {
        let mut buffer = vec![0; 1 << 14];
        // Both EOF and a reset count as closing the connection.
        while stream.read(&mut buffer).await.is_ok_and(|count| count > 0) {}
    };
    tokio::time::timeout(WAIT, drained).await.context("the connection stayed open")
}

/// Checks that the server closes the connection after receiving `bytes`.
pub(crate) async fn is_refused(address: SocketAddr, bytes: &[u8]) -> Result<()> {
    is_closed(say(address, bytes).await?).await
}

/// Sends `bytes`, closes the client's side, and checks that the server closes its side too.
pub(crate) async fn is_abandoned(address: SocketAddr, bytes: &[u8]) -> Result<()> {
    let mut stream = say(address, bytes).await?;
    let _ = stream.shutdown().await;
    is_closed(stream).await
}
