//! A copy of a node's data directory, run with its own addresses.

use std::process::Command;

use anyhow::{Result, ensure};
use quipu_runtime::free_ports;
use quipu_testkit::NodeProcess;

use crate::cluster::membership::grown::setting;

pub(crate) struct Copy {
    pub(crate) process: NodeProcess,
    /// The copy's peer address.
    pub(crate) peer: String,
}

impl Copy {
    /// Copies a node's current state without starting the copy.
    pub(crate) fn of(node: &NodeProcess) -> Result<Self> {
        let dir = node.dir().with_extension("copy");
        std::fs::create_dir_all(&dir)?;
        let copied =
            Command::new("cp").arg("-r").arg(node.dir().join("data")).arg(&dir).status()?;
        ensure!(copied.success(), "cp: {copied}");
        let ports = free_ports(3)?;
        let peer = ports[1].to_string();
        let (id, own) = (node.id(), setting(node, "listeners.peer")?);
        let list = setting(node, "cluster.bootstrap")?;
        let flags = vec![
            format!("node.id={id}"),
            format!("cluster.bootstrap={}", list.replace(&own, &peer)),
            format!("listeners.client={}", ports[0]),
            format!("listeners.peer={peer}"),
            format!("listeners.metrics={}", ports[2]),
            "journal.file-bytes=4MiB".to_owned(),
            "storage.min-free=64MiB".to_owned(),
            "log.format=text".to_owned(),
        ];
        Ok(Self { process: NodeProcess::new(id, dir, ports[0], ports[2], flags), peer })
    }
}
