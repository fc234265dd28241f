//! `quipu local`: clusters of real processes on this machine.

mod layout;
mod ports;
mod process;
mod removed;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::cert::Bundle;
use layout::{Layout, Node};
use ports::{HTTP, KAFKA, SCHEMA_REGISTRY};
pub(crate) use ports::{console_line, kafka_login_hint};
use quipu_cli::args::{Format, Global, LOCAL_DIR, LocalNode, LocalVerb, quoted};
use quipu_cli::exit::{CONFLICT, Failure, NOT_FOUND};
use quipu_cli::{connect, context, output};

/// How long a node may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the subcommand.
pub(crate) fn run(global: &Global, verb: LocalVerb) -> anyhow::Result<()> {
    match verb {
        LocalVerb::Up { nodes, dir, port, secure, set } => up(nodes, &dir, port, secure, &set),
        LocalVerb::Down { dir, purge } => down(&dir, purge),
        LocalVerb::Status { dir } => status(global, &dir),
        LocalVerb::Add { dir, set } => add(&dir, &set),
        LocalVerb::Start(node) => start(&node),
        LocalVerb::Stop(node) => with_node(&node, stop),
        LocalVerb::Kill(node) => with_node(&node, process::kill),
        LocalVerb::Pause(node) => with_node(&node, process::pause),
        LocalVerb::Resume(node) => with_node(&node, process::resume),
    }
}

fn up(
    nodes: u64,
    dir: &Path,
    port: Option<u16>,
    is_secure: bool,
    set: &[String],
) -> anyhow::Result<()> {
    let layout = match Layout::load(dir)? {
        Some(layout) => {
            ensure_same_size(&layout, nodes, dir)?;
            ensure_same_port(&layout, port, dir)?;
            if is_secure && !layout.is_secure {
                let remove = command("down --purge", dir);
                let message = format!(
                    "{} holds a cluster without TLS: remove it with `{remove}`, or pass another --dir",
                    dir.display()
                );
                return Err(Failure::with_code(CONFLICT, message));
            }

            layout.configure(set)?;
            layout
        }
        None => Layout::create(dir, nodes, port, is_secure, set)?,
    };

    connect::block_on(removed::record(&layout))?;
    // Save the context before the nodes start, so that none is left running if saving fails.
    context::remember(&layout.context_name(), layout.context())?;
    for node in layout.members().filter(|node| process::find(node).is_none()) {
        process::start(node)?;
    }
    wait_ready(&layout)?;

    for node in layout.members() {
        show(node);
    }
    if layout.is_secure {
        output::note(&format!(
            "TLS and logins are required; the CA and the certificates are in {}",
            layout.certs().display()
        ));
    }
    show_ports(&layout);
    let stop = command("down", dir);
    output::note(&format!("ready; this cluster is the current context. Stop it: {stop}"));
    Ok(())
}

/// A command line for the cluster in a directory, ready to be copied.
fn command(verb: &str, dir: &Path) -> String {
    if dir == Path::new(LOCAL_DIR) {
        return format!("quipu local {verb}");
    }
    format!("quipu local {verb} --dir {}", quoted(&dir.to_string_lossy()))
}

fn show(node: &Node) {
    output::note(&format!(
        "node {}   clients {}   metrics http://{}/metrics   log {}",
        node.id,
        node.client,
        node.metrics,
        node.log().display()
    ));
}

fn show_ports(layout: &Layout) {
    let [kafka, schemas, http] = [KAFKA, SCHEMA_REGISTRY, HTTP].map(|listener| {
        Vec::from_iter(layout.members().filter_map(|node| ports::address(node, listener))).join(",")
    });

    if !kafka.is_empty() {
        output::note(&format!("kafka {kafka}"));
        if layout.is_secure {
            output::note(&kafka_login_hint("quipu", &kafka, &Bundle::of_admin(&layout.certs())));
        }
    }

    if !schemas.is_empty() {
        output::note(&format!("schemas {schemas}"));
    }

    if !http.is_empty() {
        output::note(&format!("python QUIPU_URL={http}"));
        if layout.is_secure {
            let ca = Bundle::of_admin(&layout.certs()).ca();
            output::note(&format!(
                "  QUIPU_TLS_CA={} QUIPU_TOKEN=\"$(quipu token create --user admin)\"",
                quoted(&ca.to_string_lossy())
            ));
        }
    }

    // Every node's console shows the whole cluster. `quipu local status` lists the others.
    if let Some(url) = layout.members().find_map(|node| ports::address(node, HTTP)) {
        let login_command = if layout.is_secure { Some("quipu") } else { None };
        output::note(&console_line(&url, login_command));
    }
}

fn add(dir: &Path, set: &[String]) -> anyhow::Result<()> {
    let mut layout = load_existing(dir)?;
    connect::block_on(removed::record(&layout))?;
    ensure_joinable(&layout, dir)?;
    let absent_node = layout.members().find(|node| !process::is_running(node)).map(|node| node.id);

    let node = layout.add(set)?;
    process::start(node)?;
    show(node);
    context::remember(&layout.context_name(), layout.context())?;

    if let Some(absent_node) = absent_node {
        note_not_waiting(absent_node);
        return Ok(());
    }
    wait_ready(&layout)?;
    show_ports(&layout);
    output::note("ready; new topics use it, and existing replicas move at the next rebalance");
    Ok(())
}

