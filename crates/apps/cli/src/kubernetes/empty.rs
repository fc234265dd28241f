//! Ends a hook whose cluster cannot start, because nodes with empty volumes wait for an operator.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quipu_types::health::{EMPTY_DIRECTORY, NO_PERMIT};
use tokio::time::{Instant, sleep};

use super::api::Api;
use super::release::Pod;
use crate::exit::{Failure, UNAVAILABLE};
use crate::{output, readiness};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node may report that there is no permit. It may quote a pod that is being replaced.
const NO_PERMIT_WAIT: Duration = Duration::from_secs(10);
/// How long an empty node may wait for any other reason, such as a machine that is still starting.
const EMPTY_WAIT: Duration = Duration::from_secs(600);

/// Resolves with a node's own reason once that node has waited too long. Cancel-safe.
pub(super) async fn stuck(api: &Api, selector: &str) -> anyhow::Error {
    // By pod and limit, so that the time starts again when the kind of the reason changes.
    let mut waiting_since: BTreeMap<(SocketAddr, Duration), Instant> = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let pods = match api.list(&api.core("pods"), selector).await {
            Ok(pods) => pods,
            // Replicas move without the API, so this must not end the hook's work.
            Err(error) => {
                output::note(&format!("warning: cannot check for empty volumes: {error:#}"));
                continue;
            }
        };

        let previous = std::mem::take(&mut waiting_since);
        for pod in pods.into_iter().map(Pod) {
            let Some(address) = pod.metrics_address() else { continue };
            let Some(problem) = readiness::problem(address).await else { continue };
            let Some(limit) = wait_limit(&problem) else { continue };

            let message = format!("pod {} waits: {problem}", pod.name());
            let since = previous.get(&(address, limit)).copied();
            match since {
                Some(since) if since.elapsed() >= limit => {
                    return Failure::with_code(UNAVAILABLE, message);
                }
                Some(_) => {}
                None => output::note(&message),
            }
            waiting_since.insert((address, limit), since.unwrap_or_else(Instant::now));
        }
    }
}

fn wait_limit(problem: &str) -> Option<Duration> {
    if problem.contains(NO_PERMIT) {
        return Some(NO_PERMIT_WAIT);
    }
    problem.starts_with(EMPTY_DIRECTORY).then_some(EMPTY_WAIT)
}
