//! A TCP relay in front of nodes that can cut off a single process.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use quipu_runtime::free_ports;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::{Cluster, NodeProcess};

/// Size of the read buffer.
const CHUNK_BYTES: usize = 64 << 10;
/// Columns of `/proc/net/tcp` (Linux, `proc_net_tcp.txt`).
const LOCAL: usize = 1;
const REMOTE: usize = 2;
const INODE: usize = 9;

/// A relay in front of each node. The node advertises the relay's address to clients. One client
/// process can be cut off: its traffic, including connection closes, is held in both directions
/// until the network is healed, and then arrives late. Other processes are not affected. Dropping
/// the network breaks all connections.
#[derive(Debug)]
pub struct Network {
    relays: Vec<SocketAddr>,
    cut: watch::Sender<Option<Cut>>,
    _serving: JoinSet<()>,
}

/// The connections that are held: those that a process has opened, and all those through a relay.
#[derive(Clone, Copy, Debug)]
struct Cut {
    process: u32,
    relay: Option<u16>,
}

/// The ports of a connection: the client's, and that of the relay it connected to.
#[derive(Clone, Copy, Debug)]
struct Ends {
    client: u16,
    relay: u16,
}

impl Network {
    /// Puts relays in front of the nodes of a cluster that is prepared but not yet started.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub async fn before(cluster: &mut Cluster) -> Result<Self> {
        let cut = watch::Sender::new(None);
        let (mut relays, mut serving) = (Vec::new(), JoinSet::new());
        let nodes = cluster.nodes().iter().map(|node| (node.id(), node.client_address()));
        for (id, node) in nodes.collect::<Vec<_>>() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let relay = listener.local_addr()?;
            cluster.node(id).set_flag(&format!("listeners.client-advertise={relay}"));
            serving.spawn(serve(listener, relay.port(), node, cut.subscribe()));
            relays.push(relay);
        }
        Ok(Self { relays, cut, _serving: serving })
    }

    /// Like [`Self::before`], but the relays carry the traffic between the nodes, and not that of
    /// clients.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub async fn between_nodes(cluster: &mut Cluster) -> Result<Self> {
        let cut = watch::Sender::new(None);
        let mut serving = JoinSet::new();
        let relays: Vec<_> = cluster.nodes().iter().map(NodeProcess::peer_address).collect();
        for (id, &relay) in (1..).zip(&relays) {
            let listener = TcpListener::bind(relay).await?;
            let node = free_ports(1)?[0];
            cluster.node(id).set_flag(&format!("listeners.peer={node}"));
            cluster.node(id).set_flag(&format!("listeners.peer-advertise={relay}"));
            serving.spawn(serve(listener, relay.port(), node, cut.subscribe()));
        }
        Ok(Self { relays, cut, _serving: serving })
    }

    /// A client URL that lists only the relays.
    #[must_use]
    pub fn url(&self) -> String {
        let relays: Vec<String> = self.relays.iter().map(SocketAddr::to_string).collect();
        format!("quipu://{}", relays.join(","))
    }

    /// Cuts a process off from all nodes. Replaces any previous cut.
    pub fn cut(&self, process: u32) {
        self.cut.send_replace(Some(Cut { process, relay: None }));
    }

    /// Cuts a node off from the others, after [`Self::between_nodes`]. Replaces any previous cut.
    ///
    /// # Errors
    /// Fails if the node is not running, or has no relay.
    pub fn isolate(&self, node: &NodeProcess) -> Result<()> {
        let process = node.pid().context("the node is not running")?;
        let relay = node.flag("listeners.peer-advertise").context("the node has no relay")?;
        let relay: SocketAddr = relay.parse()?;
        self.cut.send_replace(Some(Cut { process, relay: Some(relay.port()) }));
        Ok(())
    }

    /// Restores all traffic. Held data is delivered first.
    pub fn heal(&self) {
        self.cut.send_replace(None);
    }
}

async fn serve(
    listener: TcpListener,
    relay: u16,
    node: SocketAddr,
    cut: watch::Receiver<Option<Cut>>,
) {
    let mut links = JoinSet::new();
    while let Ok((client, from)) = listener.accept().await {
        let ends = Ends { client: from.port(), relay };
        links.spawn(link(client, ends, node, cut.clone()));
        while links.try_join_next().is_some() {}
    }
}

/// Relays one connection until both sides have closed it or one fails.
async fn link(
    client: TcpStream,
    ends: Ends,
    node: SocketAddr,
    cut: watch::Receiver<Option<Cut>>,
) -> std::io::Result<()> {
    let node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_node, to_node) = node.into_split();
    let there = carry(from_client, to_node, ends, cut.clone());
    let back = carry(from_node, to_client, ends, cut);
    tokio::try_join!(there, back)?;
    Ok(())
}

async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    ends: Ends,
    mut cut: watch::Receiver<Option<Cut>>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    // A process that is known not to own the connection. The lookup is too slow for every chunk.
    let mut not_owner = None;
    loop {
        let count = from.read(&mut buffer).await?;
        let is_through = |cut: &Option<Cut>| {
            let Some(Cut { process, relay }) = *cut else { return true };
            if not_owner != Some(process) && is_of_another(ends, process) {
                not_owner = Some(process);
            }
            not_owner == Some(process) && relay != Some(ends.relay)
        };
        if cut.wait_for(is_through).await.is_err() {
            return Ok(());
        }
        if count == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..count]).await?;
    }
}

/// Whether the client's socket belongs to a process other than `process`. Returns false for a
/// socket that no longer has an owner. Such a socket may have belonged to `process`, so its last
/// data must be delayed too.
fn is_of_another(ends: Ends, process: u32) -> bool {
    inode(ends).is_some_and(|inode| inode != "0" && !holds(process, &inode))
}

/// The inode of the client's socket.
fn inode(ends: Ends) -> Option<String> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let (client, relay) = (format!(":{:04X}", ends.client), format!(":{:04X}", ends.relay));
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_it = fields.get(LOCAL)?.ends_with(&client) && fields.get(REMOTE)?.ends_with(&relay);
        is_it.then(|| fields.get(INODE).map(|inode| (*inode).to_owned()))?
    })
}

fn holds(process: u32, inode: &str) -> bool {
    let Ok(open) = std::fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    let socket = format!("socket:[{inode}]");
    let mut links = open.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
    links.any(|link| link.as_os_str() == socket.as_str())
}
