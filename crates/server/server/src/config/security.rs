//! The settings `tls.*`, `auth.*` and `audit.*`. Parsing reads no file; `crate::security` does that.

use std::path::PathBuf;
use std::time::Duration;

use quipu_access::{CertificateNames, Principal};
use quipu_broker::{AuditConfig, AuthConfig, WhenFull};
use quipu_tls::{Files, PeerNames};
use quipu_types::{Enforcement, Secret};

use super::layers::ConfigError;
use super::reader::Reader;

/// Minimum length of `auth.admin-token`, in bytes. A shorter token could be guessed.
const ADMIN_TOKEN_BYTES_MIN: usize = 32;

/// TLS and authentication.
#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// TLS on the client port, unless it is off.
    pub client: Option<PortConfig>,
    /// TLS between nodes, unless it is off.
    pub peer: Option<PortConfig>,
    /// Whether the handshake rejects a client that has no certificate.
    pub requires_certificate: bool,
    /// Interval between checks of the files for changes.
    pub reload_interval: Duration,
    /// Authentication, without the hash of the admin token.
    pub auth: AuthConfig,
    /// Where the admin token is, if there is one.
    pub admin_token: Option<SecretSource>,
    /// The audit log, unless it is off.
    pub audit: Option<AuditConfig>,
}

/// TLS on one port.
#[derive(Clone, Debug)]
pub struct PortConfig {
    /// Whether plain text is rejected.
    pub is_required: bool,
    pub files: Files,
}

/// The place from which a secret is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// `file:PATH`
    File(PathBuf),
    /// `env:NAME`
    Variable(String),
}

impl SecretSource {
    /// Reads the secret, without surrounding white space. Blocks.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn read(&self) -> anyhow::Result<Secret> {
        let result = match self {
            Self::File(path) => std::fs::read_to_string(path).map_err(|error| error.to_string()),
            // Discard the error, because for invalid Unicode it would contain the secret.
            Self::Variable(name) => std::env::var(name).map_err(|_| "not set".to_owned()),
        };
        // The untrimmed text is a `Secret` too, so that its memory is zeroed.
        let untrimmed =
            Secret::new(result.map_err(|why| anyhow::anyhow!("{}: {why}", self.location()))?);
        Ok(Secret::new(untrimmed.expose().trim()))
    }

    /// As [`Self::read`], but rejects a token that could be guessed.
    pub(crate) fn read_admin_token(&self) -> anyhow::Result<Secret> {
        let secret = self.read().map_err(|why| anyhow::anyhow!("auth.admin-token: {why}"))?;
        let token = secret.expose();
        let location = self.location();
        anyhow::ensure!(
            token.len() >= ADMIN_TOKEN_BYTES_MIN
                && token.bytes().all(|byte| byte.is_ascii_graphic()),
            "auth.admin-token: {location} must hold at least {ADMIN_TOKEN_BYTES_MIN} printable \
             ASCII characters: create it with `openssl rand -hex 32`"
        );
        Ok(secret)
    }

    fn location(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Variable(name) => format!("${name}"),
        }
    }
}

pub(super) fn contradiction<T>(reason: &str) -> Result<T, ConfigError> {
    Err(ConfigError::Contradiction { reason: reason.to_owned() })
}

impl SecurityConfig {
    pub(super) fn parse(reader: &Reader<'_>) -> Result<Self, ConfigError> {
        let files = reader.files("tls.certificate", "tls.key", reader.path("tls.ca")?)?;
        let peer_ca = reader.path("tls.peer-ca")?.or(reader.path("tls.ca")?);
        let peer_files = reader.files("tls.peer-certificate", "tls.peer-key", peer_ca.clone())?;

        let client_auto = if files.is_some() { Enforcement::Require } else { Enforcement::Off };
        let client = reader.enforcement("tls.client", client_auto)?;
        let has_only_peer_files = peer_files.is_some() && files.is_none();
        let peer_auto = if has_only_peer_files { Enforcement::Require } else { client };
        let peer = reader.enforcement("tls.peer", peer_auto)?;
        let logins = reader.enforcement("auth.client", client)?;

        // Without its own certificate, the peer port uses the certificate of the client port.
        let peer_files = match peer_files {
            Some(peer_files) => Some(peer_files),
            None => files.clone().map(|files| Files { ca: peer_ca, ..files }),
        };

        let config = Self {
            client: port_config("tls.client", client, files)?,
            peer: port_config("tls.peer", peer, peer_files)?,
            requires_certificate: reader.one_of("auth.client-certificate")? == "required",
            reload_interval: reader.duration("tls.reload-interval")?,
            auth: parse_auth(reader, logins)?,
            audit: parse_audit(reader, logins)?,
            admin_token: reader.secret("auth.admin-token")?,
        };
        config.check()?;
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let has_client_ca = self.client.as_ref().is_some_and(|port| port.files.ca.is_some());
        if self.peer.as_ref().is_some_and(|port| port.files.ca.is_none()) {
            return contradiction(
                "TLS between nodes needs the CA of their certificates: set tls.ca or tls.peer-ca",
            );
        }
        if self.requires_certificate && !(has_client_ca && self.requires_tls()) {
            return contradiction(
                "auth.client-certificate = required needs tls.ca, and tls.client = require",
            );
        }
        if self.requires_login() && !has_client_ca && self.admin_token.is_none() {
            return contradiction(
                "auth.client is require, but no administrator could log in: set tls.certificate, \
                 tls.key and tls.ca for client certificates, or set auth.admin-token",
            );
        }
        Ok(())
    }

