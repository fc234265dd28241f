//! Shutdown signals.

/// Resolves when this process receives Ctrl-C from a terminal, or SIGTERM, which systemd,
/// containers and Kubernetes send. Pass the future to `quipu_worker::Worker::run_until` or
/// [`crate::Consumer::run_until`] so that the consumer leaves its group before the process exits.
/// Otherwise its partitions are not reassigned until its session times out.
///
/// Must be awaited inside a runtime. After the first call, these signals no longer terminate the
/// process.
pub async fn stop_signal() {
    tokio::select! {
        () = received(tokio::signal::ctrl_c()) => {}
        () = terminated() => {}
    }
}

/// Waits for the signal, or forever if its handler cannot be installed.
async fn received(signal: impl Future<Output = std::io::Result<()>>) {
    if signal.await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(unix)]
async fn terminated() {
    use tokio::signal::unix::{SignalKind, signal};

    match signal(SignalKind::terminate()) {
        Ok(mut signals) => drop(signals.recv().await),
        Err(_) => std::future::pending().await,
    }
}

#[cfg(not(unix))]
async fn terminated() {
    std::future::pending().await
}
