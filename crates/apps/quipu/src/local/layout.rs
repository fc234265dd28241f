//! The on-disk layout of a local cluster: `cluster.json` and one directory per node.

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quipu_cli::context::Entry;
use quipu_cli::exit::{CONFLICT, Failure};
use quipu_runtime::free_ports;
use serde::{Deserialize, Serialize};

use super::ports::{self, Ports};
use super::process;
use crate::cert::{Bundle, Ca};
use crate::config;

/// The ports that the layout records for each node: for clients, peers and metrics.
const PORTS_PER_NODE: usize = 3;
/// With `--port`, the distance between the ports of one node and the next.
const PORT_STRIDE: usize = 10;
const LOG_TAIL_LINES: usize = 10;

/// A local cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Layout {
    /// Its directory, absolute.
    pub(super) dir: PathBuf,
    pub(super) nodes: Vec<Node>,
    /// Whether it requires TLS and logins.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_secure: bool,
    /// The `--port` with which it was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_port: Option<u16>,
}

/// A node of a local cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Node {
    pub(super) id: u64,
    /// Its directory: `quipu.toml`, `data/`, `log`, `pid`, `kafka`, `schema-registry`, `http`.
    pub(super) dir: PathBuf,
    /// Where clients connect.
    pub(super) client: SocketAddr,
    /// Where peers connect.
    pub(super) peer: SocketAddr,
    /// The address of the metrics and health endpoints.
    pub(super) metrics: SocketAddr,
}

impl Node {
    fn new(dir: &Path, id: u64, ports: &[SocketAddr]) -> Self {
        Self {
            id,
            dir: dir.join(format!("node-{id}")),
            client: ports[0],
            peer: ports[1],
            metrics: ports[2],
        }
    }

    /// Its configuration file.
    pub(super) fn config(&self) -> PathBuf {
        self.dir.join("quipu.toml")
    }

    /// The contents of its configuration file.
    pub(super) fn settings(&self) -> anyhow::Result<toml::Table> {
        let path = self.config();
        let text =
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(toml::from_str(&text)?)
    }

    /// The path of the file to which the node writes its Kafka address.
    pub(super) fn kafka_file(&self) -> PathBuf {
        self.dir.join(ports::KAFKA)
    }

    /// The path of the node's log file.
    pub(super) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// The path of the file that holds the node's process id.
    pub(super) fn pid_file(&self) -> PathBuf {
        self.dir.join("pid")
    }

    /// The path of the empty file that records the node's removal from the cluster.
    pub(super) fn removed_file(&self) -> PathBuf {
        self.dir.join("removed")
    }

    /// Whether the node is known to have been removed from the cluster.
    pub(super) fn is_removed(&self) -> bool {
        self.removed_file().exists()
    }

    /// The last lines of its output, for an error message. Empty if the log cannot be read.
    pub(super) fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

impl Layout {
    /// The cluster in a directory, if there is one.
    pub(super) fn load(dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join("cluster.json");
        let layout: Self = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .with_context(|| format!("read {}", path.display()))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        };

        // Reject a copy of the directory: it refers to the original's nodes, so commands on the
        // copy would stop or delete those nodes.
        if std::fs::canonicalize(&layout.dir).ok() != std::fs::canonicalize(dir).ok() {
            let here = dir.display();
            let there = layout.dir.display();
            let message = if layout.dir.exists() {
                format!(
                    "{here} is a copy of the cluster in {there}. Use that directory, or delete \
                     this one"
                )
            } else {
                format!(
                    "{here} was moved, but its nodes refer to their files by the old path: move \
                     it back to {there}"
                )
            };
            return Err(Failure::with_code(CONFLICT, message));
        }
        Ok(Some(layout))
    }

