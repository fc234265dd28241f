//! The certificates of a run with TLS. `quipu cert` creates and renews them, as an operator would.
//!
//! `ca-N` holds the run's N-th CA. The files that nodes and users read are in `node-ID` and
//! `user-NAME`, and keep their paths when the CA changes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::Security;
use quipu_tls::{ClientFiles, ClientTls, read_certificates};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::command::{run, text};

/// The user of the faults, the checks and the services. Nodes allow it everything by default.
pub(super) const OPERATOR: &str = "admin";
/// The user of the workload. It has only the rights of its role.
pub(crate) const LOAD_USER: &str = "load";
/// The name of the cluster. It is not the default, so that ignoring the setting would fail.
const CLUSTER: &str = "chaos";
/// Timeout for a probe to connect.
const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// What an HTTP/2 client sends first: the preface and an empty SETTINGS frame.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The directory with the files of one node or user.
#[derive(Clone, Debug)]
pub(super) struct Bundle(PathBuf);

impl Bundle {
    pub(super) fn ca(&self) -> PathBuf {
        self.0.join("ca.crt")
    }

    pub(super) fn certificate(&self) -> PathBuf {
        self.0.join("tls.crt")
    }

    pub(super) fn key(&self) -> PathBuf {
        self.0.join("tls.key")
    }

    pub(super) fn security(&self) -> Security {
        let (certificate, key) = (Some(self.certificate()), Some(self.key()));
        Security { ca: Some(self.ca()), certificate, key, ..Security::default() }
    }

    pub(super) fn files(&self) -> ClientFiles {
        let certificate = Some((self.certificate(), self.key()));
        ClientFiles { ca: Some(self.ca()), trusts_system: false, certificate }
    }
}

/// The CAs of a run, and the files of its nodes and users.
#[derive(Debug)]
pub(crate) struct Certificates {
    dir: PathBuf,
    program: PathBuf,
    /// The addresses in the certificate of each node.
    hosts: BTreeMap<u64, Vec<IpAddr>>,
    /// The number of the newest CA.
    newest: u64,
}

impl Certificates {
    /// Creates a CA, and issues the certificates of all nodes and users.
    pub(super) fn create(dir: &Path, hosts: BTreeMap<u64, Vec<IpAddr>>) -> Result<Self> {
        let (dir, program) = (std::path::absolute(dir)?, quipu_testkit::quipu_binary()?);
        let mut certificates = Self { dir, program, hosts, newest: 0 };
        certificates.create_ca()?;
        certificates.renew_all()?;
        Ok(certificates)
    }

    /// The settings with which a node requires TLS and logins on both ports.
    pub(super) fn settings(&self, node: u64) -> Vec<String> {
        let files = self.node(node);
        vec![
            format!("cluster.name={CLUSTER}"),
            format!("tls.certificate={}", files.certificate().display()),
            format!("tls.key={}", files.key().display()),
            format!("tls.ca={}", files.ca().display()),
            "tls.reload-interval=200ms".to_owned(),
        ]
    }

    pub(super) fn user(&self, name: &str) -> Bundle {
        Bundle(self.dir.join(format!("user-{name}")))
    }

    fn node(&self, node: u64) -> Bundle {
        Bundle(self.dir.join(format!("node-{node}")))
    }

    fn ca(&self, number: u64) -> PathBuf {
        self.dir.join(format!("ca-{number}"))
    }

    /// The CAs that the newest CA passes on with each certificate. It is the first of them.
    fn trusted(&self) -> PathBuf {
        self.ca(self.newest).join("ca.crt")
    }

    fn cert(&self, args: &[&str]) -> Result<()> {
        let ca = self.ca(self.newest);
        run(text(&self.program)?, &[&["cert"], args, &["--dir", text(&ca)?]].concat()).map(drop)
    }

    fn create_ca(&mut self) -> Result<()> {
        self.newest += 1;
        self.cert(&["init", "--name", CLUSTER])?;
        // The certificate for probes. Both ports accept that of a node.
        self.cert(&["node", "1"])
    }