/// A node joins through the metadata group. Half of the nodes can be a quorum of it, because a
/// cluster of even size has a node that does not vote.
fn ensure_joinable(layout: &Layout, dir: &Path) -> anyhow::Result<()> {
    let members = layout.members().count();
    let running = layout.members().filter(|node| process::is_running(node)).count();
    if 2 * running >= members {
        return Ok(());
    }

    let start = command(&format!("up --nodes {}", layout.nodes.len()), dir);
    let message = format!(
        "a node cannot join a cluster with {running} of {} running: resume any paused node, and \
         start the others with `{start}`",
        output::counted(members, "node")
    );
    Err(Failure::with_code(CONFLICT, message))
}

fn ensure_same_size(layout: &Layout, nodes: u64, dir: &Path) -> anyhow::Result<()> {
    let existing = layout.nodes.len();
    if u64::try_from(existing)? == nodes {
        return Ok(());
    }
    Err(Failure::with_code(
        CONFLICT,
        format!(
            "{} holds a cluster of {}: start it with --nodes {existing}, or remove it with `{}`",
            dir.display(),
            output::counted(existing, "node"),
            command("down --purge", dir)
        ),
    ))
}

fn ensure_same_port(layout: &Layout, port: Option<u16>, dir: &Path) -> anyhow::Result<()> {
    let existing_port = layout.nodes.first().map(|node| node.client.port());
    if port.is_none() || port == existing_port {
        return Ok(());
    }
    let message =
        format!("{} holds a cluster that uses different ports: omit --port", dir.display());
    Err(Failure::with_code(CONFLICT, message))
}

/// Waits until all nodes are part of a cluster that reports itself as healthy. Fails immediately if
/// a process has exited.
fn wait_ready(layout: &Layout) -> anyhow::Result<()> {
    let started_at = now();
    let nodes: Vec<u64> = layout.members().map(|node| node.id).collect();
    let mut last_problem = "no response yet".to_owned();

    while started_at.elapsed() < READY_TIMEOUT {
        for node in layout.members().filter(|node| process::find(node).is_none()) {
            // A removed node exits on its own.
            connect::block_on(removed::record(layout))?;
            ensure!(
                node.is_removed(),
                "node {} exited; the end of {}:\n{}",
                node.id,
                node.log().display(),
                node.log_tail()
            );
        }

        match check_health(layout, &nodes) {
            Ok(()) => match layout.members().find(|node| ports::is_pending(node)) {
                None => return Ok(()),
                Some(node) => last_problem = format!("node {} is still starting", node.id),
            },
            Err(error) => last_problem = format!("{error:#}"),
        }
        process::poll_pause();
    }
    Err(anyhow::anyhow!("the cluster was not ready after {READY_TIMEOUT:?}: {last_problem}"))
}

/// Checks the cluster once. Returns early if a process exits, because the client would keep
/// retrying its request to that node.
fn check_health(layout: &Layout, nodes: &[u64]) -> anyhow::Result<()> {
    let target = layout.context().target();
    let exited = async {
        while layout.members().all(|node| process::find(node).is_some()) {
            tokio::time::sleep(process::POLL_INTERVAL).await;
        }
    };
    connect::block_on(async {
        tokio::select! {
            biased;
            () = exited => Err(anyhow::anyhow!("a node exited")),
            health = connect::check_healthy(&target, nodes) => health,
        }
    })
}

fn down(dir: &Path, purge: bool) -> anyhow::Result<()> {
    let layout = load_existing(dir)?;
    if !purge {
        connect::block_on(removed::record(&layout))?;
    }

    for node in layout.nodes.iter().filter(|node| process::find(node).is_some()) {
        process::terminate(node)?;
    }
    let started_at = now();
    for node in &layout.nodes {
        wait_stopped(node, started_at)?;
    }

    context::forget(&layout.context_name())?;
    if purge {
        layout.remove()?;
    }
    Ok(())
}

fn stop(node: &Node) -> anyhow::Result<()> {
    let pid = process::find(node);
    process::terminate(node)?;
    wait_stopped(node, now())?;
    process::wait_released(pid);
    Ok(())
}

/// Waits for a node that got SIGTERM at `started_at`, and kills it after [`STOP_TIMEOUT`].
fn wait_stopped(node: &Node, started_at: Instant) -> anyhow::Result<()> {
    while process::find(node).is_some() {
        if started_at.elapsed() > STOP_TIMEOUT {
            output::note(&format!("node {} did not stop in time and is killed", node.id));
            process::kill(node)?;
        }
        process::poll_pause();
    }
    Ok(())
}

struct NodeStatus<'a> {
    node: &'a Node,
    pid: Option<u32>,
    state: &'static str,
}