    /// Creates the layout of a new cluster.
    pub(super) fn create(
        dir: &Path,
        nodes: u64,
        port: Option<u16>,
        is_secure: bool,
        flags: &[String],
    ) -> anyhow::Result<Self> {
        let dir = std::path::absolute(dir)?;
        std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;

        let ports = choose_ports(nodes, port)?;
        let nodes: Vec<Node> = (1..=nodes)
            .zip(ports.chunks(PORTS_PER_NODE))
            .map(|(id, ports)| Node::new(&dir, id, ports))
            .collect();
        let layout = Self { dir, nodes, is_secure, first_port: port };
        for dir in layout.own_dirs() {
            ensure_absent(&dir)?;
        }

        if let Err(error) = layout.write(flags) {
            // Remove the new directories, because the next attempt would fail if they exist. Errors
            // are ignored, since some of them may not have been created.
            for dir in layout.own_dirs() {
                let _ = std::fs::remove_dir_all(dir);
            }
            return Err(error);
        }
        Ok(layout)
    }

    fn write(&self, flags: &[String]) -> anyhow::Result<()> {
        for node in &self.nodes {
            self.write_config(node, flags)?;
        }
        ports::assign(self, self.port_choice())?;
        self.save()
    }

    /// The directories that are deleted with the cluster.
    fn own_dirs(&self) -> Vec<PathBuf> {
        let mut dirs: Vec<_> = self.nodes.iter().map(|node| node.dir.clone()).collect();
        if self.is_secure {
            dirs.push(self.certs());
        }
        dirs
    }

    const fn port_choice(&self) -> Ports {
        if self.first_port.is_some() { Ports::AfterMetrics } else { Ports::Usual }
    }

    /// Its nodes, except those that are known to have been removed.
    pub(super) fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.is_removed())
    }

    /// Adds a node to the layout.
    pub(super) fn add(&mut self, flags: &[String]) -> anyhow::Result<&Node> {
        let id = 1 + self.nodes.iter().map(|node| node.id).max().unwrap_or(0);
        // Skip the ports of the other nodes. Stopped nodes need theirs again when they restart.
        let used_ports: Vec<SocketAddr> =
            self.nodes.iter().flat_map(|node| [node.client, node.peer, node.metrics]).collect();
        let mut ports = match self.first_port {
            Some(first) => choose_ports(id, Some(first))?,
            None => free_ports(PORTS_PER_NODE + used_ports.len())?,
        };
        ports.retain(|port| !used_ports.contains(port));

        self.nodes.push(Node::new(&self.dir, id, &ports));
        let node = self.nodes.last().context("the new node is missing from the layout")?;
        ensure_absent(&node.dir)?;
        self.write_config(node, flags)?;

        // Add the new node to every bootstrap list. A node that has lost its disk would form a
        // cluster of its own if its list named no other node.
        self.update_bootstrap_lists()?;
        ports::assign(self, self.port_choice())?;
        self.save()?;
        Ok(node)
    }

    fn write_config(&self, node: &Node, flags: &[String]) -> anyhow::Result<()> {
        let text = self.config_of(node, flags)?;
        // Validate the settings before the node is added, because a node with an invalid setting
        // could never start.
        config::validate_file_text(&node.config(), &text)?;
        std::fs::create_dir_all(&node.dir)?;
        std::fs::write(node.config(), text)?;
        Ok(())
    }

    /// Adds these settings to the existing settings of all nodes.
    ///
    /// # Errors
    /// If a setting is invalid, or if it would change the configuration of a running node. Nothing
    /// is changed in that case.
    pub(super) fn configure(&self, flags: &[String]) -> anyhow::Result<()> {
        let mut changed = Vec::new();
        for node in &self.nodes {
            let before = node.settings()?;
            let mut after = before.clone();
            put_all(&mut after, flags)?;
            if after != before {
                let text = toml::to_string(&after)?;
                config::validate_file_text(&node.config(), &text)?;
                changed.push((node, text));
            }
        }

        if let Some((node, _)) = changed.iter().find(|(node, _)| process::find(node).is_some()) {
            let stop = super::command("down", &self.dir);
            let message =
                format!("node {} is running with different settings: run `{stop}` first", node.id);
            return Err(Failure::with_code(CONFLICT, message));
        }

        for (node, text) in changed {
            std::fs::write(node.config(), text)?;
        }
        Ok(())
    }

    fn save(&self) -> anyhow::Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        let path = self.dir.join("cluster.json");
        quipu_disk::write_atomic(quipu_disk::real().as_ref(), &path, &text)?;
        Ok(())
    }

    /// Deletes the cluster's files, and the directory when nothing else is in it.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        for dir in self.own_dirs() {
            std::fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
        }
        std::fs::remove_file(self.dir.join("cluster.json"))?;
        // Unrelated files are kept, and so is the directory that contains them.
        let _ = std::fs::remove_dir(&self.dir);
        Ok(())
    }

    /// The directory of its CA.
    pub(super) fn certs(&self) -> PathBuf {
        self.dir.join("certs")
    }

    /// Its context: every member's address, and the credentials of its admin.
    pub(super) fn context(&self) -> Entry {
        let servers: Vec<String> = self.members().map(|node| node.client.to_string()).collect();
        let credentials =
            if self.is_secure { Some(Bundle::of_admin(&self.certs()).credentials()) } else { None };
        Entry::local(&servers.join(","), credentials)
    }

    /// The name of its context.
    pub(super) fn context_name(&self) -> String {
        format!("local:{}", self.dir.display())
    }

    /// Every node's address, for the other nodes.
    fn peers(&self) -> Vec<String> {
        self.nodes.iter().map(|node| format!("{}@{}", node.id, node.peer)).collect()
    }

    /// Lists all nodes in each node's bootstrap setting. This takes effect at the node's next
    /// start.
    fn update_bootstrap_lists(&self) -> anyhow::Result<()> {
        for node in &self.nodes {
            let mut root = node.settings()?;
            put(&mut root, "cluster.bootstrap", self.peers().into())?;
            std::fs::write(node.config(), toml::to_string(&root)?)?;
        }
        Ok(())
    }

    fn config_of(&self, node: &Node, flags: &[String]) -> anyhow::Result<String> {
        let mut root = toml::Table::new();
        let mut put = |key: &str, value: toml::Value| put(&mut root, key, value);
        put("node.id", toml::Value::Integer(i64::try_from(node.id)?))?;
        put("node.data-dir", node.dir.join("data").display().to_string().into())?;
        put("cluster.bootstrap", self.peers().into())?;
        put("listeners.client", node.client.to_string().into())?;
        put("listeners.peer", node.peer.to_string().into())?;
        put("listeners.metrics", node.metrics.to_string().into())?;
        put("console.name", "local".into())?;

        if processors() < 2 * self.nodes.len() {
            put("cluster.shards-per-node", toml::Value::Integer(1))?;
        }
        if self.is_secure {
            let tls = Ca::local(&self.certs())?.issue_for_local_node(node.id)?;
            put_all(&mut root, &tls)?;
        }
        put_all(&mut root, flags)?;
        Ok(toml::to_string(&root)?)
    }
}

