//! TLS on the client port and between nodes.

mod chain;
mod client;
mod client_port;
mod files;
mod nodes;
mod openssl;
pub(crate) mod peer_port;
mod rollout;
mod service;
mod timed;
mod wire;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Admin, Client};
use quipu_testkit::{NodeProcess, until};
use quipu_tls::{Certificate, ClientFiles, ClientTls, read_certificates};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::secured::{Secured, WAIT};

const FAST_RELOAD: &str = "tls.reload-interval=100ms";
const HANDSHAKE_FAILURES: &str = "quipu_tls_handshake_failures_total";
const FALLBACKS: &str = "quipu_tls_plain_fallbacks_total";
const RELOADS: &str = "quipu_tls_reloads_total";
const CLIENT: &str = "listener=\"client\"";
const PEER: &str = "listener=\"peer\"";
/// The start of a ClientHello whose record header announces 512 bytes.
pub(super) const HALF_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";

/// Checks that a text contains all parts.
fn mentions(text: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(text.contains(part), "{part:?} is missing from: {text}");
    }
    Ok(())
}

/// Waits until one line of a node's log contains all parts.
async fn logs(node: &NodeProcess, parts: &[&str]) -> Result<()> {
    until("a line in the log", WAIT, async || {
        let log = node.log();
        let is_logged = log.lines().any(|line| mentions(line, parts).is_ok());
        ensure!(is_logged, "node {} did not log {parts:?}:\n{log}", node.id());
        Ok(())
    })
    .await
}

/// Returns all that arrives until the other side closes or resets the connection.
async fn until_closed(mut connection: impl AsyncRead + Unpin) -> Result<Vec<u8>> {
    let mut received = Vec::new();
    let reading = tokio::time::timeout(WAIT, connection.read_to_end(&mut received));
    let _ = reading.await.context("the connection was not closed")?;
    Ok(received)
}

/// Sends bytes without TLS, and returns the response once the node has closed the connection.
async fn response_to(address: SocketAddr, request: &[u8]) -> Result<Vec<u8>> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(request).await?;
    until_closed(socket).await
}

/// Replaces a file atomically. Only its owner may read it.
fn replace(path: &Path, contents: &[u8]) -> Result<()> {
    let new = tempfile::NamedTempFile::new_in(path.parent().context("a directory")?)?;
    std::fs::write(&new, contents)?;
    new.persist(path)?;
    Ok(())
}

/// The certificate in a directory of the CA, such as `node-1`.
fn certificate_in(secured: &Secured, bundle: &str) -> Result<Certificate> {
    Ok(read_certificates(&secured.path(bundle).join("tls.crt"))?.swap_remove(0))
}

/// A client's TLS with the certificate of the user `admin`.
fn admin_tls(secured: &Secured) -> Result<ClientTls> {
    let certificate =
        Some((secured.path("user-admin/tls.crt"), secured.path("user-admin/tls.key")));
    let ca = Some(secured.path("ca.crt"));
    Ok(ClientTls::load(ClientFiles { ca, trusts_system: false, certificate })?)
}

/// Checks that both ports of a node present this certificate to a new connection.
async fn presents(secured: &Secured, node: &NodeProcess, expected: &Certificate) -> Result<()> {
    for address in [node.client_address(), node.peer_address()] {
        let socket = TcpStream::connect(address).await?;
        let stream = Box::pin(admin_tls(secured)?.connect(socket, "localhost")).await?;
        let found = stream.session().and_then(|session| session.certificate.as_ref());
        ensure!(found == Some(expected), "{address} presents {found:?}, not {expected:?}");
    }
    Ok(())
}

/// Runs `quipu cert` with arguments that are separated by spaces.
async fn cert(secured: &Secured, arguments: &str) -> Result<()> {
    let arguments: Vec<&str> = std::iter::once("cert").chain(arguments.split(' ')).collect();
    secured.operator.run(&arguments).await?.good().map(drop)
}

/// A connected client with the certificate in `bundle`. It retries a call for only a second.
async fn impatient(secured: &Secured, bundle: &str) -> Result<Admin> {
    let builder = Client::builder(&secured.url()).request_timeout(Duration::from_secs(1));
    let builder = builder.security(secured.certificate(bundle));
    until("a login", WAIT, async || {
        let client = builder.clone().connect().await?.admin();
        client.who_am_i().await?;
        Ok(client)
    })
    .await
}

/// Waits until a client has lost its connection, and cannot open another for this reason.
async fn is_shut_out(client: &Admin, reason: &str) -> Result<()> {
    until("the client's connection to end", WAIT, async || {
        let error = client.who_am_i().await.err().context("the node still responds")?;
        mentions(&error.to_string(), &[reason])
    })
    .await
}
