//! A node's security at run time: loads and reloads the TLS files, refuses to start an unprotected
//! node by accident, and reports weaknesses to `quipu doctor`.

use std::sync::{Arc, Weak};

use anyhow::{Context, bail};
use jiff::{SignedDuration, Timestamp};
use metrics::{counter, gauge};
use parking_lot::Mutex;
use quipu_access::Digest;
use quipu_broker::{AuthConfig, Broker, Gate, NodeWarning};
use quipu_connections::PortState;
use quipu_journal::Journal;
use quipu_metadata::KafkaAddresses;
use quipu_runtime::{Clock, OnExit, TaskGroup, run_blocking};
use quipu_tls::{Certificate, Encryption, FileError, PortTls, ReloadOutcome, Usage};
use quipu_types::health::WarningKind;
use quipu_types::{Enforcement, NodeId};

use crate::config::{Config, OidcConfig, PortConfig};
use crate::slow_disk;

const NOT_AFTER: &str = "quipu_tls_cert_not_after_seconds";
const CRL_NEXT_UPDATE: &str = "quipu_tls_crl_next_update_seconds";
const RELOADS: &str = "quipu_tls_reloads_total";
/// `quipu doctor` reports a certificate this long before it expires.
const EXPIRY_WARNING: SignedDuration = SignedDuration::from_hours(30 * 24);
const RENEW: &str =
    "issue a new one and replace the files; the node reloads them without a restart";
const RENEW_INTERMEDIATE: &str =
    "replace it in the certificate's file; the node reloads it without a restart";
const CHANGE_CA: &str = "change the CA, or remove it from the CA file if no certificate depends on \
                         it: docs/how-to/certificates.md";
const GUIDE: &str = "docs/how-to/secure.md";

pub(crate) fn describe() {
    use metrics::{Unit, describe_counter, describe_gauge};
    describe_gauge!(
        NOT_AFTER,
        Unit::Seconds,
        "When a certificate expires, since 1970, by listener: client and peer for the first to \
         expire of the node's chain, client-ca and peer-ca for the first of the trusted CAs. \
         Present only with TLS."
    );
    describe_gauge!(
        CRL_NEXT_UPDATE,
        Unit::Seconds,
        "When tls.crl is due for renewal, since 1970, by listener. An overdue list is still applied."
    );
    describe_counter!(
        RELOADS,
        Unit::Count,
        "Checks that found changed TLS files, by listener and result: ok, failed (the previous \
         files stay in use)."
    );
}

/// The loaded security settings of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Security {
    /// TLS on the client port, the Kafka ports and the gateway's ports.
    pub client: Encryption,
    /// TLS between nodes.
    pub peer: Encryption,
    auth: AuthConfig,
    ports: Vec<Arc<WatchedPort>>,
}

/// A port whose files are checked for changes.
#[derive(Debug)]
struct WatchedPort {
    name: &'static str,
    tls: Arc<PortTls>,
    /// Why the files on disk are not in use.
    reload_error: Mutex<Option<FileError>>,
}

fn now(clock: &Clock) -> Timestamp {
    Timestamp::from_millisecond(clock.wall_ms()).unwrap_or(Timestamp::MAX)
}

impl Security {
    /// Reads and checks the node's certificates and its admin token. Blocks.
    ///
    /// # Errors
    /// Names the file, what is wrong with it, and the remedy.
    pub fn load(config: &Config, clock: &Clock) -> anyhow::Result<Self> {
        let settings = &config.security;
        let hosts = advertised_hosts(config);
        let usage = Usage::Clients { hosts, requires_certificate: settings.requires_certificate };
        let client = load_port("client", settings.client.as_ref(), usage, clock)?;

        let node = config.node.id.unwrap_or(NodeId::UNASSIGNED);
        let usage = Usage::Peers { node, names: settings.auth.node_names.clone() };
        let peer = load_port("peer", settings.peer.as_ref(), usage, clock)?;

        let mut ports = Vec::new();
        for (name, encryption) in [("client", &client), ("peer", &peer)] {
            if let Encryption::Accept(tls) | Encryption::Require(tls) = encryption {
                ports.push(Arc::new(WatchedPort {
                    name,
                    tls: Arc::clone(tls),
                    reload_error: Mutex::default(),
                }));
            }
        }

        if let Some(oidc) = &config.http.oidc {
            check_oidc(oidc)?;
        }
        let admin_token = match &settings.admin_token {
            Some(source) => Some(Digest::of(source.read_admin_token()?.expose())),
            None => None,
        };
        Ok(Self { client, peer, auth: AuthConfig { admin_token, ..settings.auth.clone() }, ports })
    }

