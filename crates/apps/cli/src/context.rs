//! `quipu context`: named clusters, and the one that commands use by default.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use quipu_client::{Bootstrap, Security, TokenSource};
use serde::{Deserialize, Serialize};

use crate::args::{ContextVerb, Credentials, Format, Global};
use crate::connect::Target;
use crate::exit::{Failure, NOT_FOUND};
use crate::output;

/// The address on which `dev` and a standalone `serve` listen.
const DEFAULT_SERVERS: &str = "127.0.0.1:9192";
/// Timeout for checking whether the cluster of a context responds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contexts {
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, Entry>,
}

impl Contexts {
    /// Removes a context. If it was the current one, no context is current afterwards.
    fn remove(&mut self, name: &str) -> Option<Entry> {
        let entry = self.contexts.remove(name)?;
        if self.current.as_deref() == Some(name) {
            self.current = None;
        }
        Some(entry)
    }
}

/// A context. It holds paths and commands, never a key or a token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Entry {
    servers: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<Credentials>,
}

impl Entry {
    /// The context of a cluster on this machine. With credentials, it uses TLS.
    pub fn local(servers: &str, credentials: Option<Credentials>) -> Self {
        let scheme = if credentials.is_some() { "quipus://" } else { "" };
        Self { servers: format!("{scheme}{servers}"), cluster_id: None, credentials }
    }

    /// The cluster, with the saved credentials only.
    pub fn target(self) -> Target {
        let security = security(self.credentials.unwrap_or_default());
        Target { servers: self.servers, security, cluster_id: self.cluster_id }
    }

    /// Whether all these addresses are nodes of this context, and do not rule out TLS.
    fn has_all(&self, wanted: &Bootstrap) -> bool {
        if wanted.uses_tls() == Some(false) {
            return false;
        }
        let Ok(saved) = self.servers.parse::<Bootstrap>() else { return false };
        wanted.addresses().iter().all(|address| saved.addresses().contains(address))
    }
}

fn security(
    Credentials { tls_ca, tls_cert, tls_key, token_file, token_command, insecure }: Credentials,
) -> Security {
    let token =
        token_file.map(TokenSource::File).or_else(|| token_command.map(TokenSource::Command));
    Security {
        ca: tls_ca,
        certificate: tls_cert,
        key: tls_key,
        token,
        is_insecure: insecure,
        ..Security::default()
    }
}

/// A token that was given as `--token-file` must be neither printed nor saved in a context.
fn reject_token_as_path(credentials: &Credentials) -> anyhow::Result<()> {
    let Some(path) = &credentials.token_file else { return Ok(()) };
    // API tokens start with `qt_`, and JWTs with `eyJ`.
    let is_token =
        path.to_str().is_some_and(|text| text.starts_with("qt_") || text.starts_with("eyJ"));
    if is_token && !path.exists() {
        let text = "--token-file needs a path, not the token itself: write the token to a file, \
                    or set QUIPU_TOKEN";
        return Err(Failure::usage(text));
    }
    Ok(())
}

/// The settings of `upper`, completed with those of `lower`. If `upper` has a certificate or a token,
/// `lower` contributes neither, so that a command never runs as another user than intended.
fn overlay(upper: Security, lower: Security) -> Security {
    let ca = upper.ca.clone().or_else(|| lower.ca.clone());
    let is_insecure = upper.is_insecure || lower.is_insecure;
    let has_login = upper.certificate.is_some() || upper.key.is_some() || upper.token.is_some();
    let login = if has_login { upper } else { lower };
    Security { ca, is_insecure, ..login }
}

fn add(global: &Global, name: &str, servers: String) -> anyhow::Result<()> {
    parse_servers(&servers)?;
    reject_token_as_path(&global.credentials)?;

    let mut credentials = global.credentials.clone();
    let Credentials { tls_ca, tls_cert, tls_key, token_file, .. } = &mut credentials;
    for path in [tls_ca, tls_cert, tls_key, token_file].into_iter().flatten() {
        *path = std::path::absolute(&path)?;
    }

    let uses_tls = credentials.tls_ca.is_some() || servers.starts_with("quipus://");
    let credentials = if credentials == Credentials::default() { None } else { Some(credentials) };
    let mut entry = Entry { servers, cluster_id: None, credentials };
    if uses_tls {
        let builder = entry
            .clone()
            .target()
            .builder(crate::connect::SERVICE)
            .connect_timeout(PROBE_TIMEOUT)
            .request_timeout(PROBE_TIMEOUT);
        match crate::connect::block_on(async { Ok(builder.connect().await) })? {
            Ok(client) => entry.cluster_id = client.cluster_id(),
            Err(error @ quipu_client::Error::Invalid(_)) => {
                return Err(Failure::usage(error.to_string()));
            }
            Err(error) => {
                output::note(&format!("saved, but the cluster cannot be used yet: {error}"))
            }
        }
    }

    remember(name, entry)
}

/// Runs the subcommand.
pub fn run(global: &Global, verb: ContextVerb) -> anyhow::Result<()> {
    match verb {
        ContextVerb::Add { name, servers } => add(global, &name, servers),
        ContextVerb::Use { name } => {
            let mut contexts = load()?;
            if !contexts.contexts.contains_key(&name) {
                return Err(unknown_context(&name));
            }
            contexts.current = Some(name);
            save(&contexts)
        }
        ContextVerb::List => list(global),
        ContextVerb::Remove { name } => {
            let mut contexts = load()?;
            contexts.remove(&name).ok_or_else(|| unknown_context(&name))?;
            save(&contexts)
        }
    }
}

