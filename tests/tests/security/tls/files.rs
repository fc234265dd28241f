//! An operator's mistakes with files and settings, at the start of a node and at a reload.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use quipu_client::Client;
use quipu_testkit::{metrics, until};

use super::openssl::{BOTH, EXPIRED, NOT_YET_VALID, OpenSsl, VALID};
use super::{
    CLIENT, FAST_RELOAD, PEER, RELOADS, cert, certificate_in, logs, mentions, presents, replace,
};
use crate::security::secured::{Secured, WAIT};

const ADVERTISED: &str = "listeners.client-advertise=quipu-1.example:9192";
const NODE_1: &str = "URI:spiffe://test/node/1,DNS:quipu-1.example";
const FILES: [&str; 2] = ["tls.key", "tls.crt"];

/// A directory with wrong files for node 1, the file at fault, and parts of the message.
type Mistake = (&'static str, &'static str, &'static [&'static str]);

const MISTAKES: [Mistake; 13] = [
    ("missing", "tls.crt", &["No such file", "check the path"]),
    ("empty", "tls.key", &["is empty", "copy it again"]),
    // Root may read every file, so a directory takes the place of the key.
    ("unreadable", "tls.key", &["Is a directory", "may read the file"]),
    ("truncated", "tls.crt", &["damaged or incomplete", "copy the file again"]),
    ("mixed", "tls.key", &["does not belong to", "issued together"]),
    ("public", "tls.key", &["every user may read", "chmod 600"]),
    ("expired", "tls.crt", &["expired at 2021-01-01T00:00:00Z", "renew"]),
    ("elsewhere", "tls.crt", &["quipu-9.example", "--host quipu-1.example"]),
    ("staging", "tls.crt", &["spiffe://staging/node/1", "cluster.name"]),
    ("early", "tls.crt", &["from 2098-01-01T00:00:00Z", "clock shows 20", "correct"]),
    ("server", "tls.crt", &["\"client auth\"", "private CA"]),
    ("second", "tls.crt", &["is for node 2", "quipu cert node 1"]),
    ("foreign", "tls.crt", &["other nodes would reject", "contains its CA"]),
];

/// Issues the certificate of node 1 for its advertised host, and the files of [`MISTAKES`].
async fn prepare() -> Result<Secured> {
    let mut secured = Secured::prepare(1, &[FAST_RELOAD]).await?;
    secured.configure_tls(1);
    let openssl = OpenSsl::of(&secured)?;
    for arguments in [
        "node 1 --host quipu-1.example --renew",
        "node 1 --renew",
        "node 1 --host quipu-9.example --out certs/elsewhere",
        "node 2 --host quipu-1.example --out certs/second",
        "init --name test --dir other",
        "node 1 --host quipu-1.example --dir other --out certs/foreign",
    ] {
        cert(&secured, arguments).await?;
    }
    let hosts = certificate_in(&secured, "node-1")?.hosts();
    ensure!(hosts.iter().any(|host| host == "quipu-1.example"), "a renewal left only {hosts:?}");
    for (bundle, names, usages, period) in [
        ("expired", NODE_1, BOTH, EXPIRED),
        ("early", NODE_1, BOTH, NOT_YET_VALID),
        ("server", NODE_1, "serverAuth", VALID),
        ("staging", "URI:spiffe://staging/node/1,DNS:quipu-1.example", BOTH, VALID),
    ] {
        openssl.issue(bundle, names, usages, period).await?;
    }
    for bundle in ["good", "missing", "empty", "unreadable", "truncated", "mixed", "public"] {
        std::fs::create_dir(secured.path(bundle))?;
        for file in FILES {
            std::fs::copy(secured.path("node-1").join(file), secured.path(bundle).join(file))?;
        }
    }
    std::fs::remove_file(secured.path("missing/tls.crt"))?;
    std::fs::write(secured.path("empty/tls.key"), "")?;
    std::fs::remove_file(secured.path("unreadable/tls.key"))?;
    std::fs::create_dir(secured.path("unreadable/tls.key"))?;
    let whole = std::fs::read(secured.path("good/tls.crt"))?;
    std::fs::write(secured.path("truncated/tls.crt"), &whole[..whole.len() / 2])?;
    std::fs::copy(secured.path("second/tls.key"), secured.path("mixed/tls.key"))?;
    std::fs::set_permissions(secured.path("public/tls.key"), Permissions::from_mode(0o644))?;
    Ok(secured)
}