    /// Whether the client port rejects plain text.
    #[must_use]
    pub fn requires_tls(&self) -> bool {
        self.client.as_ref().is_some_and(|port| port.is_required)
    }

    /// Whether clients must log in.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.auth.enforcement == Enforcement::Require
    }
}

fn parse_audit(
    reader: &Reader<'_>,
    logins: Enforcement,
) -> Result<Option<AuditConfig>, ConfigError> {
    let is_enabled = match reader.one_of("audit.enabled")? {
        "auto" => logins != Enforcement::Off,
        word => word == "true",
    };

    // The other settings are validated even if the audit log is off.
    let refuses = reader.one_of("audit.when-full")? == "refuse";
    let config = AuditConfig {
        dir: PathBuf::from(reader.text("node.data-dir")?).join("audit"),
        file_bytes: usize::try_from(reader.bytes("audit.file-bytes")?)
            .expect("the setting's bounds were checked"),
        when_full: if refuses { WhenFull::Refuse } else { WhenFull::Continue },
        interval: reader.duration("audit.interval")?,
        retention_ms: u64::try_from(reader.duration("audit.retention")?.as_millis())
            .expect("the setting's bounds were checked"),
        is_archived: reader.boolean("audit.archive")?,
    };
    Ok(if is_enabled { Some(config) } else { None })
}

fn port_config(
    key: &str,
    enforcement: Enforcement,
    files: Option<Files>,
) -> Result<Option<PortConfig>, ConfigError> {
    match (enforcement, files) {
        (Enforcement::Off, _) => Ok(None),
        (_, Some(files)) => {
            Ok(Some(PortConfig { is_required: enforcement == Enforcement::Require, files }))
        }
        (_, None) => contradiction(&format!(
            "{key} is {enforcement}, but the node has no certificate: set tls.certificate, tls.key \
             and tls.ca to the files from `quipu cert node`"
        )),
    }
}

fn parse_auth(reader: &Reader<'_>, enforcement: Enforcement) -> Result<AuthConfig, ConfigError> {
    let cluster = reader.parse("cluster.name", |name| {
        check_cluster_name(name)?;
        Ok(name.to_owned())
    })?;
    let admins = reader.parse("auth.admins", |list| {
        let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.map(|name| Principal::user(name).map_err(|error| error.to_string())).collect()
    })?;

    Ok(AuthConfig {
        enforcement,
        admins,
        admin_token: None,
        user_names: reader
            .parse("auth.certificate-names", |list| CertificateNames::new(&cluster, list))?,
        node_names: match reader.text("tls.peer-names")?.as_str() {
            "" => PeerNames::of_cluster(&cluster),
            form => PeerNames::new(form),
        },
        is_insecure: reader.boolean("listeners.insecure")?,
    })
}

/// Checks that a name can be the trust domain of a SPIFFE ID.
///
/// # Errors
/// The rule that it violates.
pub fn check_cluster_name(name: &str) -> Result<(), String> {
    let is_allowed =
        |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || b"._-".contains(&it);
    let is_valid = (1..=255).contains(&name.len()) && name.bytes().all(is_allowed);
    if is_valid { Ok(()) } else { Err("use 1 to 255 of a-z 0-9 . _ -".to_owned()) }
}

impl Reader<'_> {
    fn enforcement(
        &self,
        key: &'static str,
        auto: Enforcement,
    ) -> Result<Enforcement, ConfigError> {
        Ok(match self.one_of(key)? {
            "off" => Enforcement::Off,
            "accept" => Enforcement::Accept,
            "require" => Enforcement::Require,
            _ => auto,
        })
    }

    pub(super) fn secret(&self, key: &'static str) -> Result<Option<SecretSource>, ConfigError> {
        // `Layers` has checked that the text is empty or begins with `file:` or `env:`.
        let text = self.text(key)?;
        if let Some(path) = text.strip_prefix("file:") {
            return Ok(Some(SecretSource::File(path.into())));
        }
        Ok(text.strip_prefix("env:").map(|name| SecretSource::Variable(name.to_owned())))
    }

    pub(super) fn path(&self, key: &'static str) -> Result<Option<PathBuf>, ConfigError> {
        let path = self.text(key)?;
        Ok(if path.is_empty() { None } else { Some(path.into()) })
    }

    fn files(
        &self,
        certificate: &'static str,
        key: &'static str,
        ca: Option<PathBuf>,
    ) -> Result<Option<Files>, ConfigError> {
        match (self.path(certificate)?, self.path(key)?) {
            (Some(certificate), Some(key)) => {
                Ok(Some(Files { certificate, key, ca, crl: self.path("tls.crl")? }))
            }
            (None, None) => Ok(None),
            _ => contradiction(&format!("{certificate} and {key} belong together: set both")),
        }
    }
}
