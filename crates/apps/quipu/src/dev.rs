//! `quipu dev`: one node for development.

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use quipu_cli::args::{DevArgs, Global};
use quipu_cli::context::Entry;
use quipu_cli::exit::{Failure, USAGE};
use quipu_cli::{context, output};
use quipu_server::Ready;
use quipu_server::config::{Config, ConfigError, Layers};
use uuid::Uuid;

use crate::cert::{Bundle, Ca};
use crate::{bucket, canary, gateway, local, sample};

const SCRATCH_PREFIX: &str = "quipu-dev-";
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// Defaults that differ from those of `quipu serve`. The environment and `--set` override them.
const DEFAULTS: [&str; 6] = [
    "console.name=dev",
    "listeners.kafka=127.0.0.1:9092",
    "listeners.schema-registry=127.0.0.1:8081",
    "listeners.http=127.0.0.1:8080",
    "kafka.create-topics=true",
    "kafka.group-initial-delay=0s",
];

/// Runs a node with temporary data until interrupted.
pub(crate) fn run(global: &Global, args: &DevArgs) -> anyhow::Result<()> {
    let scratch = Scratch::new(args)?;
    // The certificates are next to the data directory, which must hold only the node's own files.
    let certs =
        Scratch { dir: scratch.dir.with_added_extension("certs"), is_kept: scratch.is_kept };
    let ca = if args.secure { Some(Ca::local(&certs.dir)?) } else { None };

    let mut flags = match &ca {
        Some(ca) => ca.issue_for_local_node(1)?,
        None => Vec::new(),
    };
    if args.sample {
        flags.push(sample::LOG_FILTER.to_owned());
    }
    flags.extend(args.set.iter().cloned());
    let mut config = config(&scratch.dir, crate::config::variables()?, &flags)
        .map_err(|error| Failure::with_code(USAGE, error.to_string()))?;
    // A node that outlived its terminal would keep its ports and its temporary data.
    config.node.stops_on_hangup = std::io::IsTerminal::is_terminal(&std::io::stderr());

    let _archive = scratch.add_archive(&mut config)?;

    let servers = config.listeners.client_advertise.clone();
    let admin = ca.map(|ca| ca.admin());
    let entry = Entry::local(&servers, admin.as_ref().map(Bundle::credentials));
    let sample = if args.sample { Some(entry.clone().target()) } else { None };
    let tls_description =
        if args.secure { format!("   TLS: CA in {}", certs.dir.display()) } else { String::new() };
    let metrics = config.listeners.metrics;
    let data_description = scratch.describe();
    let settings = config.clone();
    // If an environment variable selects another cluster, it is also set in the user's next
    // terminal. The suggested commands must then name the context explicitly.
    let selects_other_cluster = global.servers.is_some() || global.context.is_some();

    // If another running development node uses the context `dev`, choose another name instead of
    // replacing it.
    let name = if context::is_in_use("dev") {
        format!("dev-{}", config.listeners.client.port())
    } else {
        "dev".to_owned()
    };

    // The name is set once the node is ready, so that a failed start removes no context.
    let saved_context = Arc::new(OnceLock::new());
    let context_slot = Arc::clone(&saved_context);
    let bucket = bucket::of(&config)?;
    let outcome = quipu_server::run(config, bucket, move |ready| {
        let Ready { elapsed, cluster, node, kafka, schema_registry, http, listeners, clients } =
            ready;
        let mut schemas = String::new();
        if let Some(port) = schema_registry {
            let url = gateway::start_registry(&settings, port, &listeners);
            schemas = format!("   schemas {url}");
        }

        let name: &String = context_slot.get_or_init(|| name);
        let offered = context::offer(name, entry);
        let quipu = match &offered {
            Ok(None) if !selects_other_cluster => "quipu".to_owned(),
            Ok(_) => format!("quipu --context {name}"),
            Err(_) => format!("quipu --servers {servers}"),
        };

        let mut console = String::new();
        if let Some(port) = http {
            let url = gateway::start_http(&settings, gateway::Mode::Dev, cluster, port, &listeners);
            let login_command = if admin.is_some() { Some(quipu.as_str()) } else { None };
            console = local::console_line(&url, login_command) + "\n";
        }
        let login = admin
            .zip(kafka.first())
            .map(|(admin, address)| local::kafka_login_hint(&quipu, &address.to_string(), &admin));
        let kafka: String = kafka.iter().map(|address| format!("   kafka {address}")).collect();

        output::note(&format!(
            "ready in {:.1}s   clients {servers}{kafka}{schemas}   \
             metrics http://{metrics}/metrics   data: {data_description}{tls_description}\n\
             {console}try:  {quipu} pub fees '{{\"amount\":120}}' --create\n      {quipu} sub fees --from start",
            elapsed.as_secs_f64(),
        ));
        if let Some(login) = login {
            output::note(&login);
        }

        match offered {
            Ok(None) => {}
            Ok(Some(current)) => {
                output::note(&format!("commands without --context still use {current}"));
            }
            Err(error) => output::note(&format!("the context was not saved: {error:#}")),
        }

        canary::start(&settings, node);
        if let Some(target) = sample {
            output::note(sample::HINT);
            sample::start(target, &clients);
        }
    });

    // Remove the context. Otherwise commands would keep connecting to a node that has stopped.
    if let Some(name) = saved_context.get()
        && let Err(error) = context::forget(name)
    {
        output::note(&format!("the context was not removed: {error:#}"));
    }
    outcome.map_err(with_port_advice)
}

