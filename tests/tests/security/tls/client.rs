//! The client verifies the server. The server is `openssl s_server`, because a node does not start
//! with such certificates.

use std::net::{IpAddr, UdpSocket};

use anyhow::{Context, Result, ensure};
use tokio::net::TcpStream;

use super::openssl::{BOTH, EXPIRED, OpenSsl, VALID, using};
use super::{admin_tls, cert, mentions};
use crate::security::secured::Secured;

/// An address of this machine that is not loopback, on which clients accept any name.
fn own_address() -> Result<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    // This only selects a route, and sends nothing. The address is reserved (RFC 5737).
    socket.connect("198.51.100.1:9").context("this test needs a default route")?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the error of a `quipu` command against a server that has the certificate in `bundle`.
async fn error_with(secured: &Secured, openssl: &OpenSsl, bundle: &str) -> Result<String> {
    let (_server, address) = openssl.serve(own_address()?, &using(bundle)).await?;
    let url = format!("quipus://{address}");
    let variables = [("QUIPU_SERVERS", url.as_str()), ("QUIPU_TLS_CA", "certs/ca.crt")];
    let ended = secured.operator.run_with(&["topic", "list"], &variables).await?;
    ensure!(ended.code.is_some_and(|code| code != 0), "{ended:?}");
    Ok(ended.stderr)
}

/// The server is `openssl s_server`, because a node does not start with such certificates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it needs a default route"]
async fn a_client_rejects_a_wrong_server_certificate_and_explains_why() -> Result<()> {
    if let Err(error) = own_address() {
        quipu_testkit::not_run(&format!("{error:#}"));
        return Ok(());
    }
    let secured = Secured::prepare(1, &[]).await?;
    let openssl = OpenSsl::of(&secured)?;
    let host = own_address()?.to_string();
    openssl.issue("named", "DNS:quipu-1.example", BOTH, VALID).await?;
    openssl.issue(&host, "", BOTH, VALID).await?;
    openssl.issue("expired", &format!("IP:{host}"), BOTH, EXPIRED).await?;
    cert(&secured, "init --name test --dir certs/other").await?;
    cert(&secured, &format!("node 1 --host {host} --dir certs/other")).await?;

    let cases: [(&str, &[&str]); 4] = [
        ("named", &[&format!("not valid for name \"{host}\""), "quipu-1.example"]),
        (&host, &[&format!("not valid for name \"{host}\""), "common name does not count"]),
        ("other/node-1", &["no trusted CA signed"]),
        ("expired", &["certificate expired", "renew"]),
    ];
    for (bundle, parts) in cases {
        mentions(&error_with(&secured, &openssl, bundle).await?, parts)?;
    }

    // No DNS name is sure to resolve to this machine, so call the client's handshake directly.
    let tls = admin_tls(&secured)?;
    let (_server, address) = openssl.serve(host.parse()?, &using("named")).await?;
    let wrong = Box::pin(tls.connect(TcpStream::connect(address).await?, "quipu-2.example")).await;
    let error = wrong.err().context("a certificate for another name was accepted")?;
    mentions(&error.to_string(), &["quipu-2.example", "quipu-1.example"])?;
    Box::pin(tls.connect(TcpStream::connect(address).await?, "quipu-1.example")).await?;

    // On loopback any name is accepted, but not any CA.
    for (bundle, is_trusted) in [("named", true), ("other/node-1", false)] {
        let (_server, address) = openssl.serve([127, 0, 0, 1].into(), &using(bundle)).await?;
        let connected = Box::pin(tls.connect(TcpStream::connect(address).await?, "127.0.0.1"));
        let connected = connected.await;
        ensure!(connected.is_ok() == is_trusted, "{bundle}: {connected:?}");
    }
    secured.cluster.end();
    Ok(())
}
