//! What `rules run`, `sink run` and `outbox run` share: the port for metrics and probes, the wait at
//! the start, and the stop.

mod metrics;
mod status;

use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use quipu_client::{Client, stop_signal};
use quipu_events::{ServiceState, serve_health};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::metrics::describe_metrics;
use self::status::{Obstacle, Status};
use crate::args::{ComponentArgs, Global};
use crate::connect::{self, Target};
use crate::exit::Failure;
use crate::{context, output};

const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const START_PAUSE: Duration = Duration::from_secs(2);

/// A command that runs beside the nodes until it is stopped.
pub(crate) struct Component<'a> {
    service: &'a str,
    args: &'a ComponentArgs,
    prometheus: PrometheusHandle,
    status: watch::Sender<Status>,
}

impl<'a> Component<'a> {
    /// Installs the recorder, so register the component's own series after this.
    pub(crate) fn new(
        kind: &str,
        service: &'a str,
        args: &'a ComponentArgs,
    ) -> anyhow::Result<Self> {
        let prometheus = metrics::install(kind, service)?;
        Ok(Self { service, args, prometheus, status: watch::Sender::new(Status::default()) })
    }

    /// Opens the port, connects, and calls `work`, which must use [`Self::observe`] and
    /// [`Self::stop_requested`]. Until its state has left `Starting`, a stop drops it, and
    /// `--wait` repeats it after an error.
    pub(crate) fn run(
        &self,
        global: &Global,
        work: impl AsyncFn(Client) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let target = context::target(global)?;
        let status = self.status.subscribe();
        let probe = move || status.borrow().readiness();
        let prometheus = self.prometheus.clone();
        let render = Arc::new(move || prometheus.render());

        connect::block_on(Box::pin(async {
            let listener = listen(self.args.metrics.as_deref()).await?;
            tokio::select! {
                () = self.handle_stop() => Ok(()),
                never = self.report() => match never {},
                never = serve_health(listener, probe, Some(render)) => match never {},
                result = Box::pin(self.start(&target, work)) => result,
            }
        }))
    }

    /// Sets where the state of the work is read.
    pub(crate) fn observe(&self, state: impl Fn() -> ServiceState + Send + Sync + 'static) {
        self.status.send_modify(|status| status.observe(Box::new(state)));
    }

    /// Resolves when the work must finish.
    pub(crate) async fn stop_requested(&self) {
        let mut status = self.status.subscribe();
        drop(status.wait_for(|status| status.is_stopping).await);
    }

    async fn start(
        &self,
        target: &Target,
        work: impl AsyncFn(Client) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut last_note = String::new();
        loop {
            let (obstacle, error) = match Box::pin(target.builder(self.service).connect()).await {
                Ok(client) => {
                    let Err(error) = Box::pin(work(client)).await else { return Ok(()) };
                    (Obstacle::of_work(&error), error)
                }
                Err(error) => (Some(Obstacle::of_connection(&error)), anyhow::Error::from(error)),
            };

            let may_wait = self.args.wait && !self.has_started();
            let Some(obstacle) = obstacle.filter(|_| may_wait) else { return Err(error) };
            self.status.send_modify(|status| status.wait_for(obstacle));

            let note = format!("waiting to start: {error:#}");
            if note != last_note {
                output::note(&note);
                last_note = note;
            }
            sleep(START_PAUSE).await;
        }
    }

    fn has_started(&self) -> bool {
        self.status.send_modify(Status::refresh);
        self.status.borrow().has_started
    }

    /// Passes a signal on to the work. Resolves if the work has not started, so has nothing to finish.
    async fn handle_stop(&self) {
        stop_signal().await;
        if self.has_started() {
            self.status.send_modify(|status| status.is_stopping = true);
            std::future::pending::<()>().await;
        }
    }

    async fn report(&self) -> ! {
        loop {
            self.status.send_modify(Status::refresh);
            metrics::report(self.service, &self.status.borrow());
            // The samples of histograms would otherwise accumulate until the next scrape.
            self.prometheus.run_upkeep();
            sleep(REPORT_INTERVAL).await;
        }
    }
}

/// Binds the address of `--metrics`.
async fn listen(address: Option<&str>) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    TcpListener::bind(address).await.map(Some).map_err(|error| {
        Failure::usage(format!(
            "--metrics: cannot listen on {address:?}: {error}; use a free address such as \
             127.0.0.1:9464"
        ))
    })
}
