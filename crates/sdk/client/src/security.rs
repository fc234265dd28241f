//! How a client protects its connections and proves who it is.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quipu_tls::{ClientFiles, ClientTls, HandshakeError, Stream};
use quipu_types::Secret;
use tokio::net::TcpStream;

use crate::address::Bootstrap;
use crate::error::Mismatch;
use crate::token::{CurrentToken, TokenSource};

/// The TLS files and the token of a client. The files are PEM. They are read again for each new
/// connection, so a renewed certificate needs no restart.
///
/// ```no_run
/// # async fn example() -> quipu_client::Result<()> {
/// use quipu_client::{Client, Security, TokenSource};
///
/// let security = Security {
///     ca: Some("/etc/quipu/ca.crt".into()),
///     token: Some(TokenSource::File("/run/secrets/quipu-token".into())),
///     ..Security::default()
/// };
/// let client = Client::builder("quipus://n1,n2,n3").security(security).connect().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// The CAs that may have signed the nodes' certificates. With `None`, the system's CAs.
    pub ca: Option<PathBuf>,
    /// The client's certificate. It needs `key`.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`.
    pub key: Option<PathBuf>,
    /// An API token or a JWT. If there is also a certificate, the token decides who the client is.
    pub token: Option<TokenSource>,
    /// Allows sending the token without TLS to another machine, for networks that encrypt all
    /// traffic themselves. It never turns off the verification of certificates.
    pub is_insecure: bool,
    /// For the clients of a node itself: also trusts the system's CAs.
    #[doc(hidden)]
    pub trusts_system: bool,
    /// For the clients of a node that has `tls.client = accept`: uses plain text with nodes that
    /// have no TLS yet.
    #[doc(hidden)]
    pub accepts_plain: bool,
}

impl Security {
    /// The settings in the environment, which a client uses unless it is given others:
    /// `QUIPU_TLS_CA`, `QUIPU_TLS_CERT`, `QUIPU_TLS_KEY`, and the first that is set of `QUIPU_TOKEN`,
    /// `QUIPU_TOKEN_FILE` and `QUIPU_TOKEN_COMMAND`. An empty variable counts as not set.
    #[must_use]
    pub fn from_env() -> Self {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let token = if let Some(text) = variable("QUIPU_TOKEN") {
            Some(TokenSource::Text(Secret::new(text)))
        } else if let Some(path) = variable("QUIPU_TOKEN_FILE") {
            Some(TokenSource::File(path.into()))
        } else {
            variable("QUIPU_TOKEN_COMMAND").map(TokenSource::Command)
        };

        Self {
            ca: variable("QUIPU_TLS_CA").map(PathBuf::from),
            certificate: variable("QUIPU_TLS_CERT").map(PathBuf::from),
            key: variable("QUIPU_TLS_KEY").map(PathBuf::from),
            token,
            ..Self::default()
        }
    }
}

/// A client's checked security settings.
#[derive(Debug)]
pub(crate) struct Protection {
    tls: Option<Arc<ClientTls>>,
    settings: Security,
    pub(crate) token: Option<Arc<CurrentToken>>,
}

impl Protection {
    /// Reads the files and the token once, so that a mistake is reported before any connection.
    pub(crate) async fn new(settings: Security, bootstrap: &Bootstrap) -> Result<Self, String> {
        let Security { ca, certificate, key, trusts_system, .. } = settings.clone();
        let certificate = match (certificate, key) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => {
                return Err("a client certificate and its key belong together: set both".to_owned());
            }
        };

        let has_files = ca.is_some() || certificate.is_some();
        let uses_tls = bootstrap.uses_tls().unwrap_or(has_files);
        if has_files && !uses_tls {
            return Err(format!(
                "{bootstrap} means plain text, but a CA or a client certificate is set: write \
                 quipus:// for TLS, or unset them (QUIPU_TLS_CA, QUIPU_TLS_CERT, QUIPU_TLS_KEY)"
            ));
        }

        let tls = if uses_tls {
            let files = ClientFiles { ca, trusts_system, certificate };
            Some(Arc::new(ClientTls::load(files).map_err(|error| error.to_string())?))
        } else {
            None
        };

        let token = match settings.token.clone() {
            Some(source) => Some(CurrentToken::new(source).await?),
            None => None,
        };
        Ok(Self { tls, settings, token })
    }

    pub(crate) const fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Opens a connection to `host:port`.
    pub(crate) async fn connect(
        &self,
        address: &str,
        timeout: Duration,
    ) -> io::Result<Stream<TcpStream>> {
        let mut socket = quipu_tls::tcp(address, timeout).await?;
        if let Some(tls) = &self.tls {
            let tls_to_reload = Arc::clone(tls);
            tokio::task::spawn_blocking(move || tls_to_reload.reload()).await?;
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            match Box::pin(tls.connect(socket, host)).await {
                Err(HandshakeError::NotTls) if self.settings.accepts_plain => {}
                Err(HandshakeError::NotTls) => {
                    return Err(io::Error::other(Mismatch::TlsNotOffered));
                }
                result => return result.map_err(io::Error::other),
            }
            // The failed handshake has consumed the socket, so plain text needs a new one.
            socket = quipu_tls::tcp(address, timeout).await?;
        }

        let is_local = socket.peer_addr()?.ip().to_canonical().is_loopback();
        if self.settings.token.is_some() && !is_local && !self.settings.is_insecure {
            return Err(io::Error::other(Mismatch::TokenExposed));
        }
        Ok(Stream::plain(socket))
    }
}
