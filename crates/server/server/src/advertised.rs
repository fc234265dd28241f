//! Connects to the addresses that the node advertises, until each has worked once. Readiness does
//! not depend on the result, because a load balancer may route only to nodes that are ready.

use std::net::SocketAddr;
use std::time::Duration;

use quipu_broker::{Advertised, Broker};
use quipu_runtime::{OnExit, TaskGroup};

use crate::config::Config;

/// The timeout of an attempt, and the pause after it.
const INTERVAL: Duration = Duration::from_secs(2);
/// The number of failed connections to a target of `http.node-addresses` that are not reported,
/// because the other node may still be starting.
const FAILURES_EXPECTED: u32 = 2;

/// Starts the checks. It omits the addresses that the settings declare to be in another network.
pub(crate) fn check(config: &Config, broker: &Broker, tasks: &TaskGroup) {
    let listeners = &config.listeners;
    if !config.http.node_addresses.contains_key(&listeners.client_advertise) {
        let advertised = listeners.client_advertise.clone();
        check_listener(broker, Advertised::CLIENT, listeners.client, advertised, tasks);
    }

    // `kafka-external` is not checked. Its address is for another network, and need not be
    // reachable from this node.
    if let Some(kafka) = listeners.kafka.iter().find(|listener| listener.name == "kafka")
        && let Some(advertised) = &kafka.advertise
    {
        check_listener(broker, kafka.name, kafka.address, advertised.to_string(), tasks);
    }

    if listeners.http.is_some() {
        for (advertised, address) in config.http.node_addresses.clone() {
            let connecting = connect_mapped(broker.clone(), advertised, address);
            tasks.spawn("advertised", OnExit::Log, connecting);
        }
    }
}

/// Starts the check of a listener, unless it advertises the address to which it is bound.
fn check_listener(
    broker: &Broker,
    listener: &'static str,
    bound: SocketAddr,
    advertised: String,
    tasks: &TaskGroup,
) {
    if advertised != bound.to_string() {
        broker.advertised().watch(listener, &advertised);
        tasks.spawn("advertised", OnExit::Log, connect(broker.clone(), listener, advertised));
    }
}

/// Checks an entry of `http.node-addresses` while its node is alive. The setting may also list nodes
/// that are down or do not exist yet.
async fn connect_mapped(broker: Broker, advertised: String, address: String) {
    let mut failures = 0_u32;
    loop {
        let mut reported_failure = None;
        if broker.peer_at(&advertised).is_some() {
            let Err(error) = quipu_tls::tcp(&address, INTERVAL).await else { break };
            failures = failures.saturating_add(1);
            if failures > FAILURES_EXPECTED {
                reported_failure = Some(anyhow::Error::from(error).root_cause().to_string());
            }
        } else {
            failures = 0;
        }

        broker.advertised().set_mapped_failure(&address, reported_failure);
        tokio::time::sleep(INTERVAL).await;
    }
    broker.advertised().set_mapped_failure(&address, None);
}

async fn connect(broker: Broker, listener: &'static str, address: String) {
    while let Err(error) = quipu_tls::tcp(&address, INTERVAL).await {
        let why = anyhow::Error::from(error).root_cause().to_string();
        let is_unconfirmed = broker.advertised().record_failure(listener, why);
        if !is_unconfirmed {
            // A client has used the address in the meantime.
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    broker.advertised().confirm(listener, |_| true);
}
