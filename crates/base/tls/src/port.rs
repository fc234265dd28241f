//! TLS for one port of a node.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use jiff::Timestamp;
use quipu_types::NodeId;
use rustls::client::verify_server_name;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    NoClientAuth, NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ALL_VERSIONS, ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::{Certificate, listed};
use crate::client::server_name;
use crate::explain::{HandshakeError, explained, unusable};
use crate::files::{FileError, Files, Pem};
use crate::names::{PeerNames, WrongName};
use crate::provider::provider;
use crate::rejected::{self, RejectedCertificate, Reporting};
use crate::stream::{Session, Stream, Verifier, buffered, close_after_reply};
use crate::verify::Trust;
use crate::{EXCHANGE, HTTP2};

/// The kind of port, and what its certificate must be valid for.
#[derive(Clone, Debug)]
pub enum Usage {
    /// The client port: TLS 1.2 and 1.3.
    Clients {
        /// The hosts that the node advertises to clients.
        hosts: Vec<String>,
        /// Whether a client without a certificate is rejected in the handshake.
        requires_certificate: bool,
    },
    /// The links between nodes: TLS 1.3, with a certificate on both sides.
    Peers {
        /// This node, or [`NodeId::UNASSIGNED`] if its certificate must fit any id.
        node: NodeId,
        /// The form of the nodes' names.
        names: PeerNames,
    },
}

/// Whether a port uses TLS.
#[derive(Clone, Debug, Default)]
pub enum Encryption {
    /// Plain text only.
    #[default]
    Off,
    /// Both TLS and plain text. The first byte of a connection tells them apart.
    Accept(Arc<PortTls>),
    /// TLS only.
    Require(Arc<PortTls>),
}

impl Encryption {
    /// The TLS configuration, unless TLS is off.
    #[must_use]
    pub const fn port(&self) -> Option<&Arc<PortTls>> {
        match self {
            Self::Off => None,
            Self::Accept(port) | Self::Require(port) => Some(port),
        }
    }

    /// Whether plain text is rejected.
    #[must_use]
    pub const fn is_required(&self) -> bool {
        matches!(self, Self::Require(_))
    }
}

/// The TLS configuration of a port. It is used both to accept and to dial, so that a reload cannot
/// affect only one direction (KAFKA-13474).
pub struct PortTls {
    files: Files,
    usage: Usage,
    current: ArcSwap<Loaded>,
    /// The verifier of `current`. Open connections watch it for revocations.
    verifier: Arc<ArcSwap<Verifier>>,
    on_rejection: OnceLock<OnRejection>,
}

type OnRejection = Box<dyn Fn(IpAddr, &RejectedCertificate) + Send + Sync>;

#[derive(PartialEq, Eq)]
struct Contents {
    certificate: Pem,
    key: Pem,
    ca: Option<Pem>,
    crl: Option<Pem>,
}

struct Loaded {
    contents: Contents,
    /// The node's certificate, and those in its file on which it depends.
    chain: Vec<Certificate>,
    verifier: Verifier,
    revoked_count: usize,
    accepting: Arc<ServerConfig>,
    dialing: Option<Arc<ClientConfig>>,
}

impl PortTls {
    /// Reads the files and checks that they suit the port at the time `now`. Blocks.
    ///
    /// # Errors
    /// Names the file, what is wrong with it, and the remedy.
    pub fn load(files: Files, usage: Usage, now: Timestamp) -> Result<Self, FileError> {
        let loaded = Contents::read(&files)?.load(&usage, now)?;
        let verifier = Arc::new(ArcSwap::from_pointee(loaded.verifier.clone()));
        let current = ArcSwap::from_pointee(loaded);
        Ok(Self { files, usage, current, verifier, on_rejection: OnceLock::new() })
    }

    /// Sets the function that [`Self::report_rejection`] calls. Only the first call has an effect.
    pub fn on_rejection(
        &self,
        report: impl Fn(IpAddr, &RejectedCertificate) + Send + Sync + 'static,
    ) {
        let _ = self.on_rejection.set(Box::new(report));
    }