fn status(global: &Global, dir: &Path) -> anyhow::Result<()> {
    let layout = load_existing(dir)?;
    if layout.members().any(|node| process::find(node).is_none()) {
        connect::block_on(removed::record(&layout))?;
    }

    let states: Vec<NodeStatus<'_>> = layout
        .nodes
        .iter()
        .map(|node| {
            let pid = process::find(node);
            let state = match pid {
                Some(pid) if process::is_paused(pid) => "paused",
                Some(_) => "running",
                None if node.is_removed() => "removed",
                None => "stopped",
            };
            NodeStatus { node, pid, state }
        })
        .collect();

    if global.output == Format::Json {
        let rows: Vec<_> = states
            .iter()
            .map(|NodeStatus { node, pid, state }| {
                serde_json::json!({
                    "node": node.id,
                    "state": state,
                    "pid": pid,
                    "client": node.client,
                    "kafka": ports::address(node, KAFKA),
                    "metrics": node.metrics,
                    "console": ports::address(node, HTTP),
                    "schema_registry": ports::address(node, SCHEMA_REGISTRY),
                })
            })
            .collect();
        return output::json(&rows);
    }

    let rows = states.iter().map(|NodeStatus { node, pid, state }| {
        let address = |listener| ports::address(node, listener).unwrap_or_else(|| "-".to_owned());
        vec![
            node.id.to_string(),
            (*state).to_owned(),
            pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
            node.client.to_string(),
            address(KAFKA),
            address(SCHEMA_REGISTRY),
            address(HTTP),
            node.metrics.to_string(),
        ]
    });
    let columns = ["node", "state", "pid", "clients", "kafka", "schemas", "console", "metrics"];
    output::rows(global, &columns, rows)
}

fn with_node(args: &LocalNode, act: fn(&Node) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let layout = load_existing(&args.dir)?;
    let node = layout.nodes.iter().find(|node| node.id == args.node).ok_or_else(|| {
        let message = format!("{} has no node {}", args.dir.display(), args.node);
        Failure::with_code(NOT_FOUND, message)
    })?;
    act(node).with_context(|| format!("node {}", node.id))
}

/// Starts a node. If all other nodes are running, also waits until the cluster is healthy. The
/// cluster cannot become healthy while another node is stopped or paused.
fn start(args: &LocalNode) -> anyhow::Result<()> {
    let layout = load_existing(&args.dir)?;
    connect::block_on(removed::record(&layout))?;
    let earlier_addresses = ports::addresses_of_members(&layout);
    with_node(args, process::start)?;
    let absent_node =
        layout.members().find(|node| node.id != args.node && !process::is_running(node));
    match absent_node {
        None => {
            wait_ready(&layout)?;
            if ports::have_changed(&earlier_addresses, &ports::addresses_of_members(&layout)) {
                output::note("the node has other ports than before:");
                show_ports(&layout);
            }
        }
        Some(absent_node) => note_not_waiting(absent_node.id),
    }
    Ok(())
}

fn note_not_waiting(absent_node: u64) {
    output::note(&format!("started; not waiting for a healthy cluster without node {absent_node}"));
}

fn load_existing(dir: &Path) -> anyhow::Result<Layout> {
    Layout::load(dir)?.ok_or_else(|| {
        let start = command("up", dir);
        let message = format!("no local cluster in {}; start one with `{start}`", dir.display());
        Failure::with_code(NOT_FOUND, message)
    })
}

#[expect(clippy::disallowed_methods, reason = "the command waits for processes in real time")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_health_check_does_not_wait_for_a_node_without_a_process() {
        let home = tempfile::tempdir().unwrap();
        let layout = Layout::create(home.path(), 1, None, false, &[]).unwrap();
        assert_eq!(check_health(&layout, &[1]).unwrap_err().to_string(), "a node exited");
    }

    #[test]
    fn no_node_is_added_to_a_stopped_cluster() {
        let home = tempfile::tempdir().unwrap();
        Layout::create(home.path(), 3, None, false, &[]).unwrap();

        let refused = add(home.path(), &[]).unwrap_err().to_string();

        assert!(refused.contains("`quipu local up --nodes 3 --dir "), "{refused}");
        assert_eq!(load_existing(home.path()).unwrap().nodes.len(), 3);
    }

    #[test]
    fn a_removed_node_is_not_started() {
        let home = tempfile::tempdir().unwrap();
        let layout = Layout::create(home.path(), 3, None, false, &[]).unwrap();
        std::fs::write(layout.nodes[1].removed_file(), "").unwrap();

        assert_eq!(Vec::from_iter(layout.members().map(|node| node.id)), [1, 3]);
        let refused = process::start(&layout.nodes[1]).unwrap_err();
        assert!(refused.to_string().contains("was removed"), "{refused}");
    }

    #[test]
    fn hints_name_the_directory_that_the_command_was_given() {
        assert_eq!(command("down", Path::new(".quipu")), "quipu local down");
        assert_eq!(command("down", Path::new("a b")), "quipu local down --dir 'a b'");
        let missing = load_existing(Path::new("no/such"))
            .expect_err("the directory holds no cluster")
            .to_string();
        assert!(missing.ends_with("`quipu local up --dir no/such`"), "{missing}");
    }
}
