//! A minimal HTTP/1.1 client with one connection per request.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::security::secured::WAIT;

pub(super) const CONTENT_TYPE: &str = "content-type: application/vnd.schemaregistry.v1+json";

#[derive(Clone)]
pub(super) struct Http {
    pub(super) address: SocketAddr,
    /// The value of the header `Host`.
    pub(super) host: &'static str,
    /// With a CA, the `openssl` command connects with TLS.
    pub(super) ca: Option<PathBuf>,
    /// The headers of every request.
    pub(super) headers: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Response {
    /// The status line and the headers.
    pub(super) head: String,
    pub(super) body: String,
}

impl Http {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self { address, host: "test", ca: None, headers: vec![CONTENT_TYPE.to_owned()] }
    }

    pub(super) fn with(&self, header: &str) -> Self {
        let mut other = self.clone();
        other.headers.push(header.to_owned());
        other
    }

    /// `request` is a method and a path.
    pub(super) async fn send(&self, request: &str, body: &str) -> Result<Response> {
        let headers: String = self.headers.iter().map(|header| format!("{header}\r\n")).collect();
        let text = format!(
            "{request} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n{headers}\
             content-length: {}\r\n\r\n{body}",
            self.host,
            body.len()
        );
        let received = tokio::time::timeout(WAIT, self.exchange(text.as_bytes())).await??;
        let received = String::from_utf8(received)?;
        let (head, body) = received
            .split_once("\r\n\r\n")
            .with_context(|| format!("{request:.100} got {received:?}"))?;
        ensure!(head.contains(CONTENT_TYPE), "{request:.100} got {head}");
        Ok(Response { head: head.to_owned(), body: body.to_owned() })
    }

    pub(super) async fn exchange(&self, request: &[u8]) -> Result<Vec<u8>> {
        let Some(ca) = &self.ca else {
            let (mut socket, mut received) = (TcpStream::connect(self.address).await?, Vec::new());
            socket.write_all(request).await?;
            // A reset after the response is not an error.
            let _ = socket.read_to_end(&mut received).await;
            return Ok(received);
        };
        let mut command = Command::new("openssl");
        // HTTP clients such as curl prefer HTTP/2, which the client port would accept.
        command.args(["s_client", "-quiet", "-verify_return_error", "-alpn", "h2,http/1.1"]);
        command.args(["-connect", &self.address.to_string(), "-CAfile"]).arg(ca);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.kill_on_drop(true).spawn().context("run openssl")?;
        child.stdin.take().context("a pipe")?.write_all(request).await?;
        Ok(child.wait_with_output().await?.stdout)
    }

    /// The JSON of a request that must succeed.
    pub(super) async fn ok(&self, request: &str, body: &str) -> Result<Value> {
        let response = self.send(request, body).await?;
        ensure!(response.head.starts_with("HTTP/1.1 200"), "{request} got {response:?}");
        serde_json::from_str(&response.body).with_context(|| format!("{request} got {response:?}"))
    }

    pub(super) async fn returns(&self, request: &str, body: &str, expected: Value) -> Result<()> {
        let found = self.ok(request, body).await?;
        ensure!(found == expected, "{request} got {found}, not {expected}");
        Ok(())
    }

    /// Checks the error code and the HTTP status, which is its first three digits. Returns the
    /// message.
    pub(super) async fn fails(&self, request: &str, body: &str, code: u32) -> Result<String> {
        let response = self.send(request, body).await?;
        let error: Value = serde_json::from_str(&response.body).unwrap_or_default();
        let status = format!("HTTP/1.1 {:.3}", code.to_string());
        ensure!(
            response.head.starts_with(&status) && error["error_code"] == code,
            "{request:.100} must fail with {code}, but got {response:?}"
        );
        Ok(error["message"].as_str().context("the error has no message")?.to_owned())
    }
}
