//! Connects to the addresses that the node advertises, until each has worked once. Readiness does
//! not depend on the result, because a load balancer may route only to nodes that are ready.

use std::time::Duration;

use quipu_broker::{Advertised, Broker};
use quipu_runtime::{OnExit, TaskGroup};

use crate::config::Config;

/// The timeout of an attempt, and the pause after it.
const INTERVAL: Duration = Duration::from_secs(2);
/// The failed attempts that are not reported, because the other node may still be starting.
const FAILURES_EXPECTED: u32 = 2;

/// Starts the checks. It omits the addresses that the settings declare to be in another network.
pub(crate) fn check(config: &Config, broker: &Broker, tasks: &TaskGroup) {
    let listeners = &config.listeners;
    let client = Some((Advertised::CLIENT, listeners.client, listeners.client_advertise.clone()));
    let client = client.filter(|(.., address)| !config.http.node_addresses.contains_key(address));
    let kafka = listeners.kafka.iter().find(|it| it.name == "kafka");
    let kafka =
        kafka.and_then(|it| Some((it.name, it.address, it.advertise.as_ref()?.to_string())));

    for (listener, bound, address) in client.into_iter().chain(kafka) {
        if address != bound.to_string() {
            broker.advertised().watch(listener, &address);
            tasks.spawn("advertised", OnExit::Log, connect(broker.clone(), listener, address));
        }
    }

    if listeners.http.is_some() {
        for (advertised, address) in config.http.node_addresses.clone() {
            let connecting = connect_mapped(broker.clone(), advertised, address);
            tasks.spawn("advertised", OnExit::Log, connecting);
        }
    }
}

/// Checks an entry of `http.node-addresses` while its node is alive. The setting may also list nodes
/// that are down or do not exist yet.
async fn connect_mapped(broker: Broker, advertised: String, address: String) {
    let mut failures = 0_u32;
    loop {
        let mut failure = None;
        if broker.peer_at(&advertised).is_some() {
            let Err(error) = quipu_tls::tcp(&address, INTERVAL).await else { break };
            failure = Some(anyhow::Error::from(error).root_cause().to_string());
        }

        failures = if failure.is_some() { failures.saturating_add(1) } else { 0 };
        broker.advertised().note_mapped(&address, failure.filter(|_| failures > FAILURES_EXPECTED));
        tokio::time::sleep(INTERVAL).await;
    }
    broker.advertised().note_mapped(&address, None);
}

async fn connect(broker: Broker, listener: &'static str, address: String) {
    while let Err(error) = quipu_tls::tcp(&address, INTERVAL).await {
        let why = anyhow::Error::from(error).root_cause().to_string();
        if !broker.advertised().note_failure(listener, why) {
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    broker.advertised().confirm(listener, |_| true);
}
