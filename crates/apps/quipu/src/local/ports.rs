//! The ports of a local cluster for Kafka clients, the schema registry and the console.
//!
//! Other programs, `quipu dev` and other local clusters compete for their usual numbers. A node's
//! settings therefore name only its preferred ports. The node takes a free one if a port is in use
//! when it starts, and writes each actual address to a file with the name of the listener.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context;
use quipu_cli::args::quoted;

use super::layout::{Layout, Node, put};
use crate::cert::Bundle;

pub(super) const KAFKA: &str = "kafka";
pub(super) const SCHEMA_REGISTRY: &str = "schema-registry";
pub(super) const HTTP: &str = "http";

/// The listeners with their usual ports, in the order in which they get ports.
pub(super) const USUAL: [(&str, u16); 3] = [(KAFKA, 9092), (SCHEMA_REGISTRY, 8081), (HTTP, 8080)];

/// How a node's ports are chosen.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ports {
    /// The first free ports from the usual ones.
    Usual,
    /// The ports after the node's metrics port.
    AfterMetrics,
}

/// Adds the listeners that the settings of a node lack.
pub(super) fn assign(layout: &Layout, ports: Ports) -> anyhow::Result<()> {
    let mut roots = layout.nodes.iter().map(Node::settings).collect::<anyhow::Result<Vec<_>>>()?;
    let listeners = roots.iter().filter_map(|root| root.get("listeners")?.as_table());
    let mut taken: Vec<SocketAddr> = listeners
        .flat_map(toml::Table::values)
        .filter_map(|it| it.as_str()?.parse().ok())
        .collect();

    for (distance, (name, usual)) in (1..).zip(USUAL) {
        let nodes = layout.nodes.iter().zip(&mut roots);
        for (node, root) in nodes.filter(|(_, root)| get(root, "listeners", name).is_none()) {
            let address = match ports {
                Ports::Usual => (usual..=u16::MAX)
                    .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
                    .find(|address| !taken.contains(address) && TcpListener::bind(address).is_ok())
                    .with_context(|| format!("no port is free for listeners.{name}"))?,
                Ports::AfterMetrics => (node.metrics.ip(), node.metrics.port() + distance).into(),
            };
            taken.push(address);

            put(root, &format!("listeners.{name}"), address.to_string().into())?;
            if name == KAFKA {
                put_kafka_defaults(root)?;
            }
            std::fs::write(node.config(), toml::to_string(root)?)?;
        }
    }
    Ok(())
}

/// Sets the Kafka settings that `quipu dev` has by default, unless the node has its own values.
fn put_kafka_defaults(root: &mut toml::Table) -> anyhow::Result<()> {
    for (key, value) in [("create-topics", "true"), ("group-initial-delay", "0s")] {
        if get(root, "kafka", key).is_none() {
            put(root, &format!("kafka.{key}"), value.into())?;
        }
    }
    Ok(())
}

fn get<'a>(root: &'a toml::Table, section: &str, key: &str) -> Option<&'a toml::Value> {
    root.get(section)?.get(key)
}

/// Whether the node was started and has not yet written its addresses.
pub(super) fn is_pending(node: &Node) -> bool {
    node.kafka_file().metadata().is_ok_and(|file| file.len() == 0)
}

/// The address or URL of a listener after the node's last start, if its port was open.
pub(super) fn address(node: &Node, listener: &str) -> Option<String> {
    let text = std::fs::read_to_string(node.dir.join(listener)).ok()?;
    text.split_whitespace().next().map(str::to_owned)
}

/// The [`address`] of each listener of each member.
pub(super) fn addresses_of_members(layout: &Layout) -> Vec<Option<String>> {
    layout.members().flat_map(|node| USUAL.map(|(listener, _)| address(node, listener))).collect()
}

/// Whether a listener has lost its address. A node that was killed while it started had none.
pub(super) fn have_changed(earlier: &[Option<String>], now: &[Option<String>]) -> bool {
    earlier.iter().zip(now).any(|(earlier, now)| earlier.is_some() && earlier != now)
}