    /// Reports to the port's owner that a connection from an address had this certificate.
    pub fn report_rejection(&self, from: IpAddr, certificate: &RejectedCertificate) {
        if let Some(report) = self.on_rejection.get() {
            report(from, certificate);
        }
    }

    /// Reads the files of a node's ports again, and uses those that changed from now on. Returns for
    /// each port whether they changed, or why the previous files stay in use. Ports that share a
    /// certificate or a CA file change together, so that no port uses a file that another has
    /// rejected. Blocks.
    #[must_use]
    pub fn reload(ports: &[&Self], now: Timestamp) -> Vec<Result<bool, FileError>> {
        let read: Vec<_> = ports.iter().map(|port| port.read_changes(now)).collect();
        let rejected: Vec<(&Files, FileError)> = (ports.iter().zip(&read))
            .filter_map(|(port, read)| Some((&port.files, read.as_ref().err()?.clone())))
            .collect();

        let switch = |(port, read): (&&Self, Result<Option<Loaded>, FileError>)| {
            let Some(loaded) = read? else { return Ok(false) };
            let Files { certificate, ca, .. } = &port.files;
            let is_shared = |other: &Files| other.certificate == *certificate || other.ca == *ca;
            if let Some((_, error)) = rejected.iter().find(|(other, _)| is_shared(other)) {
                return Err(error.clone());
            }
            port.verifier.store(Arc::new(loaded.verifier.clone()));
            port.current.store(Arc::new(loaded));
            Ok(true)
        };

        ports.iter().zip(read).map(switch).collect()
    }

    fn read_changes(&self, now: Timestamp) -> Result<Option<Loaded>, FileError> {
        // Compare contents, not modification times: Kubernetes renews a file by changing a link.
        let contents = Contents::read(&self.files)?;
        let current = self.current.load();
        if contents == current.contents {
            return Ok(None);
        }

        if let (Some(new), Some(old)) = (&contents.crl, &current.contents.crl) {
            new.check_not_older(old)?;
        }
        contents.load(&self.usage, now).map(Some)
    }

    /// The certificate in use.
    #[must_use]
    pub fn certificate(&self) -> Certificate {
        self.current.load().chain[0].clone()
    }

    /// The intermediate certificates on which the certificate in use depends.
    #[must_use]
    pub fn intermediates(&self) -> Vec<Certificate> {
        self.current.load().chain[1..].to_vec()
    }

    /// When the certificate in use or one of its intermediate certificates expires.
    #[must_use]
    pub fn not_after(&self) -> Timestamp {
        self.current.load().chain.iter().map(|it| it.not_after).fold(Timestamp::MAX, Ord::min)
    }

    /// The trusted CA that expires first, if the port has any. The node cannot know which of them
    /// clients and other nodes depend on.
    #[must_use]
    pub fn first_ca_to_expire(&self) -> Option<Certificate> {
        let certificates = self.current.load().contents.ca.as_ref()?.certificates().ok()?;
        certificates.into_iter().min_by_key(|certificate| certificate.not_after)
    }

    /// When the first of the revocation lists is due for renewal. An overdue list is still applied,
    /// because rejecting it would lock out every client.
    #[must_use]
    pub fn crl_next_update(&self) -> Option<Timestamp> {
        let lists = self.current.load().contents.crl.as_ref()?.revocation_lists().ok()?;
        let due = lists
            .iter()
            .filter_map(|der| CertificateRevocationList::from_der(der).ok()?.1.next_update());
        Timestamp::from_second(due.map(|time| time.timestamp()).min()?).ok()
    }

    /// The number of different certificates in the revocation lists.
    #[must_use]
    pub fn revoked_count(&self) -> usize {
        self.current.load().revoked_count
    }

