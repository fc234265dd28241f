//! TLS for clients.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::{ALL_VERSIONS, ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::HTTP2;
use crate::explain::HandshakeError;
use crate::files::{FileError, Pem};
use crate::stream::{Stream, buffered};
use crate::verify::Trust;

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// The PEM files of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// The CAs to trust. With `None`, the system's CAs are trusted.
    pub ca: Option<PathBuf>,
    /// Whether the system's CAs are trusted in addition to `ca`.
    pub trusts_system: bool,
    /// The client's certificate and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

/// Opens TLS connections to the client ports of nodes.
#[derive(Debug)]
pub struct ClientTls {
    files: ClientFiles,
    /// The TLS configurations, built from the last set of files that was valid.
    current: ArcSwap<Configs>,
}

#[derive(Debug)]
struct Configs {
    remote: Arc<ClientConfig>,
    loopback: Arc<ClientConfig>,
}

impl ClientTls {
    /// Reads the files. Blocks.
    ///
    /// # Errors
    /// Names the file that cannot be used.
    pub fn load(files: ClientFiles) -> Result<Self, FileError> {
        Ok(Self { current: ArcSwap::from_pointee(read_configs(&files)?), files })
    }

    /// Reads the files again, so that later connections use a renewed certificate. If the files are
    /// not valid, as happens in the middle of a renewal, the previous ones stay in use. Blocks.
    pub fn reload(&self) {
        if let Ok(configs) = read_configs(&self.files) {
            self.current.store(Arc::new(configs));
        }
    }

    /// Runs the handshake on a socket that is connected to `host`. The certificate must name the
    /// host, unless the socket is connected to a loopback address.
    ///
    /// # Errors
    /// [`HandshakeError`].
    pub async fn connect(
        &self,
        socket: TcpStream,
        host: &str,
    ) -> Result<Stream<TcpStream>, HandshakeError> {
        let Configs { remote, loopback } = &*self.current.load_full();
        let is_loopback = socket.peer_addr()?.ip().to_canonical().is_loopback();
        handshake(if is_loopback { loopback } else { remote }, &[HTTP2], socket, host).await
    }
}

/// Opens TLS connections for HTTP/1.1 to a server that is not a node.
#[derive(Debug)]
pub struct Https(Arc<ClientConfig>);

impl Https {
    /// Trusts the CAs in this PEM text, or if it is empty the system's CAs. Blocks in that case.
    ///
    /// # Errors
    /// If the text has no valid certificate.
    pub fn trusting(ca: &str) -> Result<Self, FileError> {
        let roots = if ca.is_empty() {
            Arc::clone(&SYSTEM_ROOTS)
        } else {
            Arc::new(Pem::of_text("ca", ca).roots()?)
        };
        Ok(Self(Trust::Host(roots).config(ALL_VERSIONS, None)))
    }

    /// Runs the handshake on a socket that is connected to `host`, which the certificate must name.
    ///
    /// # Errors
    /// [`HandshakeError`].
    pub async fn connect(
        &self,
        socket: TcpStream,
        host: &str,
    ) -> Result<Stream<TcpStream>, HandshakeError> {
        handshake(&self.0, &[], socket, host).await
    }
}

/// What a client checks of a database's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// Nothing, which protects only against eavesdropping.
    None,
    /// That a trusted CA has issued it.
    Ca,
    /// That a trusted CA has issued it for the host.
    Full,
}

/// Opens TLS connections to PostgreSQL.
#[derive(Clone, Debug)]
pub struct PostgresTls(Arc<ClientConfig>);

impl PostgresTls {
    /// Reads the files. Blocks.
    ///
    /// # Errors
    /// Names the file that cannot be used.
    pub fn load(files: &ClientFiles, verification: Verification) -> Result<Self, FileError> {
        let trust = match verification {
            Verification::None => Trust::AnyCertificate,
            Verification::Ca => Trust::AnyHost(read_roots(files)?),
            Verification::Full => Trust::Host(read_roots(files)?),
        };
        Ok(Self(trust.config(ALL_VERSIONS, read_certified_key(files)?)))
    }

    /// Runs the handshake on a socket that is connected to `host`.
    ///
    /// # Errors
    /// [`HandshakeError`].
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        host: &str,
    ) -> Result<Stream<S>, HandshakeError> {
        handshake(&self.0, &[b"postgresql"], socket, host).await
    }
}

/// Runs the client's side of a TLS handshake with `host`, and offers `protocols` by ALPN.
async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    config: &Arc<ClientConfig>,
    protocols: &[&[u8]],
    socket: S,
    host: &str,
) -> Result<Stream<S>, HandshakeError> {
    let host = server_name(host).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::clone(config));
    let protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    let connecting = connector.with_alpn(protocols).connect(host, buffered(socket));
    Ok(Stream::encrypted(connecting.await?.into(), None))
}

/// Parses a DNS name or an IP address. An IPv6 address may be in brackets.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| format!("{host:?} is not a DNS name or an IP address"))
}

fn read_roots(files: &ClientFiles) -> Result<Arc<RootCertStore>, FileError> {
    let Some(ca) = &files.ca else { return Ok(Arc::clone(&SYSTEM_ROOTS)) };
    let mut roots = Pem::read(ca)?.roots()?;
    if files.trusts_system {
        roots.extend(SYSTEM_ROOTS.roots.iter().cloned());
    }
    Ok(Arc::new(roots))
}

fn read_certified_key(files: &ClientFiles) -> Result<Option<Arc<CertifiedKey>>, FileError> {
    let Some((chain_path, key_path)) = &files.certificate else { return Ok(None) };
    let chain = Pem::read(chain_path)?;
    let key = Pem::read(key_path)?;
    Ok(Some(chain.with_key(&key)?))
}

fn read_configs(files: &ClientFiles) -> Result<Configs, FileError> {
    let roots = read_roots(files)?;
    let certified_key = read_certified_key(files)?;
    Ok(Configs {
        remote: Trust::Host(Arc::clone(&roots)).config(ALL_VERSIONS, certified_key.clone()),
        loopback: Trust::AnyHost(roots).config(ALL_VERSIONS, certified_key),
    })
}