/// The line with the console's URL. `login` is the command that connects to the cluster, if the
/// console needs a login.
pub(crate) fn console_line(url: &str, login: Option<&str>) -> String {
    let hint = login.map(|quipu| format!("   log in with the token from: {quipu} access login"));
    format!("console {url}{}", hint.unwrap_or_default())
}

/// Describes how a Kafka client logs in to a cluster on this machine. `quipu` is the command that
/// connects to the cluster.
pub(crate) fn kafka_login_hint(quipu: &str, servers: &str, admin: &Bundle) -> String {
    format!(
        "Kafka clients log in with SASL PLAIN or SCRAM over TLS; the password is a token:\n  \
         kcat -L -b {servers} -X security.protocol=SASL_SSL -X sasl.mechanism=PLAIN \\\n    \
         -X ssl.ca.location={} \\\n    \
         -X sasl.username=admin -X sasl.password=\"$({quipu} token create --user admin)\"",
        quoted(&admin.ca().to_string_lossy())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(layout: &Layout) -> Vec<String> {
        let address = |node: &Node| {
            let root = node.settings().unwrap();
            get(&root, "listeners", "kafka").unwrap().as_str().unwrap().to_owned()
        };
        layout.nodes.iter().map(address).collect()
    }

    #[test]
    fn a_port_has_changed_only_if_it_was_known() {
        for (earlier, now, expected) in [
            (Some(":9092"), Some(":9092"), false),
            (None, Some(":9092"), false),
            (Some(":9092"), Some(":9093"), true),
            (Some(":9092"), None, true),
        ] {
            let [earlier, now] = [earlier, now].map(|address| [address.map(str::to_owned)]);
            assert_eq!(have_changed(&earlier, &now), expected, "{earlier:?} {now:?}");
        }
    }

    #[test]
    fn no_two_listeners_get_the_same_port() {
        let home = tempfile::tempdir().unwrap();
        let mut seen = std::collections::BTreeSet::new();
        for node in Layout::create(home.path(), 3, None, false, &[]).unwrap().nodes {
            let root = node.settings().unwrap();
            seen.extend(root["listeners"].as_table().unwrap().values().map(ToString::to_string));
        }
        assert_eq!(seen.len(), 3 * 6);
    }

    #[test]
    fn added_nodes_get_unused_ports_and_keep_their_own_settings() {
        let home = tempfile::tempdir().unwrap();
        let mut layout = Layout::create(home.path(), 2, Some(20_000), false, &[]).unwrap();
        layout.add(&["kafka.create-topics=false".to_owned()]).unwrap();
        layout.add(&["listeners.kafka=".to_owned()]).unwrap();

        let expected = ["127.0.0.1:20003", "127.0.0.1:20013", "127.0.0.1:20023", ""];
        assert_eq!(addresses(&layout), expected);
        let root = layout.nodes[2].settings().unwrap();
        assert_eq!(root["kafka"]["create-topics"].as_str(), Some("false"));
    }

    #[test]
    fn a_node_added_with_the_usual_ports_takes_no_port_of_a_stopped_node() {
        let home = tempfile::tempdir().unwrap();
        let first_port = None;
        let mut layout = Layout::create(home.path(), 2, first_port, false, &[]).unwrap();
        let before = addresses(&layout);

        layout.add(&["kafka.create-topics=false".to_owned()]).unwrap();
        layout.add(&["listeners.kafka=".to_owned()]).unwrap();

        let after = addresses(&layout);
        assert_eq!(after[..2], before[..], "a stopped node keeps its port");
        assert!(after[2].parse::<SocketAddr>().is_ok(), "{after:?}");
        assert!(!before.contains(&after[2]), "{after:?}");
        assert_eq!(after[3], "");
        let root = layout.nodes[2].settings().unwrap();
        assert_eq!(root["kafka"]["create-topics"].as_str(), Some("false"));

        assign(&layout, Ports::Usual).unwrap();
        assert_eq!(addresses(&layout), after, "assigning again changes nothing");
    }
}