/// Applies flags of the form `section.key=value`.
fn put_all(root: &mut toml::Table, flags: &[String]) -> anyhow::Result<()> {
    for flag in flags {
        let (key, value) = flag
            .split_once('=')
            .ok_or_else(|| Failure::usage(format!("--set {flag}: expected section.key=value")))?;
        put(root, key, value.into())?;
    }
    Ok(())
}

/// Sets `section.key`.
pub(super) fn put(root: &mut toml::Table, key: &str, value: toml::Value) -> anyhow::Result<()> {
    let (section, key) = key
        .split_once('.')
        .ok_or_else(|| Failure::usage(format!("{key}: settings are section.key")))?;
    root.entry(section)
        .or_insert_with(|| toml::Table::new().into())
        .as_table_mut()
        .context("sections are tables")?
        .insert(key.to_owned(), value);
    Ok(())
}

/// The number of processors, which the nodes of a local cluster share. With fewer than two
/// processors per node, a second shard per node only makes the Raft entries (bundles) smaller.
fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

/// Three ports per node: fixed ports starting at `first` if it is given, otherwise free ports.
fn choose_ports(nodes: u64, first: Option<u16>) -> anyhow::Result<Vec<SocketAddr>> {
    let nodes = usize::try_from(nodes)?;
    let Some(first) = first else { return Ok(free_ports(nodes * PORTS_PER_NODE)?) };

    let mut addresses = Vec::new();
    for node_index in 0..nodes {
        let start = usize::from(first) + PORT_STRIDE * node_index;
        let end = start + PORTS_PER_NODE;
        // `Ports::AfterMetrics` puts the other listeners after these ports.
        let last = end + ports::USUAL.len() - 1;
        ensure!(last <= usize::from(u16::MAX), "port {first} is too high for {nodes} nodes");
        for port in start..end {
            addresses.push(SocketAddr::from((Ipv4Addr::LOCALHOST, u16::try_from(port)?)));
        }
    }
    Ok(addresses)
}

