//! Arms failpoints on running nodes.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Arms failpoints on the node that serves its metrics at `address`. The syntax is `name=action` or
/// `name=off`.
///
/// # Errors
/// If the node is unreachable or rejects the specification.
pub async fn arm(address: SocketAddr, spec: &str) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let head = format!("PUT /failpoints HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n");
    let request = format!("{head}content-length: {}\r\n\r\n{spec}", spec.len());
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    // A node that hits the failpoint immediately may exit before it responds.
    if stream.read_to_string(&mut answer).await.is_err() || answer.is_empty() {
        return Ok(());
    }
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(())
}
