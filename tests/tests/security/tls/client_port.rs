//! The client port at `require`, with OpenSSL as the client.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, ErrorCode};
use quipu_testkit::{NodeProcess, metrics, until};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::openssl::{Alert, EXPIRED, NOT_YET_VALID, OpenSsl, VALID, using};
use super::{
    CLIENT, HALF_HELLO, HANDSHAKE_FAILURES, cert, logs, mentions, response_to, until_closed,
};
use crate::security::recorded;
use crate::security::secured::{Secured, WAIT};

const ADMIN: &str = "URI:spiffe://test/user/admin";
/// 2021-01-01, when the revocation list was due, in seconds since 1970.
const LIST_DUE: f64 = 1_609_459_200.0;
/// The time that a connection has for its first valid request.
const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(10);

/// Issues the clients' certificates, and a revocation list that is overdue.
async fn issue(secured: &Secured, openssl: &OpenSsl) -> Result<()> {
    cert(secured, "init --name test --dir certs/other").await?;
    for (bundle, names, usages, period) in [
        ("good", ADMIN, "clientAuth", VALID),
        ("expired", ADMIN, "clientAuth", EXPIRED),
        ("early", ADMIN, "clientAuth", NOT_YET_VALID),
        ("revoked", ADMIN, "clientAuth", VALID),
        ("server", ADMIN, "serverAuth", VALID),
        // A common name is not a user's name, and neither is a URI of another cluster.
        ("admin", "URI:spiffe://staging/user/admin", "clientAuth", VALID),
    ] {
        openssl.issue(bundle, names, usages, period).await?;
    }
    openssl.run("ca -config ca.cnf -revoke revoked/tls.crt").await?;
    let period = "-crl_lastupdate 20200101000000Z -crl_nextupdate 20210101000000Z";
    openssl.run(&format!("ca -config ca.cnf -gencrl {period} -out overdue.crl")).await
}