/// Saves a cluster as a context and makes it the current one.
pub fn remember(name: &str, entry: Entry) -> anyhow::Result<()> {
    let mut contexts = load()?;
    contexts.contexts.insert(name.to_owned(), entry);
    contexts.current = Some(name.to_owned());
    save(&contexts)
}

/// Saves a cluster as a context, and makes it the current one unless another context is already
/// current. In that case the current context is kept and its name is returned, so that the user's
/// other terminals and jobs do not switch clusters unexpectedly.
pub fn offer(name: &str, entry: Entry) -> anyhow::Result<Option<String>> {
    let mut contexts = load()?;
    contexts.contexts.insert(name.to_owned(), entry);
    let other_current = contexts.current.clone().filter(|current| current != name);
    if other_current.is_none() {
        contexts.current = Some(name.to_owned());
    }
    save(&contexts)?;
    Ok(other_current)
}

/// Whether a context exists and its first address accepts connections.
pub fn is_in_use(name: &str) -> bool {
    first_address(name)
        .is_some_and(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
}

/// `None` if the context cannot be read or resolved, so that no command could use it either.
fn first_address(name: &str) -> Option<SocketAddr> {
    let contexts = load().ok()?;
    let servers: Bootstrap = contexts.contexts.get(name)?.servers.parse().ok()?;
    servers.addresses().first()?.to_socket_addrs().ok()?.next()
}

/// Removes a context, if it exists.
pub fn forget(name: &str) -> anyhow::Result<()> {
    let mut contexts = load()?;
    match contexts.remove(name) {
        Some(_) => save(&contexts),
        None => Ok(()),
    }
}

/// The cluster that commands connect to: from the flag or environment variable, else from the
/// context, else the default address. Credentials come from the flags, else from the environment,
/// else from the context. With `--servers`, those of the current context are used only if all the
/// addresses are its nodes.
pub(crate) fn target(global: &Global) -> anyhow::Result<Target> {
    reject_token_as_path(&global.credentials)?;

    let entry = match &global.servers {
        None => selected_entry(global)?.unwrap_or_else(|| Entry::local(DEFAULT_SERVERS, None)),
        Some(servers) => {
            let bootstrap = parse_servers(servers)?;
            let saved = match selected_entry(global) {
                Ok(Some(entry)) if entry.has_all(&bootstrap) => entry,
                // `--servers` must also work if the contexts cannot be read.
                _ => Entry::default(),
            };
            let needs_scheme = saved.servers.starts_with("quipus://") && !servers.contains("://");
            Entry {
                servers: if needs_scheme { format!("quipus://{servers}") } else { servers.clone() },
                ..saved
            }
        }
    };

    let saved = entry.target();
    let given = overlay(security(global.credentials.clone()), Security::from_env());
    Ok(Target { security: overlay(given, saved.security), ..saved })
}

/// The context of `--context`, or else the current one.
fn selected_entry(global: &Global) -> anyhow::Result<Option<Entry>> {
    let contexts = load()?;
    let Some(name) = global.context.as_ref().or(contexts.current.as_ref()) else { return Ok(None) };
    let entry = contexts.contexts.get(name).ok_or_else(|| unknown_context(name))?;
    Ok(Some(entry.clone()))
}

fn parse_servers(servers: &str) -> anyhow::Result<Bootstrap> {
    servers.parse::<Bootstrap>().map_err(|error| Failure::usage(error.to_string()))
}

fn unknown_context(name: &str) -> anyhow::Error {
    let message = format!("no context {name:?}; `quipu context list` shows the saved contexts");
    Failure::with_code(NOT_FOUND, message)
}

fn list(global: &Global) -> anyhow::Result<()> {
    let contexts = load()?;
    if global.output == Format::Json {
        return output::json(&contexts);
    }
    if global.output == Format::Raw {
        return contexts.contexts.keys().try_for_each(|name| output::line(name));
    }

    let rows = contexts.contexts.iter().map(|(name, entry)| {
        let mark = if contexts.current.as_ref() == Some(name) { "*" } else { "" };
        vec![mark.to_owned(), name.clone(), entry.servers.clone()]
    });
    output::table(&["current", "name", "servers"], rows)
}

/// `None` without a home directory. An empty variable counts as unset, because it would select a
/// file in the working directory, and a context can name a command to run.
fn path() -> Option<PathBuf> {
    let dir = |name: &str| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let base = dir("XDG_CONFIG_HOME").or_else(|| Some(dir("HOME")?.join(".config")))?;
    Some(base.join("quipu/contexts.toml"))
}

fn load() -> anyhow::Result<Contexts> {
    let Some(path) = path() else { return Ok(Contexts::default()) };
    match std::fs::read_to_string(&path) {
        Ok(text) => toml::from_str(&text).with_context(|| format!("read {}", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Contexts::default()),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

fn save(contexts: &Contexts) -> anyhow::Result<()> {
    let path = path().context("neither XDG_CONFIG_HOME nor HOME is set")?;
    let dir = path.parent().context("the contexts file has no parent directory")?;
    std::fs::create_dir_all(dir).with_context(|| {
        format!("create {} (XDG_CONFIG_HOME selects another directory)", dir.display())
    })?;

    let text = toml::to_string(contexts)?;
    quipu_disk::write_atomic(quipu_disk::real().as_ref(), &path, text.as_bytes())
        .with_context(|| format!("write {}", path.display()))
}
