//! Apache Kafka: three nodes, each broker and controller (KRaft).

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use quipu_runtime::free_ports;

use super::{Cluster, NODES, Server};
use crate::fetch;
use crate::shell::run;

const READY_WAIT: Duration = Duration::from_secs(120);
const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qg";
/// With these timeouts, a suspension changes neither the leaders nor the in-sync replicas.
const LONG_TIMEOUTS: &str = "broker.session.timeout.ms=86400000\n\
                             replica.lag.time.max.ms=86400000\n\
                             controller.quorum.fetch.timeout.ms=86400000\n";

pub(super) fn start(cluster: &mut Cluster, may_be_suspended: bool) -> Result<()> {
    let jars = fetch::kafka()?;
    let class_path = format!("{}/*", jars.display());
    let java = PathBuf::from("java");
    cluster.version = jars.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let ports = free_ports(2 * NODES)?;
    let voters: Vec<String> = (1..=NODES)
        .zip(ports.iter().skip(1).step_by(2))
        .map(|(id, controller)| format!("{id}@{controller}"))
        .collect();
    for (id, ports) in (1..=NODES).zip(ports.chunks(2)) {
        let dir = cluster.dir_of(id)?;
        let (clients, controller) = (ports[0], ports[1]);
        let logs: Vec<_> =
            std::iter::once(dir.join("data")).chain(cluster.second_dir_of(id)?).collect();
        // With the default intervals of retention, a saturating load would fill the disk first.
        let text = format!(
            "process.roles=broker,controller\n\
             node.id={id}\n\
             controller.quorum.voters={}\n\
             listeners=PLAINTEXT://{clients},CONTROLLER://{controller}\n\
             controller.listener.names=CONTROLLER\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n\
             log.dirs={}\n\
             log.retention.check.interval.ms=5000\n\
             log.segment.delete.delay.ms=100\n\
             log.initial.task.delay.ms=1000\n\
             group.initial.rebalance.delay.ms=0\n\
             default.replication.factor=3\n\
             min.insync.replicas=2\n\
             offsets.topic.replication.factor=3\n\
             auto.create.topics.enable=false\n{}",
            voters.join(","),
            logs.iter().map(|it| it.to_string_lossy()).collect::<Vec<_>>().join(","),
            if may_be_suspended { LONG_TIMEOUTS } else { "" }
        );
        cluster.log_dirs.extend(logs);
        let config = dir.join("server.properties");
        cluster.configure(&config, text)?;
        let mut format = Command::new(&java);
        format.current_dir(&dir).args(["-cp", &class_path, "kafka.tools.StorageTool", "format"]);
        run(format.args(["-t", CLUSTER_ID, "-c", "server.properties"])).context("format")?;
        let args = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-cp", &class_path, "kafka.Kafka"];
        let server = Server::new(format!("kafka {id}"), &java, &dir).args(args);
        cluster.launch(server.args(["server.properties"]))?;
        cluster.addresses.push(clients.to_string());
    }
    cluster.wait(READY_WAIT, Cluster::accepts_connections)
}