/// A load balancer's probe is not a failure. Plain text and garbage are.
async fn rejects_what_is_not_tls(secured: &Secured, node: &NodeProcess) -> Result<()> {
    let address = node.client_address();
    let before = metrics::of(node, HANDSHAKE_FAILURES, &[CLIENT]).await?;
    let mut probe = TcpStream::connect(address).await?;
    probe.shutdown().await?;
    ensure!(until_closed(probe).await?.is_empty(), "a probe gets no response");

    let response = response_to(address, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
    // An empty SETTINGS frame of 9 bytes comes first. The fourth byte of a frame is its type.
    ensure!(response.get(9 + 3) == Some(&7), "no GOAWAY: {response:?}");
    mentions(&String::from_utf8_lossy(&response), &["this port requires TLS", "quipus://"])?;
    let counted = metrics::of(node, HANDSHAKE_FAILURES, &[CLIENT]).await? - before;
    ensure!(counted == 1.0, "{counted} failures for a probe and a plain connection");
    logs(node, &["a connection was rejected", "tls.client is require"]).await?;
    // Repeated, because the reason was lost only if a second call raced with the closing.
    for _ in 0..50 {
        let plain = Client::connect(&secured.cluster.url()).await;
        mentions(&plain.err().context("a plain client was served")?.to_string(), &["quipus://"])?;
    }

    let response = response_to(address, b"\x16\x03\x01\x00\x08\xff\x00\x00\x04junk").await?;
    ensure!(matches!(response[..], [0x15, 3, _, 0, 2, 2, _]), "no fatal alert: {response:?}");
    Ok(())
}

async fn rejects_bad_handshakes(openssl: &OpenSsl, address: SocketAddr) -> Result<()> {
    for (arguments, alert) in [
        // rustls first misses the signature algorithms, which TLS 1.1 does not have.
        ("-tls1_1 -cipher DEFAULT@SECLEVEL=0", Alert::HandshakeFailure),
        ("-tls1_2 -cipher ECDHE-ECDSA-AES128-SHA", Alert::HandshakeFailure),
        ("-tls1_3 -ciphersuites TLS_AES_128_CCM_SHA256", Alert::HandshakeFailure),
        ("-alpn http/1.1", Alert::NoApplicationProtocol),
        ("-alpn quipu-x1", Alert::NoApplicationProtocol),
    ] {
        openssl.is_rejected(address, arguments, alert).await?;
    }
    for (version, name) in [("-tls1_2", "New, TLSv1.2"), ("-tls1_3", "New, TLSv1.3")] {
        let arguments = format!("{version} -alpn h2 {}", using("good"));
        mentions(&openssl.is_accepted(address, &arguments).await?, &[name, "ALPN protocol: h2"])?;
        for (bundle, alert) in [
            ("other/user-admin", Alert::UnknownCa),
            ("expired", Alert::CertificateExpired),
            ("early", Alert::CertificateExpired),
            ("revoked", Alert::CertificateRevoked),
            ("server", Alert::UnsupportedCertificate),
        ] {
            openssl.is_rejected(address, &format!("{version} {}", using(bundle)), alert).await?;
        }
    }
    Ok(())
}

/// The node issues no session, and ignores a ticket and early data.
async fn resumes_no_session(secured: &Secured, openssl: &OpenSsl) -> Result<()> {
    let address = secured.cluster.nodes()[0].client_address();
    openssl.is_accepted(address, "-tls1_3 -sess_out issued").await?;
    ensure!(!secured.path("issued").exists(), "the node issued a ticket");
    let output = openssl.is_accepted(address, "-tls1_2 -reconnect").await?;
    ensure!(output.matches("New, TLSv1.2").count() == 6, "a session was resumed: {output}");
    openssl.get_ticket("ticket").await?;
    std::fs::write(secured.path("request"), "early data")?;
    let output = openssl.is_accepted(address, "-sess_in ticket -early_data request").await?;
    mentions(&output, &["New, TLSv1.3", "Early data was rejected"])
}

async fn logs_in_known_names_only(secured: &Secured) -> Result<()> {
    let client = secured.client(secured.certificate("good")).await?;
    let identity = client.admin().who_am_i().await?;
    ensure!(identity.principal == "admin", "{identity:?}");
    ensure!(client.admin().describe_cluster().await?.revoked_certificates == Some(1));
    for security in [secured.certificate("admin"), secured.anonymous()] {
        let error = secured.client(security).await.err().context("the client logged in")?;
        let code = error.downcast_ref().and_then(quipu_client::Error::code);
        ensure!(code == Some(ErrorCode::Unauthenticated), "{error:#}");
    }
    Ok(())
}

async fn audits_each_certificate(secured: &Secured, openssl: &OpenSsl) -> Result<()> {
    let node = &secured.cluster.nodes()[0];
    openssl.issue("stolen", "URI:spiffe://test/node/2", "clientAuth", EXPIRED).await?;
    openssl.is_rejected(node.peer_address(), &using("stolen"), Alert::CertificateExpired).await?;
    let client = secured.client(secured.certificate("good")).await?;
    // An intruder must not be able to suppress the heads in the node's log.
    secured.as_admin(&["node", "log-level", "off"]).await?.good()?;
    logs(node, &["the log filter is changed"]).await?;
    client.admin().create_topic(quipu_client::NewTopic::new("fees")).await?;
    let serial = super::certificate_in(secured, "good")?.serial_text();
    let change = recorded(&client)
        .await?
        .into_iter()
        .find(|it| it.record.operation.as_deref() == Some("CreateTopic"));
    ensure!(change.and_then(|it| it.record.credential) == Some(format!("certificate {serial}")));
    ensure!(node.log().rfind("has a new head") > node.log().find("the log filter is changed"));
    secured.as_admin(&["node", "log-level", "--reset"]).await?.good()?;
    for (bundle, start) in [
        ("good", "subject"),
        ("revoked", "revoked: "),
        ("expired", "expired: "),
        ("stolen", "expired: "),
        ("other/user-admin", "unknown: "),
    ] {
        let certificate = super::certificate_in(secured, bundle)?;
        let named = format!("{:?}, serial {}", certificate.subject, certificate.serial_text());
        until(bundle, WAIT, async || {
            let records = recorded(&client).await?.into_iter().map(|it| it.record);
            let details = Vec::from_iter(records.filter_map(|it| it.address.and(it.detail)));
            ensure!(
                details.iter().any(|it| it.starts_with(start) && it.contains(&named)),
                "{details:?}"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn closes_half_a_handshake(address: SocketAddr) -> Result<()> {
    let began = Instant::now();
    response_to(address, HALF_HELLO).await?;
    let held = began.elapsed();
    ensure!((FIRST_REQUEST_WAIT..FIRST_REQUEST_WAIT * 3).contains(&held), "closed after {held:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_port_rejects_bad_handshakes_and_certificates() -> Result<()> {
    let mut secured = Secured::prepare(1, &[]).await?;
    let openssl = OpenSsl::of(&secured)?;
    issue(&secured, &openssl).await?;
    let list = format!("tls.crl={}", secured.path("overdue.crl").display());
    secured.configure_tls(1);
    secured.cluster.node(1).set_flag(&list);
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    let node = &secured.cluster.nodes()[0];
    let address = node.client_address();

    rejects_what_is_not_tls(&secured, node).await?;
    let handshakes = async {
        rejects_bad_handshakes(&openssl, address).await?;
        resumes_no_session(&secured, &openssl).await?;
        audits_each_certificate(&secured, &openssl).await?;
        logs_in_known_names_only(&secured).await
    };
    tokio::try_join!(
        Box::pin(handshakes),
        closes_half_a_handshake(address),
        closes_half_a_handshake(node.peer_address())
    )?;
    let due = metrics::of(node, "quipu_tls_crl_next_update_seconds", &[CLIENT]).await?;
    ensure!(due == LIST_DUE, "{due}");

    let node = secured.cluster.node(1);
    node.kill()?;
    node.set_flag("auth.client-certificate=required");
    node.start()?;
    until("a login with a certificate", WAIT, || secured.admin_client()).await?;
    openssl.is_rejected(address, "-alpn h2", Alert::CertificateRequired).await?;
    secured.cluster.end();
    Ok(())
}