/// Starts node 1 with more settings, and returns the output with which it refuses to start.
async fn refusal(secured: &mut Secured, settings: &[&str]) -> Result<String> {
    let node = secured.cluster.node(1);
    let before = node.log().len();
    settings.iter().for_each(|setting| node.set_flag(setting));
    node.start()?;
    let status = node.wait_exit(WAIT).await.with_context(|| format!("{settings:?}"))?;
    let output = node.log().split_off(before);
    ensure!(matches!(status.code(), Some(1 | 2)), "{settings:?}: {status}: {output}");
    Ok(output)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_wrong_file_does_not_start_and_names_the_file_and_the_remedy() -> Result<()> {
    let mut secured = prepare().await?;
    for (bundle, file, parts) in MISTAKES {
        let directory = secured.path(bundle);
        let certificate = format!("tls.certificate={}/tls.crt", directory.display());
        let key = format!("tls.key={}/tls.key", directory.display());
        let output = refusal(&mut secured, &[ADVERTISED, &certificate, &key]).await?;
        mentions(&output, &[&format!("{}: ", directory.join(file).display())])?;
        mentions(&output, parts)?;
        let key = std::fs::read_to_string(directory.join("tls.key")).unwrap_or_default();
        let is_shown = key.lines().nth(2).is_some_and(|line| output.contains(line));
        ensure!(!is_shown, "the output contains the key: {output}");
    }
    let version = secured.cluster.node(1).dir().join("data/VERSION");
    ensure!(!version.exists(), "a node that did not start created its data directory");
    secured.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_start_without_the_secret_or_the_ca_for_its_provider() -> Result<()> {
    let oidc = ["http.url=https://q", "console.oidc-issuer=https://id", "console.oidc-client-id=q"];
    let mut secured = Secured::prepare(1, &oidc).await?;
    let output = refusal(&mut secured, &["console.oidc-ca=/dev/null"]).await?;
    mentions(&output, &["console.oidc-ca: /dev/null is empty"])?;
    let output = refusal(&mut secured, &["console.oidc-client-secret=env:NO_SUCH"]).await?;
    mentions(&output, &["console.oidc-client-secret", "$NO_SUCH: not set"])
}

/// In particular, a secured node that restarts without its `[tls]` section must not serve data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_open_to_other_machines_only_if_its_operator_chose_that() -> Result<()> {
    let mut secured = Secured::prepare(1, &["listeners.insecure=false"]).await?;
    let address = secured.cluster.node(1).client_address();
    let exposed = format!("listeners.client=0.0.0.0:{}", address.port());
    let advertised = format!("listeners.client-advertise={address}");
    let output = refusal(&mut secured, &["listeners.http=0.0.0.0:0"]).await?;
    mentions(&output, &["other machines can use listeners.http"])?;
    let output = refusal(&mut secured, &[&exposed, &advertised, "listeners.http="]).await?;
    mentions(&output, &["quipu cert init", "quipu cert node 1 --host", "listeners.insecure"])?;
    // A setting that cannot take effect never leads to plain text.
    let output = refusal(&mut secured, &["tls.client=require"]).await?;
    mentions(&output, &["tls.client is require", "no certificate"])?;
    secured.configure_tls(1);
    let output = refusal(&mut secured, &["tls.ca="]).await?;
    mentions(&output, &["needs the CA", "tls.ca"])?;
    secured.configure_tls(1);
    for settings in
        [["tls.client=accept", "auth.client=require"], ["tls.client=require", "auth.client=off"]]
    {
        mentions(&refusal(&mut secured, &settings).await?, &["other machines can use"])?;
    }

    let node = secured.cluster.node(1);
    node.set_flag("tls.client=off");
    node.set_flag("listeners.insecure=true");
    node.start()?;
    secured.cluster.wait_healthy().await?;
    secured.cluster.node(1).kill()?;
    mentions(&refusal(&mut secured, &["listeners.insecure=false"]).await?, &["other machines"])?;
    secured.cluster.end();
    Ok(())
}

/// Replaces the files of node 1 with those of another directory, by changing a link as Kubernetes
/// does.
fn mount(secured: &Secured, bundle: &str) -> Result<()> {
    std::os::unix::fs::symlink(bundle, secured.path("mounted.new"))?;
    Ok(std::fs::rename(secured.path("mounted.new"), secured.path("mounted"))?)
}

/// Waits until the node's security findings mention all parts, or are empty if there are no parts.
async fn reports(client: &Client, parts: &[&str]) -> Result<()> {
    until("the findings", WAIT, async || {
        let findings = client.admin().describe_cluster().await?.warnings;
        ensure!(findings.is_empty() == parts.is_empty(), "{findings:?}");
        mentions(&findings.into_iter().map(|it| it.problem).collect::<String>(), parts)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_file_at_a_reload_is_reported_and_the_previous_files_stay_in_use() -> Result<()> {
    let mut secured = prepare().await?;
    mount(&secured, "good")?;
    let mounted = secured.path("mounted");
    let node = secured.cluster.node(1);
    node.set_flag(&format!("tls.certificate={}/tls.crt", mounted.display()));
    node.set_flag(&format!("tls.key={}/tls.key", mounted.display()));
    node.start()?;
    secured.wait_healthy().await?;
    let (node, client) = (&secured.cluster.nodes()[0], secured.admin_client().await?);
    let good = certificate_in(&secured, "good")?;

    // The node now advertises a loopback address, for which any host name will do.
    for (bundle, file, parts) in MISTAKES.iter().filter(|it| it.0 != "elsewhere") {
        let failed = metrics::of(node, RELOADS, &["failed"]).await?;
        mount(&secured, bundle)?;
        reports(&client, &[&["client port", "peer port", file], *parts].concat()).await?;
        presents(&secured, node, &good).await.context(*bundle)?;
        ensure!(metrics::of(node, RELOADS, &["failed"]).await? > failed, "{bundle}");
    }
    logs(node, &["cannot reload the TLS files", "mounted/tls.key"]).await?;
    ensure!(metrics::of(node, RELOADS, &["\"ok\""]).await? == 0.0, "wrong files were loaded");
    mount(&secured, "good")?;
    reports(&client, &[]).await?;
    until("the first certificate", WAIT, || presents(&secured, node, &good)).await?;

    cert(&secured, "node 1 --out certs/renewed --valid-for 400d").await?;
    let renewed = certificate_in(&secured, "renewed")?;
    replace(&mounted.join("tls.crt"), &std::fs::read(secured.path("renewed/tls.crt"))?)?;
    reports(&client, &["client port", "peer port", "does not belong to"]).await?;
    presents(&secured, node, &good).await?;
    replace(&mounted.join("tls.key"), &std::fs::read(secured.path("renewed/tls.key"))?)?;
    reports(&client, &[]).await?;
    presents(&secured, node, &renewed).await?;
    for listener in [CLIENT, PEER] {
        let expiry = metrics::of(node, "quipu_tls_cert_not_after_seconds", &[listener]).await?;
        ensure!(expiry == renewed.not_after.as_duration().as_secs_f64(), "{listener}: {expiry}");
    }
    secured.cluster.end();
    Ok(())
}
