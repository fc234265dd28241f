//! The schema registry's ports in a local cluster. As with the Kafka ports, a node's settings name
//! its preferred port, and the node writes its actual URL to a file.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context;

use super::kafka::Ports;
use super::layout::{Layout, Node, put};

const FIRST_PORT: u16 = 8081;

/// Adds a port to the settings of every node that lacks `listeners.schema-registry`: the first free
/// port from 8081, or the second port after the node's metrics port.
pub(super) fn assign_ports(layout: &Layout, ports: Ports) -> anyhow::Result<()> {
    let (mut taken, mut lacking) = (Vec::new(), Vec::new());
    for node in &layout.nodes {
        let root = node.settings()?;
        let listeners = root.get("listeners").and_then(toml::Value::as_table);
        let values = listeners.into_iter().flat_map(toml::Table::values);
        taken.extend(values.filter_map(|value| value.as_str()?.parse::<SocketAddr>().ok()));
        if !listeners.is_some_and(|listeners| listeners.contains_key("schema-registry")) {
            lacking.push((node, root));
        }
    }
    let mut free = (FIRST_PORT..=u16::MAX)
        .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .filter(|address| !taken.contains(address) && TcpListener::bind(address).is_ok());
    for (node, mut root) in lacking {
        let address = match ports {
            Ports::Usual => free.next().context("no port is free for the schema registry")?,
            Ports::AfterMetrics => SocketAddr::new(node.metrics.ip(), node.metrics.port() + 2),
        };
        put(&mut root, "listeners.schema-registry", address.to_string().into())?;
        std::fs::write(node.config(), toml::to_string(&root)?)?;
    }
    Ok(())
}

/// The URL at which the node served the registry after its last start, if its port was open.
pub(super) fn url(node: &Node) -> Option<String> {
    let text = std::fs::read_to_string(node.schema_registry_file()).ok()?;
    text.split_whitespace().next().map(str::to_owned)
}