    /// Runs the handshake on an accepted connection. The caller bounds the time that it may take.
    ///
    /// # Errors
    /// [`HandshakeError`]. The other side has been sent an alert.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
    ) -> Result<Stream<S>, HandshakeError> {
        let config = Arc::clone(&self.current.load().accepting);
        self.accept_with(config, socket).await
    }

    /// Like [`Self::accept`], but the only application protocol is HTTP/1.1.
    ///
    /// # Errors
    /// [`HandshakeError`]. The other side has been sent an alert.
    pub async fn accept_http1<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
    ) -> Result<Stream<S>, HandshakeError> {
        let mut config = ServerConfig::clone(&self.current.load().accepting);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        self.accept_with(Arc::new(config), socket).await
    }

    async fn accept_with<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        config: Arc<ServerConfig>,
        socket: S,
    ) -> Result<Stream<S>, HandshakeError> {
        let handshake =
            Box::pin(TlsAcceptor::from(config).accept(buffered(socket)).into_fallible());
        let (accepted, rejected) = rejected::during(handshake).await;
        match accepted {
            Ok(stream) => Ok(Stream::encrypted(stream.into(), Some(&self.verifier))),
            Err((error, socket)) => {
                close_after_reply(socket, &[]).await;
                Err(match rejected {
                    Some(certificate) => {
                        HandshakeError::Rejected { certificate, error: explained(error) }
                    }
                    None => error.into(),
                })
            }
        }
    }

    /// The node at the other end of a connection, or `None` if all nodes share a name.
    ///
    /// # Errors
    /// If the other side's certificate is not that of a node of this cluster.
    ///
    /// # Panics
    /// If the port's usage is not [`Usage::Peers`].
    pub fn node_of(&self, session: &Session) -> Result<Option<NodeId>, WrongName> {
        let Usage::Peers { names, .. } = &self.usage else {
            panic!("only the peer port has peers")
        };
        let nameless = Certificate::default();
        names.node(session.certificate.as_ref().unwrap_or(&nameless))
    }

    /// Runs the handshake with another node for an application protocol. The caller checks the name
    /// in the node's certificate with [`Self::node_of`].
    ///
    /// # Errors
    /// [`HandshakeError`].
    ///
    /// # Panics
    /// If the port's usage is not [`Usage::Peers`].
    pub async fn dial(
        &self,
        socket: TcpStream,
        protocol: &[u8],
    ) -> Result<Stream<TcpStream>, HandshakeError> {
        let config = self.current.load().dialing.clone().expect("only the peer port dials");
        let host = ServerName::from(socket.peer_addr()?.ip());
        let connector = TlsConnector::from(config);
        let stream = connector.with_alpn(vec![protocol.to_vec()]).connect(host, buffered(socket));
        Ok(Stream::encrypted(stream.await?.into(), Some(&self.verifier)))
    }
}

