//! The Kafka ports of a local cluster.
//!
//! Kafka brokers, `quipu dev` and other local clusters compete for the ports from 9092. A node's
//! settings therefore name only its preferred port. The node takes a free one if that port is in
//! use when it starts, and writes its actual address to a file.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context;
use quipu_cli::args::quoted;

use super::layout::{Layout, Node, put};
use crate::cert::Bundle;

const FIRST_PORT: u16 = 9092;

/// How a node's ports for Kafka clients and for the schema registry are chosen.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ports {
    /// The first free ports from 9092 and from 8081.
    Usual,
    /// The two ports after the node's metrics port.
    AfterMetrics,
}

/// Adds a Kafka port to the settings of every node that lacks `listeners.kafka`. Returns the number
/// of those nodes.
pub(super) fn assign_ports(layout: &Layout, ports: Ports) -> anyhow::Result<usize> {
    let mut taken: Vec<SocketAddr> =
        layout.nodes.iter().flat_map(|node| [node.client, node.peer, node.metrics]).collect();
    let mut lacking = Vec::new();
    for node in &layout.nodes {
        let root = node.settings()?;
        match get(&root, "listeners", "kafka") {
            Some(value) => {
                taken.extend(value.as_str().and_then(|it| it.parse::<SocketAddr>().ok()))
            }
            None => lacking.push((node, root)),
        }
    }
    let mut free = (FIRST_PORT..=u16::MAX)
        .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .filter(|address| !taken.contains(address) && TcpListener::bind(address).is_ok());
    let count = lacking.len();
    for (node, mut root) in lacking {
        let address = match ports {
            Ports::Usual => free.next().context("no port is free for Kafka clients")?,
            Ports::AfterMetrics => SocketAddr::new(node.metrics.ip(), node.metrics.port() + 1),
        };
        put(&mut root, "listeners.kafka", address.to_string().into())?;
        // The same defaults as in `quipu dev`.
        for (key, value) in [("create-topics", "true"), ("group-initial-delay", "0s")] {
            if get(&root, "kafka", key).is_none() {
                put(&mut root, &format!("kafka.{key}"), value.into())?;
            }
        }
        std::fs::write(node.config(), toml::to_string(&root)?)?;
    }
    Ok(count)
}

fn get<'a>(root: &'a toml::Table, section: &str, key: &str) -> Option<&'a toml::Value> {
    root.get(section)?.get(key)
}

/// Whether the node was started and has not yet written its address.
pub(super) fn is_pending(node: &Node) -> bool {
    node.kafka_file().metadata().is_ok_and(|file| file.len() == 0)
}

/// The Kafka address that the node advertised at its last start, if its port was open.
pub(super) fn address(node: &Node) -> Option<String> {
    let text = std::fs::read_to_string(node.kafka_file()).ok()?;
    text.split_whitespace().next().map(str::to_owned)
}

/// Describes how a Kafka client logs in to a cluster on this machine. `quipu` is the command that
/// connects to the cluster.
pub(crate) fn login_hint(quipu: &str, servers: &str, admin: &Bundle) -> String {
    format!(
        "Kafka clients log in with SASL PLAIN over TLS; the password is a token of the user:\n  \
         kcat -L -b {servers} -X security.protocol=SASL_SSL -X sasl.mechanism=PLAIN \\\n    \
         -X ssl.ca.location={} \\\n    \
         -X sasl.username=admin -X sasl.password=\"$({quipu} token create --for admin)\"",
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
    fn nodes_of_an_earlier_release_and_added_nodes_get_unused_ports() {
        let home = tempfile::tempdir().unwrap();
        let mut layout = Layout::create(home.path(), 2, Some(20_000), false, &[]).unwrap();
        assert_eq!(addresses(&layout), ["127.0.0.1:20003", "127.0.0.1:20013"]);
        std::fs::write(layout.nodes[1].config(), "[kafka]\ncreate-topics = false\n").unwrap();
        assert_eq!(assign_ports(&layout, Ports::Usual).unwrap(), 1);
        let root = layout.nodes[1].settings().unwrap();
        assert_eq!(get(&root, "kafka", "create-topics"), Some(&toml::Value::Boolean(false)));
        layout.add(&[]).unwrap();
        layout.add(&["listeners.kafka=".to_owned()]).unwrap();
        let found = addresses(&layout);
        assert_eq!([found[0].as_str(), found[3].as_str()], ["127.0.0.1:20003", ""]);
        assert_ne!(found[1], found[2], "a stopped node keeps its port");
        assert_eq!(assign_ports(&layout, Ports::Usual).unwrap(), 0);
    }
}
