//! `quipu cert`: a CA in a directory.
//!
//! The directory has `ca.crt` and `ca.key`. Each node and user gets a subdirectory with `ca.crt`,
//! `tls.crt` and `tls.key`, which are the names in a Kubernetes TLS secret.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use jiff::Timestamp;
use quipu_access::Principal;
use quipu_cli::args::{CaDir, CertVerb, Credentials, Global, IssueArgs, quoted};
use quipu_cli::exit::{CONFLICT, Failure, NOT_FOUND};
use quipu_cli::{output, start_point};
use quipu_runtime::Clock;
use quipu_server::config::check_cluster_name;
use quipu_server::security::Security;
use quipu_tls::issue::{Authority, Issued, Subject};
use quipu_tls::{Certificate, read_certificates};
use quipu_types::NodeId;
use serde::Serialize;

use crate::config;

const CA_VALIDITY: Duration = Duration::from_secs(3_650 * 86_400);
/// How long an issued certificate is valid. The period is long, because an expired certificate is
/// the most common cause of outages with TLS.
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(1_825 * 86_400);
const ADMIN: &str = "admin";
/// The mode of a file with a private key.
const SECRET_MODE: u32 = 0o600;
const PUBLIC_MODE: u32 = 0o644;

/// Runs the subcommand.
pub(crate) fn run(global: &Global, verb: CertVerb) -> anyhow::Result<()> {
    match verb {
        CertVerb::Init { ca: CaDir { dir }, name, if_not_exists } => {
            if if_not_exists && Ca::open(&dir).is_ok_and(|ca| ca.authority.cluster() == name) {
                output::note(&format!("kept the CA in {}", dir.display()));
                return Ok(());
            }

            let admin = Ca::create(&dir, &name)?.admin().flags();
            output::note(&format!(
                "created the CA of cluster {name} in {0}. Keep {0}/ca.key secret, and do not copy it \
                 to the nodes.\nnext:  quipu cert node 1 --host HOST --dir {1}\n       \
                 quipu context add {name} quipus://HOST {admin}",
                dir.display(),
                quoted(&dir.to_string_lossy()),
            ));
            Ok(())
        }
        CertVerb::Node { node, host, issue, .. } => {
            let (ca, bundle) = issue_into(&issue, &Subject::Node(node.map(NodeId::new), host))?;
            let name = ca.authority.cluster();
            // A certificate without a node id is shared by all nodes.
            let peer_names = match node {
                Some(_) => String::new(),
                None => format!("\n  peer-names = \"spiffe://{name}/node\""),
            };
            output::note(&format!(
                "wrote {}. For the Helm chart, create a Secret from this directory. Otherwise, \
                 copy its three files to /etc/quipu/tls on the node, make them readable by the \
                 node's user, and set:\n  [cluster]\n  name = \"{name}\"\n  [tls]\n  \
                 certificate = \"/etc/quipu/tls/tls.crt\"\n  key = \"/etc/quipu/tls/tls.key\"\n  \
                 ca = \"/etc/quipu/tls/ca.crt\"{peer_names}",
                bundle.dir.display()
            ));
            Ok(())
        }
        CertVerb::User { name, issue } => {
            Principal::user(&name).map_err(|error| Failure::usage(error.to_string()))?;
            if name.contains('/') {
                return Err(Failure::usage(
                    "a name with a prefix belongs to an external CA: omit the prefix",
                ));
            }

            let (_, bundle) = issue_into(&issue, &Subject::User(name.clone()))?;
            output::note(&format!("wrote {}", bundle.dir.display()));
            if name != ADMIN && !issue.renew {
                output::note(&format!(
                    "give it rights:  quipu user set {} --role ROLE",
                    quoted(&name)
                ));
            }
            output::note(&format!("use it:          quipu access whoami {}", bundle.flags()));
            Ok(())
        }
        CertVerb::Revoke { file, serial, ca: CaDir { dir } } => {
            let ca = Ca::open(&dir)?;
            let certificate = match file {
                Some(file) => read_certificates(&file)?.swap_remove(0),
                None => ca.with_serial(&serial.unwrap_or_default())?,
            };
            ca.revoke(&certificate)
        }
        CertVerb::Show { file } => show(global, &file),
        CertVerb::Check(settings) => check(&config::parse(&settings)?),
    }
}

fn issue_into(args: &IssueArgs, subject: &Subject) -> anyhow::Result<(Ca, Bundle)> {
    let validity = start_point::duration(&args.valid_for).context("--valid-for")?;
    let ca = Ca::open(&args.ca.dir)?;
    let bundle = match &args.out {
        Some(dir) => Bundle { dir: dir.clone() },
        None => ca.bundle(subject),
    };
    if bundle.certificate().exists() && !args.renew {
        let message =
            format!("{} exists: pass --renew to replace it", bundle.certificate().display());
        return Err(Failure::with_code(CONFLICT, message));
    }

    // A renewal without `--host` keeps the hosts of the old certificate.
    let subject = match subject {
        Subject::Node(node, hosts) if hosts.is_empty() && bundle.certificate().exists() => {
            &Subject::Node(*node, read_certificates(&bundle.certificate())?[0].hosts())
        }
        Subject::Node(..) | Subject::User(_) => subject,
    };

    ca.issue(subject, validity, &bundle)?;
    Ok((ca, bundle))
}