    /// Starts the task that reloads changed files.
    pub(crate) fn watch(&self, config: &Config, clock: &Clock, tasks: &TaskGroup) {
        if self.ports.is_empty() {
            return;
        }
        for port in &self.ports {
            port.publish_metrics();
        }

        let ports = self.ports.clone();
        let clock = clock.clone();
        let interval = config.security.reload_interval;
        tasks.spawn("tls-reload", OnExit::StopNode, async move {
            loop {
                tokio::time::sleep(interval).await;
                let ports = ports.clone();
                let now = now(&clock);
                // If the job is lost, the previous files stay in use until the next check.
                let _ = run_blocking(move || {
                    let tls: Vec<&PortTls> = ports.iter().map(|port| &*port.tls).collect();
                    for (port, result) in ports.iter().zip(PortTls::reload(&tls, now)) {
                        port.record_reload(result);
                    }
                })
                .await;
            }
        });
    }

    /// The gate through which clients reach the broker.
    pub(crate) fn gate(
        &self,
        config: &Config,
        broker: &Broker,
        kafka: KafkaAddresses,
        journal: Weak<Journal>,
        port_states: Vec<PortState>,
    ) -> Gate {
        let settings_warnings = warnings_of_settings(config);
        let ports = self.ports.clone();
        let broker = broker.clone();
        broker.set_tls_ports(ports.iter().map(|port| (port.name, Arc::clone(&port.tls))).collect());

        Gate::new(broker.clone(), self.auth.clone(), move || {
            let mut warnings = settings_warnings.clone();
            for port in &ports {
                warnings.extend(port.warnings(now(broker.clock())));
            }
            warnings.extend(port_states.iter().filter_map(PortState::warning));
            warnings.extend(broker.kafka_warnings(&kafka));
            warnings.extend(broker.audit().warnings());
            if let Some(journal) = journal.upgrade()
                && let Some(warning) = slow_disk::warning(journal.stats().slow_flushes)
            {
                warnings.push(warning);
            }
            warnings
        })
    }
}

/// The hosts under which clients reach the client port and the Kafka ports.
fn advertised_hosts(config: &Config) -> Vec<String> {
    let mut hosts = Vec::new();
    if let Some((host, _port)) = config.listeners.client_advertise.rsplit_once(':') {
        hosts.push(host.to_owned());
    }
    for listener in &config.listeners.kafka {
        hosts.push(match &listener.advertise {
            Some(address) => address.host.clone(),
            None => listener.address.ip().to_string(),
        });
    }
    hosts
}

/// Reads and checks the TLS files of a port. Blocks.
fn load_port(
    name: &str,
    port: Option<&PortConfig>,
    usage: Usage,
    clock: &Clock,
) -> anyhow::Result<Encryption> {
    let Some(PortConfig { is_required, files }) = port else { return Ok(Encryption::Off) };
    let tls = PortTls::load(files.clone(), usage, now(clock))
        .map(Arc::new)
        .with_context(|| format!("TLS on the {name} port"))?;
    Ok(if *is_required { Encryption::Require(tls) } else { Encryption::Accept(tls) })
}

impl WatchedPort {
    fn record_reload(&self, result: Result<ReloadOutcome, FileError>) {
        let listener = self.name;
        let mut reload_error = self.reload_error.lock();
        match &result {
            Ok(ReloadOutcome::Unchanged) => {}
            Ok(ReloadOutcome::Changed) => {
                counter!(RELOADS, "listener" => listener, "result" => "ok").increment(1);
                let expires = self.tls.not_after();
                tracing::info!(listener, %expires, "reloaded the TLS files");
                self.publish_metrics();
            }
            Err(error) => {
                counter!(RELOADS, "listener" => listener, "result" => "failed").increment(1);
                // Log a repeated failure only once. The reason may contain the current time, so
                // compare only the path of the file.
                if reload_error.as_ref().is_none_or(|previous| previous.path != error.path) {
                    tracing::warn!(listener, %error, "cannot reload the TLS files; the previous ones stay in use");
                }
            }
        }
        *reload_error = result.err();
    }

    fn publish_metrics(&self) {
        let name = self.name;
        let seconds = |time: Timestamp| time.as_duration().as_secs_f64();
        gauge!(NOT_AFTER, "listener" => name).set(seconds(self.tls.not_after()));
        if let Some(ca) = self.tls.first_ca_to_expire() {
            gauge!(NOT_AFTER, "listener" => format!("{name}-ca")).set(seconds(ca.not_after));
        }
        if let Some(time) = self.tls.crl_next_update() {
            gauge!(CRL_NEXT_UPDATE, "listener" => name).set(seconds(time));
        }
        for result in ["ok", "failed"] {
            counter!(RELOADS, "listener" => name, "result" => result).increment(0);
        }
    }

