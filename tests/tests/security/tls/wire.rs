//! What an eavesdropper on the links of clients and nodes can read.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use quipu_client::{AccessChange, Client, Codec, NewRecord, NewToken, NewTopic, User};
use quipu_testkit::{read_all, until};
use quipu_tls::FIRST_BYTE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::mentions;
use crate::security::secured::{Secured, WAIT};

const TOPIC: &str = "marked-topic";
const MARK: &str = "a marked payload";
/// The number of marks in a record. The record is much larger than all other traffic.
const MARKS: usize = 32_000;

/// The bytes of one direction of a connection.
type Recording = Arc<Mutex<Vec<u8>>>;

/// TCP proxies that record all traffic.
#[derive(Default)]
struct Tap {
    recordings: Arc<Mutex<Vec<Recording>>>,
    proxies: JoinSet<Result<()>>,
}

async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, recording: Recording) {
    let mut chunk = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut chunk).await {
        recording.lock().expect("not poisoned").extend(&chunk[..count]);
        if to.write_all(&chunk[..count]).await.is_err() {
            break;
        }
    }
}

impl Tap {
    /// Starts a proxy to an address, and returns the proxy's address.
    async fn proxy(&mut self, target: SocketAddr) -> Result<SocketAddr> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, recordings) = (listener.local_addr()?, Arc::clone(&self.recordings));
        self.proxies.spawn(async move {
            let mut copying = JoinSet::new();
            loop {
                let (near, _) = listener.accept().await?;
                let Ok(far) = TcpStream::connect(target).await else { continue };
                near.set_nodelay(true).and_then(|()| far.set_nodelay(true))?;
                let (near, far) = (near.into_split(), far.into_split());
                for (from, to) in [(near.0, far.1), (far.0, near.1)] {
                    let recording = Recording::default();
                    recordings.lock().expect("not poisoned").push(Arc::clone(&recording));
                    copying.spawn(copy(from, to, recording));
                }
            }
        });
        Ok(address)
    }

    /// Returns the recordings so far that are not empty.
    fn seen(&self) -> Vec<Vec<u8>> {
        let recordings = self.recordings.lock().expect("not poisoned");
        let bytes = recordings.iter().map(|it| it.lock().expect("not poisoned").clone());
        bytes.filter(|bytes| !bytes.is_empty()).collect()
    }
}

fn contains(recordings: &[Vec<u8>], text: &str) -> bool {
    recordings.iter().any(|bytes| String::from_utf8_lossy(bytes).contains(text))
}

/// Two nodes that are reached only through proxies.
struct Tapped {
    secured: Secured,
    clients: Tap,
    peers: Tap,
    /// The proxies of the client ports.
    servers: String,
}

impl Tapped {
    async fn prepare() -> Result<Self> {
        let mut secured = Secured::prepare(2, &["cluster.shards-per-node=1"]).await?;
        let (mut clients, mut peers) = (Tap::default(), Tap::default());
        let (mut servers, mut bootstrap) = (Vec::new(), Vec::new());
        for id in [1, 2] {
            let node = secured.cluster.node(id);
            let server = clients.proxy(node.client_address()).await?;
            node.set_flag(&format!("listeners.client-advertise={server}"));
            servers.push(server.to_string());
            bootstrap.push(format!("{id}@{}", peers.proxy(node.peer_address()).await?));
        }
        for id in [1, 2] {
            secured
                .cluster
                .node(id)
                .set_flag(&format!("cluster.bootstrap={}", bootstrap.join(",")));
        }
        Ok(Self { secured, clients, peers, servers: servers.join(",") })
    }

    /// Publishes and reads a marked record. Returns the recordings of the client and peer links.
    async fn record(&self, client: &Client) -> Result<[Vec<Vec<u8>>; 2]> {
        client.admin().create_topic(NewTopic::new(TOPIC).partitions(1).replication(2)).await?;
        let producer = client.producer().compression(Codec::None).build()?;
        producer.publish(NewRecord::new(TOPIC, MARK.repeat(MARKS))).await?;
        ensure!(read_all(client, TOPIC).await?.len() == 1, "the record was not read");
        let recordings = [self.clients.seen(), self.peers.seen()];
        // The record was published and read on client links, and replicated on a peer link.
        for (links, copies) in recordings.iter().zip([2, 1]) {
            let bytes: usize = links.iter().map(Vec::len).sum();
            ensure!(bytes > copies * MARKS * MARK.len(), "only {bytes} bytes passed the proxies");
        }
        Ok(recordings)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_on_every_link_sees_no_plain_text() -> Result<()> {
    let mut tapped = Tapped::prepare().await?;
    for node in [1, 2] {
        tapped.secured.configure_tls(node);
    }
    tapped.secured.cluster.start_all()?;
    tapped.secured.wait_healthy().await?;
    let admin = tapped.secured.admin_client().await?.admin();
    let user = User { name: "ana".to_owned(), roles: vec!["admin".to_owned()], ..User::default() };
    let wanted = NewToken { user: Some(user.name.clone()), ..NewToken::default() };
    admin.change_access(vec![AccessChange::SetUser(user)]).await?;
    let (_, token) = admin.create_token(wanted).await?;
    let builder = Client::builder(&format!("quipus://{}", tapped.servers));
    let client = builder.security(tapped.secured.token(token.expose())).connect().await?;
    for links in tapped.record(&client).await? {
        ensure!(links.iter().all(|bytes| bytes[0] == FIRST_BYTE), "a connection has no TLS");
        for text in [MARK, TOPIC, token.expose(), "spiffe://", "quipu x1", "PRI * HTTP/2.0"] {
            ensure!(!contains(&links, text), "the proxy saw {text:?}");
        }
    }
    tapped.secured.cluster.end();
    Ok(())
}

/// Shows that the proxies would see plain text, and checks that a client with TLS sends none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_reads_the_records_of_an_open_cluster_which_a_tls_client_refuses() -> Result<()> {
    let mut tapped = Tapped::prepare().await?;
    tapped.secured.cluster.start_all()?;
    tapped.secured.cluster.wait_healthy().await?;
    let client = Client::connect(&format!("quipu://{}", tapped.servers)).await?;
    for links in tapped.record(&client).await? {
        ensure!(contains(&links, MARK) && contains(&links, TOPIC), "the proxy saw no plain text");
    }

    let (secured, mut tap) = (tapped.secured, Tap::default());
    let address = tap.proxy(secured.cluster.nodes()[0].client_address()).await?;
    let builder = Client::builder(&format!("quipus://{address}"));
    let connected = builder.security(secured.token("a token")).connect().await;
    let error = connected.err().context("the client connected without TLS")?;
    mentions(&error.to_string(), &["the server does not use TLS"])?;
    // The node's first frame can reach the client before the proxy has read the ClientHello.
    until("the ClientHello", WAIT, async || {
        ensure!(tap.seen().iter().any(|bytes| bytes[0] == FIRST_BYTE), "none was recorded");
        Ok(())
    })
    .await?;
    ensure!(!contains(&tap.seen(), "PRI * HTTP/2.0"), "the client fell back to plain text");
    secured.cluster.end();
    Ok(())
}