/// Adds what to do to the error for a port that is in use.
fn with_port_advice(error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref::<std::io::Error>().is_some_and(|it| it.kind() == ErrorKind::AddrInUse) {
        return anyhow::anyhow!(
            "{error:#}; stop the program that uses the port, which may be another `quipu dev`, or \
             choose another port with --set listeners.NAME=127.0.0.1:PORT"
        );
    }
    error
}

/// The settings of a node with its data in `dir`, overridden by the environment and by `flags`.
fn config(
    dir: &Path,
    variables: impl IntoIterator<Item = (String, String)>,
    flags: &[String],
) -> Result<Config, ConfigError> {
    let data = format!("node.data-dir={}", dir.display());
    let fixed_flags =
        [data.as_str(), "node.id=1", "cluster.form-after=0s", "log.filter=warn,openraft=error"];
    let layers = Layers::defaults()
        .with_defaults(DEFAULTS)?
        .environment(variables)?
        .flags(fixed_flags)?
        .flags(flags.iter().map(String::as_str))?;
    let mut config = Config::from_layers(&layers)?;

    // A Kafka broker or another development node may already use the default port.
    if layers.is_default("listeners.kafka")
        && let Some(listener) = config.listeners.kafka.first_mut()
    {
        listener.may_change_port = listener.advertise.is_none();
    }

    let listeners = &mut config.listeners;
    for listener in listeners.schema_registry.iter_mut().chain(&mut listeners.http) {
        listener.may_change_port = layers.is_default(&format!("listeners.{}", listener.name));
    }
    // The registry is bound first, and must not take a port that the user chose for the console.
    if let (Some(registry), Some(http)) = (&mut listeners.schema_registry, listeners.http)
        && registry.may_change_port
        && registry.address.port() == http.address.port()
    {
        registry.address.set_port(0);
    }
    Ok(config)
}

/// The data directory, removed at exit unless it is to be kept.
struct Scratch {
    dir: PathBuf,
    is_kept: bool,
}

impl Scratch {
    fn new(args: &DevArgs) -> anyhow::Result<Self> {
        if let Some(dir) = &args.dir {
            return Ok(Self { dir: std::path::absolute(dir)?, is_kept: true });
        }
        let temporary = std::env::temp_dir();
        remove_abandoned(&temporary);
        let name = format!("{SCRATCH_PREFIX}{}", Uuid::now_v7());
        Ok(Self { dir: temporary.join(name), is_kept: false })
    }

    /// Gives a node with temporary data a temporary archive, unless it has a location.
    fn add_archive(&self, config: &mut Config) -> anyhow::Result<Option<Self>> {
        if self.is_kept || config.archive.url.is_some() {
            return Ok(None);
        }

        let dir = self.dir.with_added_extension("archive");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.with_context(|| format!("create {}", dir.display()))?;
        config.archive.url = Some(dir.display().to_string());
        Ok(Some(Self { dir, is_kept: false }))
    }

    fn describe(&self) -> String {
        if self.is_kept {
            format!("kept in {}", self.dir.display())
        } else {
            "temporary, deleted on exit".to_owned()
        }
    }
}