    fn warnings(&self, now: Timestamp) -> Vec<NodeWarning> {
        let name = self.name;
        let mut warnings = Vec::new();
        if let Some(error) = &*self.reload_error.lock() {
            warnings.push(warning(
                format!("the {name} port still uses its previous TLS files: {error}"),
                "fix the file before the node restarts, because it would not start",
            ));
        }

        let certificate = self.tls.certificate();
        // A short-lived certificate is usually renewed automatically, after two thirds of its
        // lifetime. Warn only in the last quarter, when that renewal is overdue.
        let lifetime = certificate.not_after.duration_since(certificate.not_before);
        let warning_period = EXPIRY_WARNING.min(lifetime / 4);
        let remaining = certificate.not_after.duration_since(now);
        if (SignedDuration::ZERO..warning_period).contains(&remaining) {
            warnings.push(warning(
                format!(
                    "the certificate of the {name} port is valid only until {}",
                    certificate.not_after
                ),
                RENEW,
            ));
        }

        let mut signers = Vec::new();
        for intermediate in self.tls.intermediates() {
            signers.push(("intermediate certificate", intermediate, RENEW_INTERMEDIATE));
        }
        if let Some(ca) = self.tls.first_ca_to_expire() {
            signers.push(("CA", ca, CHANGE_CA));
        }
        for (kind, Certificate { subject, not_after, .. }, advice) in signers {
            if not_after.duration_since(now) < EXPIRY_WARNING {
                let problem = format!(
                    "the {kind} of the {name} port is valid only until {not_after} ({subject})"
                );
                warnings.push(warning(problem, advice));
            }
        }

        if let Some(due) = self.tls.crl_next_update().filter(|due| *due < now) {
            let problem =
                format!("the revocation list of the {name} port was due for renewal at {due}");
            warnings.push(warning(problem, "copy the CA's current list to the path in tls.crl"));
        }
        warnings
    }
}

/// Reads what the console will need, so that a mistake shows before the node starts. Blocks.
fn check_oidc(oidc: &OidcConfig) -> anyhow::Result<()> {
    if let Some(source) = &oidc.client_secret {
        source.read().context("console.oidc-client-secret")?;
    }
    if let Some(path) = &oidc.ca {
        let place = || format!("console.oidc-ca: {}", path.display());
        let pem = std::fs::read_to_string(path).with_context(place)?;
        anyhow::ensure!(!pem.is_empty(), "{} is empty", place());
        quipu_tls::Https::trusting(&pem).with_context(place)?;
    }
    Ok(())
}

fn warning(problem: String, advice: &str) -> NodeWarning {
    NodeWarning {
        kind: WarningKind::Security,
        problem,
        advice: advice.to_owned(),
        is_accepted: false,
    }
}

/// Names the listeners that other machines can use without TLS or without logging in, if any.
fn describe_unprotected(config: &Config) -> Option<String> {
    let listeners = &config.listeners;
    let security = &config.security;
    let protects_clients = security.requires_tls() && security.requires_login();
    let protects_peers = security.peer.as_ref().is_some_and(|port| port.is_required);
    let mut ports = vec![
        ("client", listeners.client, protects_clients),
        ("peer", listeners.peer, protects_peers),
    ];
    for (name, address) in listeners.optional_ports() {
        ports.push((name, address, protects_clients));
    }

    let mut open_ports = Vec::new();
    for (name, address, is_protected) in ports {
        if !is_protected && !address.ip().to_canonical().is_loopback() {
            open_ports.push(format!("listeners.{name} ({address})"));
        }
    }
    if open_ports.is_empty() {
        return None;
    }

    let names = open_ports.join(" and ");
    Some(format!("other machines can use {names} without TLS or without logging in"))
}

/// The weaknesses of a node's settings.
fn warnings_of_settings(config: &Config) -> Vec<NodeWarning> {
    let security = &config.security;
    let accepts = |port: &Option<PortConfig>| port.as_ref().is_some_and(|port| !port.is_required);
    let settings = [
        ("tls.client", accepts(&security.client)),
        ("tls.peer", accepts(&security.peer)),
        ("auth.client", security.auth.enforcement == Enforcement::Accept),
    ];
    let accepting: Vec<&str> =
        settings.iter().filter(|(_, accepts)| *accepts).map(|(key, _)| *key).collect();
    if !accepting.is_empty() {
        return vec![warning(
            format!("{} = accept, which does not keep out an attacker", accepting.join(", ")),
            "once all nodes and clients have credentials and `quipu access denied` shows nothing \
             new, set require and restart the nodes one at a time",
        )];
    }

    let Some(problem) = describe_unprotected(config) else { return Vec::new() };
    vec![NodeWarning {
        kind: WarningKind::Security,
        problem,
        advice: format!(
            "any client that reaches such a port can read and delete all data: see {GUIDE}"
        ),
        is_accepted: security.auth.is_insecure,
    }]
}

/// Refuses to start an unprotected node, unless the operator has accepted the risk.
pub(crate) fn check_exposure(config: &Config) -> anyhow::Result<()> {
    if config.security.auth.is_insecure {
        return Ok(());
    }
    let Some(problem) = describe_unprotected(config) else { return Ok(()) };

    let node = config.node.id.map_or_else(|| "--shared".to_owned(), |node| node.to_string());
    let advertised = &config.listeners.client_advertise;
    let host = advertised.rsplit_once(':').map_or(advertised.as_str(), |(host, _)| host);
    bail!(
        "{problem}, and so could read and delete all data. Create certificates:\n  \
         quipu cert init\n  quipu cert node {node} --host {host}\n\
         then set tls.certificate, tls.key and tls.ca ({GUIDE}). If the network itself is \
         protected, accept the risk with listeners.insecure = true"
    )
}
