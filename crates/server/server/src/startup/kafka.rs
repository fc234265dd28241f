//! The Kafka ports. They are bound early, so that a port conflict fails the start immediately, and
//! served last.

use anyhow::Context;
use quipu_connections::{Limits, Port};
use quipu_listener::kafka::{self, Address};
use quipu_metadata::KafkaAddresses;
use quipu_runtime::Clock;

use crate::config::{Config, KafkaListener};

/// Binds every configured Kafka port, and returns each with its settings.
pub(super) fn bind(
    config: &Config,
    limits: Limits,
    clock: &Clock,
) -> anyhow::Result<Vec<(Port, kafka::Config)>> {
    let mut ports = Vec::new();
    for listener in &config.listeners.kafka {
        let KafkaListener { name, address, advertise, may_change_port } = listener;
        let socket = super::listen_or_move(*address, *may_change_port)
            .with_context(|| format!("cannot listen on listeners.{name} {address}"))?;
        let bound = Address::from(socket.local_addr()?);
        let settings = kafka::Config {
            listener: name,
            advertised: advertise.clone().unwrap_or(bound),
            creates_topics: config.kafka.creates_topics,
            default_partitions: config.kafka.default_partitions,
            group_initial_delay: config.kafka.group_initial_delay,
            data_dir: config.node.data_dir.display().to_string(),
        };
        ports.push((Port::new(socket, name, limits, clock), settings));
    }
    Ok(ports)
}

/// The addresses that the node publishes in the metadata.
pub(super) fn addresses(ports: &[(Port, kafka::Config)]) -> KafkaAddresses {
    ports.iter().map(|(_, it)| (it.listener.to_owned(), it.advertised.to_string())).collect()
}
