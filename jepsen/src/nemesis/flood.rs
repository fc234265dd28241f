//! Floods all ports of a node with more idle connections than it may have open files, and with
//! connections that send garbage. Clients must not be affected, and no resources may leak.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_runtime::Rng;
use quipu_testkit::until;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use super::kill::{kill_at_once, start_again};
use super::{Fault, Hit, World};

/// The node's limit of open files.
const FILES_MAX: u64 = 1_024;
/// Number of idle connections per port. In total they exceed `FILES_MAX`.
const SILENT: usize = 500;
/// Timeout for establishing one connection.
const CONNECT_WAIT: Duration = Duration::from_millis(500);
/// Pause between two connections that send garbage.
const PACE: Duration = Duration::from_millis(100);
/// Payloads in protocols that the port does not support, or in no protocol at all.
const NONSENSE: [&[u8]; 4] = [
    b"GET / HTTP/1.1\r\nhost: q\r\n\r\n",
    b"\x16\x03\x01\x00\xf8\x01\x00\x00\xf4\x03\x03",
    b"quipu x1\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
    b"",
];
/// The timeout for a node to close the leftover connections (`TIDY_WAIT`), and the number of extra
/// sockets that it may keep open afterwards (`SPARE`).
const TIDY_WAIT: Duration = Duration::from_secs(60);
const SPARE: u64 = 64;

/// Connections from an address that no real client uses. Healing restarts all nodes.
#[derive(Debug, Default)]
pub(super) struct Flood {
    hit: Option<u64>,
    /// The node's open sockets before the flood. `None` if the flood has not begun.
    sockets_before: Option<u64>,
    silent: Vec<TcpStream>,
    noise: JoinSet<()>,
}

impl Fault for Flood {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let node = world.leader()?;
            // The suite's own ends of the connections count against its limit of open files.
            let own = getrlimit(Resource::Nofile);
            setrlimit(Resource::Nofile, Rlimit { current: own.maximum, ..own })?;
            kill_at_once(&[node], world).await?;
            self.hit = Some(node);
            world.cluster.node(node)?.files_max = Some(FILES_MAX);
            start_again(&[node], world)?;
            world.cluster.wait_ready().await?;
            let from = world.cluster.hostile_address();
            let process = world.cluster.node(node)?;
            self.sockets_before = Some(process.open_sockets()?);
            let ports = process.ports();
            let ports = [ports.client, ports.peer, ports.metrics];
            for port in ports {
                for _ in 0..SILENT {
                    self.silent.extend(connect(from, port).await);
                }
            }
            self.noise.spawn(make_noise(from, ports, Rng::seeded(world.rng.next_u64())));
            let count = self.silent.len();
            let bit = count > ports.len() * SILENT / 2;
            Ok(Hit::hindered(
                &[node],
                bit,
                format!("{count} idle connections are open to node {node}"),
            ))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            self.noise.shutdown().await;
            self.silent.clear();
            let Some(node) = self.hit else { return Ok(()) };
            let process = world.cluster.node(node)?;
            process.files_max = None;
            let Some(before) = self.sockets_before else { return restart_all(world).await };
            if !process.has_died() && process.runs() {
                let tidy = until(
                    "the sockets of the idle connections to be closed",
                    TIDY_WAIT,
                    async || {
                        let open = process.open_sockets()?;
                        ensure!(
                            open <= before + SPARE,
                            "{open} sockets are open, {before} were before the fault"
                        );
                        Ok(())
                    },
                );
                if let Err(error) = tidy.await {
                    world.remarks.deaths.push(format!("node {node}: {error:#}"));
                }
            } else {
                let summary =
                    format!("the connection flood terminated node {node}: {}", process.end());
                world.remarks.deaths.push(summary);
            }
            restart_all(world).await
        }
        .boxed()
    }
}

/// Restarts all nodes, because damage to stored data may show only at the next start.
pub(super) async fn restart_all(world: &mut World<'_>) -> Result<()> {
    let all = world.all();
    kill_at_once(&all, world).await?;
    start_again(&all, world)
}

/// Opens a connection. Returns `None` if the node does not accept it.
async fn connect(from: IpAddr, to: SocketAddr) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind((from, 0).into()).ok()?;
    tokio::time::timeout(CONNECT_WAIT, socket.connect(to)).await.ok()?.ok()
}

/// Sends garbage to each port in turn, indefinitely.
async fn make_noise(from: IpAddr, ports: [SocketAddr; 3], mut rng: Rng) {
    for port in ports.iter().cycle() {
        tokio::time::sleep(PACE).await;
        let Some(mut stream) = connect(from, *port).await else { continue };
        let place = usize::try_from(rng.below(4)).expect("below 4");
        let random = rng.next_u64().to_be_bytes();
        // The node is free to reject the data.
        let _refused = stream.write_all(&[NONSENSE[place], &random].concat()).await;
    }
}