    /// Replaces the certificate and the key of a node.
    pub(crate) fn renew(&self, node: u64) -> Result<()> {
        let hosts = self.hosts.get(&node).context("the node has no certificate")?;
        let hosts: Vec<String> = hosts.iter().map(|host| format!("--host={host}")).collect();
        let (id, Bundle(out)) = (node.to_string(), self.node(node));
        let mut args = vec!["node", &id, "--renew", "--out", text(&out)?];
        args.extend(hosts.iter().map(String::as_str));
        self.cert(&args)
    }

    /// Replaces the certificates and the keys of all nodes and users.
    pub(crate) fn renew_all(&self) -> Result<()> {
        self.hosts.keys().try_for_each(|node| self.renew(*node))?;
        [OPERATOR, LOAD_USER].into_iter().try_for_each(|name| {
            self.cert(&["user", name, "--renew", "--out", text(&self.user(name).0)?])
        })
    }

    /// Creates a CA, and makes all nodes and users trust it in addition to the previous one.
    pub(crate) fn add_ca(&mut self) -> Result<()> {
        let old = std::fs::read_to_string(self.trusted())?;
        self.create_ca()?;
        self.trust(&(std::fs::read_to_string(self.trusted())? + &old))
    }

    /// Makes all nodes and users trust only the newest CA.
    pub(crate) fn drop_old_ca(&self) -> Result<()> {
        self.trust(&std::fs::read_to_string(self.probe(self.newest).ca())?)
    }

    fn trust(&self, cas: &str) -> Result<()> {
        let nodes = self.hosts.keys().map(|node| self.node(*node).ca());
        let users = [OPERATOR, LOAD_USER].map(|name| self.user(name).ca());
        for path in nodes.chain(users).chain([self.trusted()]) {
            let new = path.with_extension("new");
            std::fs::write(&new, cas)?;
            std::fs::rename(new, path)?;
        }
        Ok(())
    }

    /// The files for probes that a CA issued. Their `ca.crt` has only that CA.
    fn probe(&self, ca: u64) -> Bundle {
        Bundle(self.ca(ca).join("node-1"))
    }

    /// Checks that a port of a node presents the certificate in the node's files, and accepts a
    /// certificate of the newest CA.
    pub(crate) async fn check_current(&self, node: u64, port: SocketAddr) -> Result<()> {
        let wanted = read_certificates(&self.node(node).certificate())?.swap_remove(0).serial;
        let (serial, accepted) = self.greet(self.newest, port).await?;
        ensure!(serial == wanted, "{port} still presents an earlier certificate");
        accepted.with_context(|| format!("{port} rejects a certificate of the newest CA"))
    }

    /// Checks that a port rejects a certificate of the previous CA.
    pub(crate) async fn check_old_ca_is_dropped(&self, port: SocketAddr) -> Result<()> {
        let (_, accepted) = self.greet(self.newest - 1, port).await?;
        ensure!(accepted.is_err(), "{port} still accepts a certificate of the previous CA");
        Ok(())
    }

    /// Connects with a certificate of the given CA. Returns the serial number of the port's
    /// certificate, and whether the port responded. In TLS 1.3, a client learns only from its first
    /// read that it was rejected.
    async fn greet(&self, ca: u64, port: SocketAddr) -> Result<(Vec<u8>, std::io::Result<()>)> {
        let files = ClientFiles { ca: Some(self.trusted()), ..self.probe(ca).files() };
        let (tls, host) = (ClientTls::load(files)?, port.ip().to_string());
        let socket = quipu_tls::tcp(&port.to_string(), CONNECT_WAIT).await?;
        let mut stream = Box::pin(tls.connect(socket, &host)).await?;
        let presented = stream.session().and_then(|session| session.certificate.as_ref());
        let serial = presented.context("the port presented no certificate")?.serial.clone();
        let response = async {
            stream.write_all(GREETING).await?;
            stream.flush().await?;
            stream.read_u8().await.map(drop)
        };
        Ok((serial, response.await))
    }
}