/// Removes the directories that killed nodes left behind. Directories that cannot be inspected are
/// kept.
fn remove_abandoned(temporary: &Path) {
    let disk = quipu_disk::real();
    let Ok(entries) = std::fs::read_dir(temporary) else { return };
    for entry in entries.flatten() {
        let lock = entry.path().join("LOCK");
        // A node that is just starting may have created its lock file but not locked it yet.
        let is_old = lock
            .metadata()
            .and_then(|metadata| metadata.modified())
            .is_ok_and(|modified| modified.elapsed().is_ok_and(|age| age >= ABANDONED_AFTER));
        // Match the exact form of the name, because a directory that the user wants to keep may
        // have a similar name.
        let is_ours = entry.file_name().to_str().is_some_and(|name| {
            name.strip_prefix(SCRATCH_PREFIX).is_some_and(|id| id.parse::<Uuid>().is_ok())
        });

        if is_ours && is_old && disk.lock(&lock).is_ok() {
            // A failure only leaves files in the temporary directory.
            let _ = std::fs::remove_dir_all(entry.path());
            let _ = std::fs::remove_dir_all(entry.path().with_added_extension("certs"));
            let _ = std::fs::remove_dir_all(entry.path().with_added_extension("archive"));
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !self.is_kept {
            // The directory contains only this node's data. A failure only leaves files in the
            // temporary directory.
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn the_kafka_port_may_change_only_if_the_user_did_not_choose_it() {
        let kafka = |variables: &[(&str, &str)], flags: &[&str]| {
            let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
            let flags: Vec<String> = flags.iter().map(|&flag| flag.to_owned()).collect();
            let listeners = config(Path::new("data"), variables, &flags).unwrap().listeners;
            listeners.kafka.first().map(|it| (it.address.port(), it.may_change_port))
        };
        assert_eq!(kafka(&[], &[]), Some((9092, true)));
        assert_eq!(kafka(&[], &["listeners.kafka=127.0.0.1:9092"]), Some((9092, false)));
        assert_eq!(kafka(&[], &["listeners.kafka-advertise=host:9092"]), Some((9092, false)));
        assert_eq!(kafka(&[("QUIPU_LISTENERS__KAFKA", "127.0.0.1:7")], &[]), Some((7, false)));
        assert_eq!(kafka(&[], &["listeners.kafka="]), None);
    }

    #[test]
    fn an_http_port_may_change_only_if_the_user_did_not_choose_it() {
        let ports = |flag: &str| {
            let all = config(Path::new("data"), Vec::new(), &[flag.to_owned()]).unwrap().listeners;
            let open = all.schema_registry.into_iter().chain(all.http);
            Vec::from_iter(open.map(|it| (it.address.port(), it.may_change_port)))
        };
        assert_eq!(ports("listeners.schema-registry=127.0.0.1:7"), [(7, false), (8080, true)]);
        assert_eq!(ports("listeners.http=127.0.0.1:8081"), [(0, true), (8081, false)]);
        assert_eq!(ports("listeners.http="), [(8081, true)]);
    }

    #[test]
    fn only_the_error_for_a_port_in_use_suggests_another_port() {
        let has_advice = |kind: ErrorKind| {
            let error = anyhow::Error::new(std::io::Error::from(kind)).context("cannot listen");
            with_port_advice(error).to_string().contains("--set listeners.")
        };
        assert!(has_advice(ErrorKind::AddrInUse));
        assert!(!has_advice(ErrorKind::PermissionDenied));
    }

    #[test]
    fn only_what_a_killed_node_left_is_removed() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = |id: &str, is_old: bool| {
            let dir = temporary.path().join(format!("{SCRATCH_PREFIX}{id}"));
            std::fs::create_dir(&dir).unwrap();
            let lock = File::create(dir.join("LOCK")).unwrap();
            if is_old {
                lock.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            }
            dir
        };
        let [abandoned, running] = [(); 2].map(|()| dir(&Uuid::now_v7().to_string(), true));
        let starting = dir(&Uuid::now_v7().to_string(), false);
        let kept = dir("mine", true);
        let _held = quipu_disk::real().lock(&running.join("LOCK")).unwrap();
        remove_abandoned(temporary.path());
        assert_eq!(
            [&abandoned, &running, &starting, &kept].map(|dir| dir.exists()),
            [false, true, true, true]
        );
    }
}
