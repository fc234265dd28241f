//! Certificates that outlive their intermediate certificate or their CA.

use std::fs;

use anyhow::{Result, ensure};
use quipu_testkit::metrics;
use quipu_tls::{Files, PortTls, Usage, read_certificates};

use super::openssl::OpenSsl;
use super::{CLIENT, PEER, certificate_in, mentions};
use crate::security::secured::Secured;

/// Issues `root` for 20 days, `middle` for 10 days, and from that `server` and `person` for a year.
/// All sides trust `root` next to the cluster's own CA.
async fn issue_chains(secured: &Secured) -> Result<()> {
    let openssl = OpenSsl::of(secured)?;
    let leaf =
        "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,URI:spiffe://test";
    let (server, person) = (format!("{leaf}/node/1"), format!("{leaf}/user/admin"));
    let (ca, by_root) =
        ("-addext basicConstraints=CA:TRUE", "-CA root/tls.crt -CAkey root/tls.key");
    let by_middle = "-CA middle/tls.crt -CAkey middle/tls.key";
    fs::write(secured.path("empty.cnf"), "")?;
    for (name, days, signer, extensions) in [
        ("root", 20, "", ca),
        ("middle", 10, by_root, ca),
        ("server", 365, by_middle, &server),
        ("person", 365, by_middle, &person),
    ] {
        fs::create_dir(secured.path(name))?;
        let arguments = format!(
            "req -config empty.cnf -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
             -subj /CN={name} -keyout {name}/tls.key -out {name}/tls.crt -days {days} {signer} \
             {extensions}"
        );
        openssl.run(&arguments).await?;
    }
    for (file, signer) in [
        ("server/tls.crt", "middle/tls.crt"),
        ("person/tls.crt", "middle/tls.crt"),
        ("ca.crt", "root/tls.crt"),
    ] {
        let both = [fs::read(secured.path(file))?, fs::read(secured.path(signer))?];
        fs::write(secured.path(file), both.concat())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_expires_with_the_first_of_its_chain() -> Result<()> {
    let mut secured = Secured::prepare(1, &[]).await?;
    issue_chains(&secured).await?;
    let [certificate, key, ca] =
        ["server/tls.crt", "server/tls.key", "ca.crt"].map(|file| secured.path(file));
    let mut check =
        ["cert", "check", "--set=node.id=1", "--set=cluster.name=test"].map(String::from).to_vec();
    check.push("--set=node.data-dir=data".to_owned());
    for (name, path) in [("certificate", &certificate), ("key", &key), ("ca", &ca)] {
        let setting = format!("tls.{name}={}", path.display());
        secured.cluster.node(1).set_flag(&setting);
        check.push(format!("--set={setting}"));
    }
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    let middle = certificate_in(&secured, "middle")?.not_after;
    let root = certificate_in(&secured, "root")?.not_after;

    for (listener, end) in [(CLIENT, middle), (PEER, middle), ("listener=\"client-ca\"", root)] {
        let node = &secured.cluster.nodes()[0];
        let expiry = metrics::of(node, "quipu_tls_cert_not_after_seconds", &[listener]).await?;
        ensure!(expiry == end.as_duration().as_secs_f64(), "{listener}: {expiry}");
    }
    let report = secured.as_admin(&["doctor"]).await?.stdout;
    mentions(&report, &[&format!("{middle} (CN=middle)"), &format!("{root} (CN=root)")])?;
    let checked = secured.operator.run(&Vec::from_iter(check.iter().map(String::as_str))).await?;
    mentions(&checked.good()?.stdout, &[&format!("valid until {middle}, when CN=middle")])?;
    let me = secured.client(secured.certificate("person")).await?.admin().who_am_i().await?;
    ensure!(me.expires_ms == Some(middle.as_millisecond()), "{me:?}");

    // The client port does not verify its own chain, because its CA may be a public one.
    let later = read_certificates(&certificate)?[0].not_after;
    let usage = Usage::Clients { hosts: Vec::new(), requires_certificate: false };
    let loaded = PortTls::load(Files { certificate, key, ca: None, crl: None }, usage, later);
    mentions(&format!("{loaded:?}"), &["CN=middle", "expired at"])?;
    secured.cluster.end();
    Ok(())
}
