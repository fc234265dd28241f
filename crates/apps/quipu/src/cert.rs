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

const CA_LASTS: Duration = Duration::from_secs(3_650 * 86_400);
/// Long, because an expired certificate is the most common cause of outages with TLS.
const CERTIFICATE_LASTS: Duration = Duration::from_secs(1_825 * 86_400);
const ADMIN: &str = "admin";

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
            let shared = node.map_or_else(
                || format!("\n  peer-names = \"spiffe://{name}/node\""),
                |_| String::new(),
            );
            output::note(&format!(
                "wrote {}. For the Helm chart, create a Secret from this directory. Otherwise, \
                 copy its three files to /etc/quipu/tls on the node, make them readable by the \
                 node's user, and set:\n  [cluster]\n  name = \"{name}\"\n  [tls]\n  \
                 certificate = \"/etc/quipu/tls/tls.crt\"\n  key = \"/etc/quipu/tls/tls.key\"\n  \
                 ca = \"/etc/quipu/tls/ca.crt\"{shared}",
                bundle.0.display()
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
            output::note(&format!("wrote {}", bundle.0.display()));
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
    let lasts = start_point::duration(&args.valid_for).context("--valid-for")?;
    let ca = Ca::open(&args.ca.dir)?;
    let bundle = args.out.clone().map_or_else(|| ca.bundle(subject), Bundle);
    if bundle.certificate().exists() && !args.renew {
        let message =
            format!("{} exists: pass --renew to replace it", bundle.certificate().display());
        return Err(Failure::with_code(CONFLICT, message));
    }

    let subject = match subject {
        Subject::Node(node, hosts) if hosts.is_empty() && bundle.certificate().exists() => {
            &Subject::Node(*node, read_certificates(&bundle.certificate())?[0].hosts())
        }
        Subject::Node(..) | Subject::User(_) => subject,
    };

    ca.issue(subject, lasts, &bundle)?;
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
pub(crate) struct Bundle(PathBuf);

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

        let Issued { certificate, key } = Authority::create(cluster, Timestamp::now(), CA_LASTS)?;
        write(&dir.join("ca.key"), &key, 0o600)?;
        write(&dir.join("ca.crt"), &certificate, 0o644)?;

        let ca = Self::open(dir)?;
        ca.issue(&Subject::User(ADMIN.to_owned()), CERTIFICATE_LASTS, &ca.admin())?;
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
    pub(crate) fn local_node(&self, node: u64) -> anyhow::Result<Vec<String>> {
        let subject = Subject::Node(Some(NodeId::new(node)), Vec::new());
        let bundle = self.bundle(&subject);
        if !bundle.certificate().exists() {
            self.issue(&subject, CERTIFICATE_LASTS, &bundle)?;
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
        Bundle(self.dir.join(match subject {
            Subject::Node(Some(node), _) => format!("node-{node}"),
            Subject::Node(None, _) => "nodes".to_owned(),
            Subject::User(name) => format!("user-{name}"),
        }))
    }

    fn issue(&self, subject: &Subject, lasts: Duration, bundle: &Bundle) -> anyhow::Result<()> {
        let issued = self.authority.issue(subject, Timestamp::now(), lasts);
        let Issued { certificate, key } =
            issued.map_err(|error| Failure::usage(error.to_string()))?;
        write(&bundle.ca(), &self.trusted, 0o644)?;
        write(&bundle.key(), &key, 0o600)?;
        write(&bundle.certificate(), &certificate, 0o644)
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
        let before = path.exists().then(|| read(&path)).transpose()?;
        let revoked = self.authority.revoke(before.as_deref(), certificate, Timestamp::now());
        let revoked = revoked.with_context(|| format!("revoke {}", certificate.subject))?;
        write(&path, &revoked, 0o644)?;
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
        Self(dir.join(format!("user-{ADMIN}")))
    }

    /// The certificate of the CA.
    pub(crate) fn ca(&self) -> PathBuf {
        self.0.join("ca.crt")
    }

    fn certificate(&self) -> PathBuf {
        self.0.join("tls.crt")
    }

    fn key(&self) -> PathBuf {
        self.0.join("tls.key")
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
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
    bytes.filter(|it| (16..=20).contains(&it.len()))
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
struct Shown {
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
    let shown = read_certificates(file)?.into_iter().map(|it| Shown {
        hosts: it.hosts(),
        serial: it.serial_text(),
        usages: [(it.is_for_servers, "server"), (it.is_for_clients, "client")]
            .into_iter()
            .filter_map(|(has, usage)| has.then_some(usage))
            .collect(),
        not_before: it.not_before.to_string(),
        not_after: it.not_after.to_string(),
        subject: it.subject,
        uris: it.uris,
        issuer: it.issuer,
    });

    let header =
        ["subject", "uris", "hosts", "usages", "valid from", "valid until", "issuer", "serial"];
    output::list(global, &shown.collect::<Vec<_>>(), &header, |it| {
        let lists = [it.uris.join(" "), it.hosts.join(" "), it.usages.join(" ")];
        [&it.subject]
            .into_iter()
            .chain(&lists)
            .chain([&it.not_before, &it.not_after, &it.issuer, &it.serial])
            .cloned()
            .collect()
    })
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

        if let Some(ca) = port.first_ca_to_expire().filter(|ca| ca.not_after < end) {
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
