//! The OpenSSL command line as a foreign client and server, and as the issuer of certificates that
//! `quipu cert` does not issue.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use quipu_testkit::until;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use super::mentions;
use crate::security::secured::{Secured, WAIT};

const CA_CONFIG: &str = "[ca]\ndefault_ca = own\n[own]\ncertificate = ca.crt\n\
    private_key = ca.key\ndatabase = index.txt\nnew_certs_dir = .\nrand_serial = yes\n\
    unique_subject = no\ncrlnumber = crlnumber\ndefault_md = sha256\ncopy_extensions = copy\n\
    policy = names\n[names]\ncommonName = supplied\n";

/// Validity periods, as arguments of `openssl ca`.
pub(super) const VALID: &str = "-startdate 20200101000000Z -enddate 20990101000000Z";
pub(super) const EXPIRED: &str = "-startdate 20200101000000Z -enddate 20210101000000Z";
pub(super) const NOT_YET_VALID: &str = "-startdate 20980101000000Z -enddate 20990101000000Z";
/// The extended key usages of a node's certificate.
pub(super) const BOTH: &str = "serverAuth,clientAuth";

/// TLS alerts (RFC 8446 §6).
#[derive(Clone, Copy, Debug)]
pub(super) enum Alert {
    HandshakeFailure = 40,
    UnsupportedCertificate = 43,
    CertificateRevoked = 44,
    CertificateExpired = 45,
    UnknownCa = 48,
    ProtocolVersion = 70,
    CertificateRequired = 116,
    NoApplicationProtocol = 120,
}

/// Runs `openssl` in the CA's directory. Arguments are separated by spaces.
pub(super) struct OpenSsl(PathBuf);

/// The arguments that select the certificate in a directory of the CA.
pub(super) fn using(bundle: &str) -> String {
    format!("-cert {bundle}/tls.crt -key {bundle}/tls.key")
}

impl OpenSsl {
    pub(super) fn of(secured: &Secured) -> Result<Self> {
        for (file, text) in [("ca.cnf", CA_CONFIG), ("index.txt", ""), ("crlnumber", "01\n")] {
            std::fs::write(secured.path(file), text)?;
        }
        Ok(Self(secured.path("")))
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(&self.0).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command that must succeed.
    pub(super) async fn run(&self, arguments: &str) -> Result<()> {
        let output = self.command(arguments).output().await.context("run openssl")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "openssl {arguments}: {errors}");
        Ok(())
    }

    /// Issues a certificate from the cluster's CA into the directory `bundle`, which is also its
    /// common name. `names` are its subject alternative names, and may be empty.
    pub(super) async fn issue(
        &self,
        bundle: &str,
        names: &str,
        usages: &str,
        period: &str,
    ) -> Result<()> {
        std::fs::create_dir(self.0.join(bundle))?;
        let names = if names.is_empty() { "" } else { &format!("-addext subjectAltName={names}") };
        self.run(&format!(
            "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={bundle} \
             -keyout {bundle}/tls.key -out {bundle}/csr {names} -addext extendedKeyUsage={usages}"
        ))
        .await?;
        let files = format!("-in {bundle}/csr -out {bundle}/tls.crt");
        self.run(&format!("ca -config ca.cnf -batch -notext {period} {files}")).await
    }

    /// Connects with `s_client`, and returns its output. After the handshake it sends a request
    /// that is not HTTP/2, so that the node closes the connection.
    pub(super) async fn connect(&self, address: SocketAddr, arguments: &str) -> Result<String> {
        let arguments = format!("s_client -connect {address} -CAfile ca.crt -ign_eof {arguments}");
        let mut child = self.command(&arguments).spawn().context("run openssl")?;
        let mut input = child.stdin.take().context("a pipe")?;
        // The write fails if the handshake has already failed.
        let _ = input.write_all(b"this is not the preface of HTTP/2\n").await;
        drop(input);
        let output = tokio::time::timeout(WAIT, child.wait_with_output()).await??;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// Checks that the handshake succeeds and that OpenSSL verifies the node's certificate.
    pub(super) async fn is_accepted(&self, address: SocketAddr, arguments: &str) -> Result<String> {
        let output = self.connect(address, &format!("-verify_ip 127.0.0.1 {arguments}")).await?;
        mentions(&output, &["New, TLSv1.", "Verification: OK"])?;
        ensure!(!output.contains("SSL alert number"), "{arguments}: {output}");
        Ok(output)
    }

    /// Checks that the node ends the handshake with an alert.
    pub(super) async fn is_rejected(
        &self,
        address: SocketAddr,
        arguments: &str,
        alert: Alert,
    ) -> Result<()> {
        let output = self.connect(address, arguments).await?;
        mentions(&output, &[&format!("SSL alert number {}\n", alert as u8)])
            .with_context(|| format!("{arguments} must get {alert:?}"))
    }

    /// Starts `s_server` on a free port. Dropping the child stops it.
    pub(super) async fn serve(&self, host: IpAddr, arguments: &str) -> Result<(Child, SocketAddr)> {
        let log = tempfile::NamedTempFile::new_in(&self.0)?;
        let mut command = self.command(&format!("s_server -accept {host}:0 {arguments}"));
        let child = command.stdout(log.reopen()?).stderr(Stdio::null()).spawn()?;
        let address = until("s_server to listen", WAIT, async || {
            let output = std::fs::read_to_string(&log)?;
            let line = output.split_once("ACCEPT ").and_then(|(_, rest)| rest.split_once('\n'));
            Ok(line.with_context(|| output.clone())?.0.parse()?)
        });
        Ok((child, address.await?))
    }

    /// Writes a session that allows early data to a file. The ticket is from an `s_server` that has
    /// the certificate of node 1.
    pub(super) async fn get_ticket(&self, file: &str) -> Result<()> {
        let arguments = format!("{} -early_data", using("node-1"));
        let (_server, address) = self.serve([127, 0, 0, 1].into(), &arguments).await?;
        let arguments = format!("s_client -connect {address} -CAfile ca.crt -sess_out {file}.new");
        let _client = self.command(&arguments).spawn()?;
        // `s_client` writes the file again for each ticket, so keep a complete copy.
        let session = until("a ticket", WAIT, async || {
            let session = std::fs::read_to_string(self.0.join(format!("{file}.new")))?;
            mentions(&session, &["-----END SSL SESSION PARAMETERS-----"]).map(|()| session)
        });
        Ok(std::fs::write(self.0.join(file), session.await?)?)
    }
}
