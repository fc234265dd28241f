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

use crate::certificate::{Certificate, format_names};
use crate::client::server_name;
use crate::explain::{HandshakeError, unusable_reason, with_remedy};
use crate::files::{FileError, Files, Pem, parse_revocation_list};
use crate::names::{PeerNames, WrongName};
use crate::provider::provider;
use crate::rejected::{self, RejectedCertificate, ReportingVerifier};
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

impl Usage {
    /// Whether the other side must present a certificate.
    const fn requires_certificate(&self) -> bool {
        match self {
            Self::Clients { requires_certificate, .. } => *requires_certificate,
            Self::Peers { .. } => true,
        }
    }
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

/// The result of a successful reload for one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadOutcome {
    /// The files have the contents that the port already uses.
    Unchanged,
    /// The port uses the new contents from now on.
    Changed,
}

/// The TLS configuration of a port. It is used both to accept and to dial, so that a reload cannot
/// affect only one direction (KAFKA-13474).
pub struct PortTls {
    files: Files,
    usage: Usage,
    current: ArcSwap<Loaded>,
    /// The verifier of `current`. Open connections watch it for revocations.
    verifier: Arc<ArcSwap<Option<Verifier>>>,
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
    /// The node's certificate, followed by the intermediate certificates that it depends on.
    chain: Vec<Certificate>,
    /// Verifies the other side's certificate. `None` if the port has no CA.
    verifier: Option<Verifier>,
    revoked_count: usize,
    server_config: Arc<ServerConfig>,
    /// The configuration for outgoing connections. `None` except for the peer port, which alone
    /// dials.
    client_config: Option<Arc<ClientConfig>>,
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
    pub fn reload(ports: &[&Self], now: Timestamp) -> Vec<Result<ReloadOutcome, FileError>> {
        let mut changes = Vec::new();
        let mut rejections = Vec::new();
        for port in ports {
            let change = port.read_changes(now);
            if let Err(error) = &change {
                rejections.push((&port.files, error.clone()));
            }
            changes.push(change);
        }

        let mut outcomes = Vec::new();
        for (port, change) in ports.iter().zip(changes) {
            let outcome = match change {
                Ok(Some(loaded)) => port.install(loaded, &rejections),
                Ok(None) => Ok(ReloadOutcome::Unchanged),
                Err(error) => Err(error),
            };
            outcomes.push(outcome);
        }
        outcomes
    }

    /// Uses the new contents from now on, unless a port that shares a file has rejected its files.
    fn install(
        &self,
        loaded: Loaded,
        rejections: &[(&Files, FileError)],
    ) -> Result<ReloadOutcome, FileError> {
        for (rejected_files, error) in rejections {
            let shares_certificate = rejected_files.certificate == self.files.certificate;
            let shares_ca = self.files.ca.is_some() && rejected_files.ca == self.files.ca;
            if shares_certificate || shares_ca {
                return Err(error.clone());
            }
        }

        self.verifier.store(Arc::new(loaded.verifier.clone()));
        self.current.store(Arc::new(loaded));
        Ok(ReloadOutcome::Changed)
    }

