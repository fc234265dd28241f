//! Distinguishes a slow node from an unresponsive one.
//!
//! A response may be late because it is large, or because it waits for a commit. In the first case
//! parts of it arrive, and in the second the node responds to a probe.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use parking_lot::Mutex;
use quipu_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::codegen::Service;

use crate::channels;
use crate::transport::Channel;

/// How long a response is awaited before the first probe, and the pause between probes.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// When the node of one call or stream last showed that it is alive. Clones share the time.
#[derive(Clone, Debug)]
pub(crate) struct Liveness(Arc<Mutex<Instant>>);

impl Liveness {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(crate) fn silent_for(&self) -> Duration {
        self.0.lock().elapsed()
    }

    fn record(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Wraps a connection, so that each frame of a response ends the silence.
    pub(crate) fn observe(&self, channel: Channel) -> Channel {
        let liveness = self.clone();
        Channel::new(move |request| {
            let liveness = liveness.clone();
            let calling = channel.clone().call(request);
            Box::pin(async move {
                let response = calling.await?;
                Ok(response.map(|body| liveness.observe_body(body)))
            })
        })
    }

    fn observe_body(self, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| {
            self.record();
            frame
        }))
    }

    /// Probes the node once.
    pub(crate) async fn probe(&self, channel: Channel) {
        if is_alive(channel).await {
            self.record();
        }
    }

    /// Probes the node, and resolves when it has been silent for `silence_max`.
    pub(crate) async fn lost(&self, channel: Channel, silence_max: Duration) {
        let silent_for = || self.silent_for().min(channel.probes.silent_for());
        let silence = async {
            while silent_for() < silence_max {
                sleep(silence_max.saturating_sub(silent_for())).await;
            }
        };
        tokio::select! {
            biased;
            never = keep_probing(&channel) => match never {},
            () = silence => {}
        }
    }
}

/// The probes of one connection. Its calls share them, so that many late calls do not multiply the
/// load on a slow node.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    sent_at: Mutex<Option<Instant>>,
    alive_at: Mutex<Option<Instant>>,
}

impl Probes {
    pub(crate) fn record_alive(&self) {
        *self.alive_at.lock() = Some(Instant::now());
    }

    fn silent_for(&self) -> Duration {
        self.alive_at.lock().map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Whether a probe is due. The caller must then send it.
    fn claim(&self) -> bool {
        let mut sent_at = self.sent_at.lock();
        let is_due = sent_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
        if is_due {
            *sent_at = Some(Instant::now());
        }
        is_due
    }
}

async fn keep_probing(channel: &Channel) -> ! {
    loop {
        sleep(PROBE_INTERVAL).await;
        if channel.probes.claim() && is_alive(channel.clone()).await {
            channel.probes.record_alive();
        }
    }
}

/// Makes a call that needs no permission, quota or flush. It must use the connection of the late
/// request, which may be the only broken one. An isolated node counts as silent, because it cannot
/// commit.
async fn is_alive(channel: Channel) -> bool {
    let result = channels::send(channel, v1::MetadataRequest::default()).await;
    result.is_ok_and(|response| !response.is_isolated)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::future::join_all;
    use http_body_util::Full;
    use tonic::codegen::http::{Request, Response};

    use super::*;

    const SILENCE: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn a_node_that_ignores_probes_is_lost_after_the_limit() {
        let paused = Channel::new(|_| Box::pin(std::future::pending()));
        let liveness = Liveness::new();
        liveness.lost(paused, SILENCE).await;
        assert_eq!(liveness.silent_for().as_secs(), SILENCE.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn the_calls_of_a_connection_share_their_probes() {
        let probes = Arc::new(Mutex::new(0_u64));
        let counter = Arc::clone(&probes);
        let channel = Channel::new(move |_| {
            *counter.lock() += 1;
            Box::pin(std::future::pending())
        });
        let calls: Vec<_> = std::iter::repeat_with(Liveness::new).take(20).collect();
        join_all(calls.iter().map(|call| call.lost(channel.clone(), SILENCE))).await;
        let sent = *probes.lock();
        assert!((1..=SILENCE.as_secs()).contains(&sent), "{sent} probes");
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_of_a_response_ends_the_silence() {
        let channel = Channel::new(|_| {
            let body = Body::new(Full::new(Bytes::from_static(b"part")));
            Box::pin(std::future::ready(Ok(Response::new(body))))
        });
        let liveness = Liveness::new();
        let response = liveness.observe(channel).call(Request::new(Body::empty())).await.unwrap();
        sleep(SILENCE).await;
        assert!(response.into_body().frame().await.is_some());
        assert_eq!(liveness.silent_for(), Duration::ZERO);
    }
}