/// A CA and its directory.
pub(crate) struct Ca {
    dir: PathBuf,
    /// The contents of `ca.crt`: this CA, followed by any others that the operator has added.
    trusted: String,
    authority: Authority,
}

/// The directory with the files of one node or user.
pub(crate) struct Bundle {
    dir: PathBuf,
}

impl Ca {
    /// Creates a CA and the certificate of the user `admin`. It never replaces a CA.
    fn create(dir: &Path, cluster: &str) -> anyhow::Result<Self> {
        check_cluster_name(cluster)
            .map_err(|rule| Failure::usage(format!("--name {cluster:?}: {rule}")))?;
        if dir.join("ca.crt").exists() || dir.join("ca.key").exists() {
            let message =
                format!("{} already has a CA: use it, or pass another --dir", dir.display());
            return Err(Failure::with_code(CONFLICT, message));
        }

        let Issued { certificate, key } =
            Authority::create(cluster, Timestamp::now(), CA_VALIDITY)?;
        write(&dir.join("ca.key"), &key, SECRET_MODE)?;
        write(&dir.join("ca.crt"), &certificate, PUBLIC_MODE)?;

        let ca = Self::open(dir)?;
        ca.issue(&Subject::User(ADMIN.to_owned()), CERTIFICATE_VALIDITY, &ca.admin())?;
        Ok(ca)
    }

    fn open(dir: &Path) -> anyhow::Result<Self> {
        if !dir.join("ca.crt").exists() {
            let message = format!(
                "no CA in {}: pass --dir, or for a new cluster create one with `quipu cert init`",
                dir.display()
            );
            return Err(Failure::with_code(NOT_FOUND, message));
        }

        let ca =
            Issued { certificate: read(&dir.join("ca.crt"))?, key: read(&dir.join("ca.key"))? };
        let authority =
            Authority::open(&ca).with_context(|| format!("the CA in {}", dir.display()))?;
        Ok(Self { dir: dir.to_owned(), trusted: ca.certificate, authority })
    }

    /// The CA of a cluster on this machine, which is created if it does not exist.
    pub(crate) fn local(dir: &Path) -> anyhow::Result<Self> {
        if dir.join("ca.crt").exists() { Self::open(dir) } else { Self::create(dir, "quipu") }
    }

    /// Issues the certificate of a node on this machine, and returns the settings that use it.
    pub(crate) fn issue_for_local_node(&self, node: u64) -> anyhow::Result<Vec<String>> {
        let subject = Subject::Node(Some(NodeId::new(node)), Vec::new());
        let bundle = self.bundle(&subject);
        if !bundle.certificate().exists() {
            self.issue(&subject, CERTIFICATE_VALIDITY, &bundle)?;
        }
        let files =
            [("certificate", bundle.certificate()), ("key", bundle.key()), ("ca", bundle.ca())];
        Ok(files.iter().map(|(key, path)| format!("tls.{key}={}", path.display())).collect())
    }

    /// The files of the user `admin`.
    pub(crate) fn admin(&self) -> Bundle {
        Bundle::of_admin(&self.dir)
    }

    fn bundle(&self, subject: &Subject) -> Bundle {
        let name = match subject {
            Subject::Node(Some(node), _) => format!("node-{node}"),
            Subject::Node(None, _) => "nodes".to_owned(),
            Subject::User(name) => format!("user-{name}"),
        };
        Bundle { dir: self.dir.join(name) }
    }

    fn issue(&self, subject: &Subject, validity: Duration, bundle: &Bundle) -> anyhow::Result<()> {
        let Issued { certificate, key } = self
            .authority
            .issue(subject, Timestamp::now(), validity)
            .map_err(|error| Failure::usage(error.to_string()))?;
        write(&bundle.ca(), &self.trusted, PUBLIC_MODE)?;
        write(&bundle.key(), &key, SECRET_MODE)?;
        write(&bundle.certificate(), &certificate, PUBLIC_MODE)
    }

    /// The fields that a revocation needs, for a certificate of this CA whose file is lost.
    fn with_serial(&self, text: &str) -> anyhow::Result<Certificate> {
        let serial = parse_serial(text).ok_or_else(|| {
            Failure::usage(format!(
                "--serial {text:?}: give the whole number, 16 to 20 pairs of hexadecimal digits"
            ))
        })?;
        let issuer = read_certificates(&self.dir.join("ca.crt"))?.swap_remove(0).subject;
        let subject = format!("the serial number {text}");
        Ok(Certificate { subject, issuer, serial, ..Certificate::default() })
    }