    /// Reads and checks the files. Returns `None` if their contents have not changed.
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
        // Parsing cannot fail, because loading has parsed the same bytes.
        let certificates = self.current.load().contents.ca.as_ref()?.certificates().ok()?;
        certificates.into_iter().min_by_key(|certificate| certificate.not_after)
    }

    /// When the first of the revocation lists is due for renewal. An overdue list is still applied,
    /// because rejecting it would lock out every client.
    #[must_use]
    pub fn crl_next_update(&self) -> Option<Timestamp> {
        // Parsing cannot fail, because loading has parsed the same bytes.
        let lists = self.current.load().contents.crl.as_ref()?.revocation_lists().ok()?;
        let first_due_seconds = lists
            .iter()
            .filter_map(|der| parse_revocation_list(der)?.next_update())
            .map(|time| time.timestamp())
            .min()?;
        Timestamp::from_second(first_due_seconds).ok()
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
        let config = Arc::clone(&self.current.load().server_config);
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
        let mut config = ServerConfig::clone(&self.current.load().server_config);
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
        let (result, rejected_certificate) = rejected::capture_certificate(handshake).await;
        match result {
            Ok(stream) => Ok(Stream::encrypted(stream.into(), Some(&self.verifier))),
            Err((error, socket)) => {
                close_after_reply(socket, &[]).await;
                Err(match rejected_certificate {
                    Some(certificate) => {
                        HandshakeError::Rejected { certificate, error: with_remedy(error) }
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
        match &session.certificate {
            Some(certificate) => names.node(certificate),
            None => Err(names.missing_name()),
        }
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
        let config = self.current.load().client_config.clone().expect("only the peer port dials");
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
        let crl = files.crl.as_deref().map(Pem::read).transpose()?;
        Ok(Self { certificate, key, ca, crl })
    }

    fn load(self, usage: &Usage, now: Timestamp) -> Result<Loaded, FileError> {
        let mut certificates = self.certificate.certificates()?;
        let node_certificate = certificates.remove(0);
        let chain = node_certificate.build_chain(certificates, now);
        let certified_key = self.certificate.with_key(&self.key)?;
        let verifier = self.build_verifier(usage)?;

        check_for_usage(&chain, &certified_key, usage, now)
            .map_err(|reason| self.certificate.error(reason))?;
        if usage.requires_certificate() && verifier.is_none() {
            return Err(self
                .certificate
                .error("the other side's certificates need a CA: set tls.ca"));
        }

        let mut client_config = None;
        if let Usage::Peers { .. } = usage
            && let Some(verifier) = &verifier
        {
            self.check_chain(&**verifier, &certified_key, now)?;
            let trust = Trust::Peer(Arc::clone(verifier));
            client_config = Some(trust.config(&[&TLS13], Some(Arc::clone(&certified_key))));
        }
        let server_config = Arc::new(build_server_config(usage, verifier.clone(), certified_key));

        let revoked_count = self.crl.as_ref().map_or(Ok(0), Pem::revoked_count)?;
        Ok(Loaded { contents: self, chain, verifier, revoked_count, server_config, client_config })
    }

    /// Returns `None` if the port has no CA.
    fn build_verifier(&self, usage: &Usage) -> Result<Option<Verifier>, FileError> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let lists = match &self.crl {
            Some(crl) => crl.revocation_lists()?,
            None => Vec::new(),
        };
        let roots = Arc::new(ca.unrevoked_roots(&lists)?);

        let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .with_crls(lists)
            // Accept certificates whose CA has no revocation list. Otherwise all clients of a new
            // CA would be locked out.
            .allow_unknown_revocation_status();
        if !usage.requires_certificate() {
            builder = builder.allow_unauthenticated();
        }

        match builder.build() {
            Ok(verifier) => Ok(Some(verifier)),
            Err(error) => Err(self.crl.as_ref().unwrap_or(ca).error(error.to_string())),
        }
    }

    /// Checks that another node with the same CA file would accept this node's certificate.
    fn check_chain(
        &self,
        verifier: &dyn ClientCertVerifier,
        certified_key: &CertifiedKey,
        now: Timestamp,
    ) -> Result<(), FileError> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().unsigned_abs()));
        let certificate = &certified_key.cert[0];
        let intermediates = &certified_key.cert[1..];
        let Err(error) = verifier.verify_client_cert(certificate, intermediates, now) else {
            return Ok(());
        };

        let reason = match unusable_reason(&error) {
            Some(why) => format!("other nodes would reject this certificate: {why}"),
            None => format!(
                "other nodes would reject this certificate ({error}): check that the CA file \
                 contains its CA, that any intermediate certificates follow it in this file, \
                 and that it is not revoked"
            ),
        };
        Err(self.certificate.error(reason))
    }
}

fn build_server_config(
    usage: &Usage,
    verifier: Option<Verifier>,
    certified_key: Arc<CertifiedKey>,
) -> ServerConfig {
    let versions = match usage {
        Usage::Clients { .. } => ALL_VERSIONS.to_vec(),
        Usage::Peers { .. } => vec![&TLS13],
    };
    let verifier = ReportingVerifier(verifier.unwrap_or_else(|| Arc::new(NoClientAuth)));

    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&versions)
        .expect("the provider supports TLS 1.2 and 1.3")
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key)));
    config.alpn_protocols = match usage {
        Usage::Clients { .. } => vec![HTTP2.to_vec()],
        Usage::Peers { .. } => vec![EXCHANGE.to_vec(), HTTP2.to_vec()],
    };
    config.ignore_client_order = true;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

/// Checks that the whole chain is valid at `now`, and that its first certificate suits the port.
fn check_for_usage(
    chain: &[Certificate],
    certified_key: &CertifiedKey,
    usage: &Usage,
    now: Timestamp,
) -> Result<(), String> {
    for certificate in chain {
        certificate.check_period(now)?;
    }
    match usage {
        Usage::Clients { hosts, .. } => check_for_clients(&chain[0], certified_key, hosts),
        Usage::Peers { node, names } => check_for_peers(&chain[0], *node, names),
    }
}

fn check_for_clients(
    certificate: &Certificate,
    certified_key: &CertifiedKey,
    hosts: &[String],
) -> Result<(), String> {
    if !certificate.is_for_servers {
        return Err("the certificate lacks the usage \"server auth\": use a node's certificate, \
                    from `quipu cert node`"
            .to_owned());
    }

    let parsed =
        ParsedCertificate::try_from(&certified_key.cert[0]).map_err(|error| error.to_string())?;
    for host in hosts {
        let name = server_name(host)?;
        // Clients accept any name on a loopback address, so the certificate need not name a
        // loopback host.
        let is_loopback = host == "localhost"
            || name.to_str().parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        if !is_loopback && verify_server_name(&parsed, &name).is_err() {
            return Err(format!(
                "clients connect to {host}, but the certificate is for {}: issue it again with \
                 --host {host}, or correct the advertised address",
                format_names(&certificate.hosts())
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