impl std::fmt::Debug for PortTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PortTls").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Contents {
    fn read(files: &Files) -> Result<Self, FileError> {
        let certificate = Pem::read(&files.certificate)?;
        let key = Pem::read(&files.key)?;
        key.check_private()?;
        let ca = files.ca.as_deref().map(Pem::read).transpose()?;
        Ok(Self { certificate, key, ca, crl: files.crl.as_deref().map(Pem::read).transpose()? })
    }

    fn load(self, usage: &Usage, now: Timestamp) -> Result<Loaded, FileError> {
        let mut others = self.certificate.certificates()?;
        let chain = others.remove(0).chain(others, now);
        let own = self.certificate.with_key(&self.key)?;
        let is_optional = matches!(usage, Usage::Clients { requires_certificate: false, .. });
        let verifier = self.verifier(is_optional)?;

        let periods = chain.iter().try_for_each(|certificate| certificate.check_period(now));
        let checked = periods.and_then(|()| match usage {
            Usage::Clients { hosts, .. } => check_for_clients(&chain[0], &own, hosts),
            Usage::Peers { node, names } => check_for_peers(&chain[0], *node, names),
        });
        checked.map_err(|reason| self.certificate.error(reason))?;

        let (versions, protocols, dialing): (&[_], &[&[u8]], _) = match (usage, &verifier) {
            (Usage::Clients { requires_certificate: false, .. }, _)
            | (Usage::Clients { .. }, Some(_)) => (ALL_VERSIONS, &[HTTP2], None),
            (Usage::Peers { .. }, Some(verifier)) => {
                self.check_chain(&**verifier, &own, now)?;
                let trust = Trust::Peer(Arc::clone(verifier));
                (
                    &[&TLS13],
                    &[EXCHANGE, HTTP2],
                    Some(trust.config(&[&TLS13], Some(Arc::clone(&own)))),
                )
            }
            (_, None) => {
                return Err(self
                    .certificate
                    .error("the other side's certificates need a CA: set tls.ca"));
            }
        };

        let reporting = Reporting(verifier.clone().unwrap_or_else(|| Arc::new(NoClientAuth)));
        let mut accepting = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .expect("the provider supports TLS 1.2 and 1.3")
            .with_client_cert_verifier(Arc::new(reporting))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        accepting.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        accepting.ignore_client_order = true;
        accepting.session_storage = Arc::new(NoServerSessionStorage {});
        accepting.send_tls13_tickets = 0;

        let revoked_count = self.crl.as_ref().map_or(Ok(0), Pem::revoked_count)?;
        Ok(Loaded {
            contents: self,
            chain,
            verifier,
            revoked_count,
            accepting: Arc::new(accepting),
            dialing,
        })
    }

    fn verifier(&self, is_optional: bool) -> Result<Verifier, FileError> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let lists = self.crl.as_ref().map(Pem::revocation_lists).transpose()?.unwrap_or_default();
        let roots = Arc::new(ca.unrevoked_roots(&lists)?);
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .with_crls(lists)
            // Otherwise a CA without a list, such as a new one, would lock out all its clients.
            .allow_unknown_revocation_status();

        let builder = if is_optional { builder.allow_unauthenticated() } else { builder };
        let invalid = |error| self.crl.as_ref().unwrap_or(ca).error(format!("{error}"));
        builder.build().map(Some).map_err(invalid)
    }

    /// Checks that another node with the same CA file would accept this node's certificate.
    fn check_chain(
        &self,
        verifier: &dyn ClientCertVerifier,
        own: &CertifiedKey,
        now: Timestamp,
    ) -> Result<(), FileError> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().unsigned_abs()));
        verifier.verify_client_cert(&own.cert[0], &own.cert[1..], now).map(drop).map_err(|error| {
            self.certificate.error(match unusable(&error) {
                Some(why) => format!("other nodes would reject this certificate: {why}"),
                None => format!(
                    "other nodes would reject this certificate ({error}): check that the CA file \
                     contains its CA, that any intermediate certificates follow it in this file, \
                     and that it is not revoked"
                ),
            })
        })
    }
}

fn check_for_clients(
    certificate: &Certificate,
    own: &CertifiedKey,
    hosts: &[String],
) -> Result<(), String> {
    if !certificate.is_for_servers {
        return Err("the certificate lacks the usage \"server auth\": use a node's certificate, \
                    from `quipu cert node`"
            .to_owned());
    }

    let parsed = ParsedCertificate::try_from(&own.cert[0]).map_err(|error| error.to_string())?;
    for host in hosts {
        let name = server_name(host)?;
        // Clients accept any name on a loopback address.
        let is_loopback = host == "localhost"
            || name.to_str().parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        if !is_loopback && verify_server_name(&parsed, &name).is_err() {
            return Err(format!(
                "clients connect to {host}, but the certificate is for {}: issue it again with \
                 --host {host}, or correct the advertised address",
                listed(&certificate.hosts())
            ));
        }
    }
    Ok(())
}

fn check_for_peers(
    certificate: &Certificate,
    node: NodeId,
    names: &PeerNames,
) -> Result<(), String> {
    if !certificate.is_for_clients {
        return Err(
            "the certificate lacks the usage \"client auth\", which a node needs to connect \
                    to other nodes. Public CAs do not issue it: use a private CA, or set \
                    tls.peer-certificate, tls.peer-key and tls.peer-ca"
                .to_owned(),
        );
    }
    match names.node(certificate) {
        Ok(Some(named)) if node == NodeId::UNASSIGNED => Err(format!(
            "the certificate is only for node {named}, but node.id is not set: set it to {named}, \
             or use the files from `quipu cert node --shared`"
        )),
        Ok(Some(named)) if named != node => Err(format!(
            "the certificate is for node {named}, but this is node {node}: use the files from \
             `quipu cert node {node}`"
        )),
        Ok(_) => Ok(()),
        Err(wrong) => Err(format!("{wrong}: correct the setting, or issue the certificate again")),
    }
}