    fn revoke(&self, certificate: &Certificate) -> anyhow::Result<()> {
        let path = self.dir.join("crl.pem");
        let exists = path.try_exists().with_context(|| format!("look up {}", path.display()))?;
        let old_list = if exists { Some(read(&path)?) } else { None };
        let new_list = self
            .authority
            .revoke(old_list.as_deref(), certificate, Timestamp::now())
            .with_context(|| format!("revoke {}", certificate.subject))?;
        write(&path, &new_list, PUBLIC_MODE)?;
        output::note(&format!(
            "added {} to {}. The certificate works until you copy that list to every node, to the \
             path in tls.crl. Tokens that were created with it stay valid: see `quipu token list`",
            certificate.subject,
            path.display()
        ));
        Ok(())
    }
}

impl Bundle {
    /// The files of the user `admin` of the CA in a directory.
    pub(crate) fn of_admin(dir: &Path) -> Self {
        Self { dir: dir.join(format!("user-{ADMIN}")) }
    }

    /// The certificate of the CA.
    pub(crate) fn ca(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    fn certificate(&self) -> PathBuf {
        self.dir.join("tls.crt")
    }

    fn key(&self) -> PathBuf {
        self.dir.join("tls.key")
    }

    /// The credentials of a client that uses these files.
    pub(crate) fn credentials(&self) -> Credentials {
        let tls_ca = Some(self.ca());
        let tls_cert = Some(self.certificate());
        let tls_key = Some(self.key());
        Credentials { tls_ca, tls_cert, tls_key, ..Credentials::default() }
    }

    fn flags(&self) -> String {
        let [ca, certificate, key] =
            [self.ca(), self.certificate(), self.key()].map(|it| quoted(&it.to_string_lossy()));
        format!("--tls-ca {ca} --tls-cert {certificate} --tls-key {key}")
    }
}

/// The CA's serial numbers have 20 bytes, less any leading zeros. OpenSSL may print colons.
fn parse_serial(text: &str) -> Option<Vec<u8>> {
    let digits = text.replace(':', "");
    let mut bytes = Vec::new();
    for index in (0..digits.len()).step_by(2) {
        let pair = digits.get(index..index + 2)?;
        bytes.push(u8::from_str_radix(pair, 16).ok()?);
    }
    if (16..=20).contains(&bytes.len()) { Some(bytes) } else { None }
}

fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Replaces a file atomically. It has its mode from the start, so a key is never readable by others.
fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let writing = || {
        DirBuilder::new().recursive(true).mode(0o755).create(path.parent().unwrap_or(path))?;
        let new = path.with_added_extension(format!("{}.new", std::process::id()));
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(new, path)
    };
    writing().with_context(|| format!("write {}", path.display()))
}

#[derive(Serialize)]
struct CertificateSummary {
    subject: String,
    uris: Vec<String>,
    hosts: Vec<String>,
    usages: Vec<&'static str>,
    not_before: String,
    not_after: String,
    issuer: String,
    serial: String,
}

fn show(global: &Global, file: &Path) -> anyhow::Result<()> {
    let summaries = read_certificates(file)?.into_iter().map(|certificate| CertificateSummary {
        hosts: certificate.hosts(),
        serial: certificate.serial_text(),
        usages: usages(&certificate),
        not_before: certificate.not_before.to_string(),
        not_after: certificate.not_after.to_string(),
        subject: certificate.subject,
        uris: certificate.uris,
        issuer: certificate.issuer,
    });

    let header =
        ["subject", "uris", "hosts", "usages", "valid from", "valid until", "issuer", "serial"];
    output::list(global, &summaries.collect::<Vec<_>>(), &header, |summary| {
        vec![
            summary.subject.clone(),
            summary.uris.join(" "),
            summary.hosts.join(" "),
            summary.usages.join(" "),
            summary.not_before.clone(),
            summary.not_after.clone(),
            summary.issuer.clone(),
            summary.serial.clone(),
        ]
    })
}

fn usages(certificate: &Certificate) -> Vec<&'static str> {
    let mut usages = Vec::new();
    if certificate.is_for_servers {
        usages.push("server");
    }
    if certificate.is_for_clients {
        usages.push("client");
    }
    usages
}

fn check(config: &quipu_server::config::Config) -> anyhow::Result<()> {
    let Security { client, peer, .. } = Security::load(config, &Clock::system())?;
    for (name, encryption) in [("client", client), ("peer", peer)] {
        let Some(port) = encryption.port() else {
            output::line(&format!("{name} port: TLS is off"))?;
            continue;
        };

        let subject = port.certificate().subject;
        let end = port.not_after();
        let signer = port.intermediates().into_iter().find(|it| it.not_after == end);
        let cause = signer.map(|it| format!(", when {} expires", it.subject)).unwrap_or_default();
        output::line(&format!("{name} port: {subject} is valid until {end}{cause}"))?;

        if let Some(ca) = port.first_ca_to_expire()
            && ca.not_after < end
        {
            let subject = ca.subject;
            let end = ca.not_after;
            output::line(&format!(
                "{name} port: the trusted CA {subject} expires earlier, at {end}"
            ))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_is_complete_and_hexadecimal() {
        assert_eq!(parse_serial(&["7a"; 20].join(":")), Some(vec![0x7a; 20]));
        for text in ["7A".repeat(4), "7".repeat(39), "7G".repeat(20), "7A".repeat(21)] {
            assert_eq!(parse_serial(&text), None, "{text}");
        }
    }
}