/// A cluster must not adopt a directory, such as the CA of `quipu cert init`, because `--purge` would
/// delete it.
fn ensure_absent(dir: &Path) -> anyhow::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    let message = format!(
        "{} already exists, and `quipu local down --purge` would delete it: move it, or pass \
         another --dir",
        dir.display()
    );
    Err(Failure::with_code(CONFLICT, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(flag: &str) -> Vec<String> {
        vec![flag.to_owned()]
    }

    #[test]
    fn a_copied_directory_is_rejected_because_it_would_stop_the_original() {
        let home = tempfile::tempdir().unwrap();
        let original = home.path().join("a");
        let copy = home.path().join("b");
        Layout::create(&original, 1, None, false, &[]).unwrap();
        std::fs::create_dir(&copy).unwrap();
        std::fs::copy(original.join("cluster.json"), copy.join("cluster.json")).unwrap();
        assert!(Layout::load(&original).unwrap().is_some());
        let refused = Layout::load(&copy).unwrap_err();
        assert_eq!(refused.downcast_ref::<Failure>().map(|it| it.code), Some(CONFLICT));
    }

    #[test]
    fn a_cluster_does_not_adopt_a_directory_that_purging_would_delete() {
        for name in ["certs", "node-1"] {
            let home = tempfile::tempdir().unwrap();
            let foreign = home.path().join(name);
            std::fs::create_dir(&foreign).unwrap();
            let refused = Layout::create(home.path(), 1, None, true, &[]).unwrap_err();
            assert!(refused.to_string().contains("would delete it") && foreign.exists());
            std::fs::remove_dir(foreign).unwrap();
            assert!(Layout::create(home.path(), 1, None, true, &set("no.such=1")).is_err());
            let mut layout = Layout::create(home.path(), 1, None, true, &[]).unwrap();
            std::fs::create_dir(home.path().join("node-2")).unwrap();
            assert!(layout.add(&[]).is_err());
        }
    }

    #[test]
    fn an_added_node_continues_the_fixed_ports() {
        let home = tempfile::tempdir().unwrap();
        Layout::create(home.path(), 2, Some(7000), false, &[]).unwrap();
        let mut layout = Layout::load(home.path()).unwrap().unwrap();
        let node = layout.add(&[]).unwrap();
        assert_eq!([node.client, node.peer, node.metrics].map(|it| it.port()), [7020, 7021, 7022]);
        let settings = node.settings().unwrap();
        assert_eq!(settings["listeners"]["kafka"].as_str(), Some("127.0.0.1:7023"));
        assert_eq!(settings["listeners"]["schema-registry"].as_str(), Some("127.0.0.1:7024"));
        assert_eq!(settings["listeners"]["http"].as_str(), Some("127.0.0.1:7025"));
    }

    #[test]
    fn stopped_nodes_accept_only_valid_settings() {
        let home = tempfile::tempdir().unwrap();
        let layout = Layout::create(home.path(), 1, None, false, &set("log.format=text")).unwrap();
        let text = || std::fs::read_to_string(layout.nodes[0].config()).unwrap();
        let before = text();
        assert!(layout.configure(&set("journal.flush=soon")).is_err());
        assert_eq!(text(), before, "an invalid setting changes nothing");
        layout.configure(&set("journal.flush=10ms")).unwrap();
        assert!(text().contains("10ms") && text().contains("format"), "{}", text());
        assert!(
            Layout::create(&home.path().join("new"), 1, None, false, &set("no.such=1")).is_err()
        );
    }
}
