//! The standard gRPC health service, kept in sync with the broker's readiness.

use std::time::Duration;

use quipu_broker::Broker;
use quipu_proto::v1;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// Interval between checks of the broker's readiness.
const INTERVAL: Duration = Duration::from_millis(500);
/// The service name under which the health protocol reports on the whole server.
const WHOLE_SERVER: &str = "";

/// Publishes the broker's readiness, for each service and for the whole server, until cancelled.
pub(super) async fn publish(broker: Broker, reporter: HealthReporter) {
    let services = [
        WHOLE_SERVER,
        v1::log_server::SERVICE_NAME,
        v1::admin_server::SERVICE_NAME,
        v1::groups_server::SERVICE_NAME,
        v1::cluster_server::SERVICE_NAME,
    ];
    loop {
        let is_ready = broker.ready_problems().is_empty();
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in services {
            reporter.set_service_status(service, status).await;
        }
        quipu_runtime::grid::sleep(INTERVAL).await;
    }
}
