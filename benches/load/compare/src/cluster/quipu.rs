//! Quipu with default settings, except for those given on the command line.

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_runtime::free_ports;

use super::{Cluster, NODES, Server, System};
use crate::http;
use crate::options::Options;
use crate::shell::run;

const READY_WAIT: Duration = Duration::from_secs(60);
/// The ports of a node: client, peer, metrics and Kafka.
const PORTS: usize = 4;

pub(super) fn start(cluster: &mut Cluster, options: &Options) -> Result<()> {
    let program = std::path::absolute(&options.quipu_bin)?;
    ensure!(
        program.is_file(),
        "{} does not exist; set QUIPU_BIN to the path of the quipu binary",
        program.display()
    );
    cluster.version = run(std::process::Command::new(&program).arg("--version"))?.trim().to_owned();
    let ports = free_ports(PORTS * NODES)?;
    let peers: Vec<String> = (1..=NODES)
        .zip(ports.iter().skip(1).step_by(PORTS))
        .map(|(id, peer)| format!("{id}@{peer}"))
        .collect();
    for (id, ports) in (1..=NODES).zip(ports.chunks(PORTS)) {
        let dir = cluster.dir_of(id)?;
        if let Some(journal) = cluster.second_dir_of(id)? {
            std::fs::create_dir(dir.join("data"))?;
            std::os::unix::fs::symlink(journal, dir.join("data/journal"))?;
        }
        let mut settings = vec![
            format!("node.id={id}"),
            format!("node.data-dir={}", dir.join("data").display()),
            format!("cluster.bootstrap={}", peers.join(",")),
            format!("listeners.client={}", ports[0]),
            format!("listeners.peer={}", ports[1]),
            format!("listeners.metrics={}", ports[2]),
        ];
        if cluster.system == System::QuipuInterval {
            settings.push("journal.flush=10ms".to_owned());
        }
        let mut address = ports[0];
        if cluster.system == System::QuipuKafka {
            address = ports[3];
            settings.push(format!("listeners.kafka={address}"));
            // Kafka gets the same setting.
            settings.push("kafka.group-initial-delay=0s".to_owned());
        }
        settings.extend(options.quipu_set.iter().cloned());
        let args = settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]);
        let server = Server::new(format!("quipu {id}"), &program, &dir).args(["serve"]);
        cluster.launch(server.args(args))?;
        cluster.addresses.push(address.to_string());
        cluster.metrics.push(ports[2].to_string());
    }
    cluster.wait(READY_WAIT, |cluster| {
        for address in &cluster.metrics {
            http::get(address, "/health/cluster")?;
        }
        Ok(())
    })
}
