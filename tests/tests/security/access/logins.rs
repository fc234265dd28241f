//! Who a token or a certificate logs in as, and what a wrong one is told.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use prost::Message;
use quipu_access::Token;
use quipu_client::AccessChange::{DeleteUser, DisableUser, EnableUser};
use quipu_proto::{Rpc, v1};
use quipu_testkit::{SlowDisk, metrics, not_run, until};

use super::connection::{Connection, EXPIRED, UNAUTHENTICATED, denied, denied_unnamed, refused};
use super::requests::{self, WHO_AM_I};
use super::{Site, texts, token_id, user};
use crate::security::secured::{Secured, WAIT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_and_certificates_log_in_as_their_user_and_no_other() -> Result<()> {
    let names = "auth.certificate-names=uri:spiffe://corp/user/(a.+) -> corp/$1";
    let secured = Secured::prepare(1, &[names]).await?;
    // The node also trusts a company's CA, which has a user called admin too.
    let operator = &secured.operator;
    operator.run(&["cert", "init", "--dir", "certs/corp", "--name", "corp"]).await?.good()?;
    operator.run(&["cert", "user", "zoe", "--dir", "certs/corp"]).await?.good()?;
    let both = [fs::read(secured.path("ca.crt"))?, fs::read(secured.path("corp/ca.crt"))?];
    fs::write(secured.path("node-1/ca.crt"), both.concat())?;
    let site = Site::start_prepared(secured).await?;
    cases! {
        site;
        every_wrong_credential_gets_the_same_text
        oversized_headers_are_rejected_before_the_login
        a_token_takes_precedence_over_a_certificate
        a_foreign_admin_has_a_prefix_and_no_rights
        a_node_certificate_has_only_the_rights_of_a_node
        revoked_tokens_and_disabled_users_are_rejected
        scopes_only_reduce_rights
        a_user_manages_only_its_own_tokens
        only_valid_tokens_count_towards_the_limit
    }
    site.end();
    Ok(())
}

async fn principal(connection: &Connection) -> Result<String> {
    Ok(connection.call(WHO_AM_I).await?.principal)
}

async fn every_wrong_credential_gets_the_same_text(site: &Site) -> Result<()> {
    site.set_rules("sms", &[], &[]).await?;
    let token = site.token("sms").await?;
    let good = format!("Bearer {token}");
    let mut mistyped = token.clone();
    mistyped.replace_range(30..31, if &token[30..31] == "0" { "1" } else { "0" });
    // These two have a valid checksum. The second also has the id of a real token.
    let mut random = [7; Token::RANDOM_BYTES];
    let unknown = Token::generate(&random).1;
    random[..8].copy_from_slice(&u64::from_str_radix(token_id(&token)?, 16)?.to_be_bytes());
    let guessed = Token::generate(&random).1;

    let plain = site.connect(1, site.secured.anonymous()).await?;
    let certified = site.as_admin(1).await?;
    let expected = refused(plain.call(WHO_AM_I).await, UNAUTHENTICATED)?;
    for base in [&plain, &certified] {
        ensure!(principal(&base.with_token(&token)).await? == "sms");
        for (case, wrong) in [
            ("one wrong letter", base.with_token(&mistyped)),
            ("cut off", base.with_token(&token[..40])),
            ("an unknown id", base.with_token(unknown.expose())),
            ("a wrong secret", base.with_token(guessed.expose())),
            ("8,000 letters", base.with_token(&"q".repeat(8_000))),
            ("two headers", base.with_headers(&[&good, &good])),
            ("Basic", base.with_headers(&[&format!("Basic {token}")])),
            ("no scheme", base.with_headers(&[&token])),
            ("no token", base.with_headers(&["Bearer"])),
            ("an empty header", base.with_headers(&[""])),
        ] {
            let refusal = refused(wrong.call(WHO_AM_I).await, UNAUTHENTICATED).context(case)?;
            ensure!(refusal == expected, "{case}: {refusal:?} differs from {expected:?}");
        }
    }
    let nameless = site.connect(1, site.secured.certificate("corp/user-zoe")).await?;
    ensure!(refused(nameless.call(WHO_AM_I).await, UNAUTHENTICATED)? == expected);

    // Only the operator learns the reasons.
    let node = &site.secured.cluster.nodes()[0];
    for (mechanism, reason, expected) in [
        ("none", "missing", 1.0),
        ("token", "malformed", 16.0),
        ("token", "unknown", 4.0),
        ("certificate", "unknown", 1.0),
    ] {
        let labels = [&*format!("mechanism=\"{mechanism}\""), &*format!("reason=\"{reason}\"")];
        let counted = metrics::of(node, "quipu_auth_failures_total", &labels).await?;
        ensure!((counted - expected).abs() < 0.5, "{counted} failures with {labels:?}");
    }
    ensure!(node.log().contains("no token and no client certificate"), "the log has no reason");
    Ok(())
}

async fn oversized_headers_are_rejected_before_the_login(site: &Site) -> Result<()> {
    let oversized = site.as_admin(1).await?.with_token(&"a".repeat(17 << 10));
    let refusal = oversized.call(WHO_AM_I).await.err().context("the call was served")?;
    // The client sees the HTTP status 431, or the reset of the stream that follows it.
    ensure!(refusal.error.code.is_empty(), "the token was examined: {refusal:?}");
    ensure!(refusal.status != tonic::Code::DeadlineExceeded, "{refusal:?}");
    ensure!(principal(&site.as_admin(1).await?).await? == "admin");
    Ok(())
}

async fn a_token_takes_precedence_over_a_certificate(site: &Site) -> Result<()> {
    site.set_rules("guest", &[], &[]).await?;
    let admin = site.as_admin(1).await?;
    let guest = admin.with_token(&site.token("guest").await?);
    // Both use the same connection.
    admin.call(v1::ListAccessRequest {}).await?;
    denied(guest.call(v1::ListAccessRequest {}).await, "govern")?;
    admin.call(v1::ListAccessRequest {}).await?;
    Ok(())
}

async fn a_foreign_admin_has_a_prefix_and_no_rights(site: &Site) -> Result<()> {
    let foreign = site.connect(1, site.secured.certificate("corp/user-admin")).await?;
    ensure!(principal(&foreign).await? == "corp/admin");
    denied(foreign.call(v1::DescribeClusterRequest::default()).await, "inspect")?;
    site.change(user("corp/admin", &["viewer"])).await?;
    foreign.call(v1::DescribeClusterRequest::default()).await?;
    denied(foreign.call(v1::ListAccessRequest {}).await, "govern")?;
    Ok(())
}

async fn a_node_certificate_has_only_the_rights_of_a_node(site: &Site) -> Result<()> {
    let id = site.topic("wages").await?;
    let node = site.connect(1, site.secured.certificate("node-1")).await?;
    ensure!(principal(&node).await? == "node/1");
    node.call(v1::DescribeClusterRequest::default()).await?;
    node.call(requests::create("quipu.probe")).await?;
    denied(node.call(requests::fetch(&id, 0)).await, "subscribe:wages")?;
    denied(node.call(requests::new_token("admin")).await, "govern")?;
    refused(node.call(requests::new_token("")).await, "INVALID_ACCESS")?;
    let change = Some(v1::change_node_request::Change::DrainForMs(1_000));
    let drain_another = v1::ChangeNodeRequest { node_id: 2, change, ..<_>::default() };
    denied(node.call(drain_another).await, "operate")?;
    Ok(())
}

/// Covers new calls on connections that are already open.
async fn revoked_tokens_and_disabled_users_are_rejected(site: &Site) -> Result<()> {
    site.set_rules("ana", &["inspect"], &[]).await?;
    let (old, new) = (site.token("ana").await?, site.token("ana").await?);
    let (by_old, by_new) = (site.with_token(1, &old).await?, site.with_token(1, &new).await?);
    let by_certificate = site.with_certificate("ana").await?;
    by_old.call(WHO_AM_I).await?;
    site.revoke(&old).await?;
    refused(by_old.call(WHO_AM_I).await, EXPIRED).context("revoked")?;
    for login in [&by_new, &by_certificate] {
        login.call(v1::DescribeClusterRequest::default()).await?;
        site.change(DisableUser("ana".into())).await?;
        refused(login.call(WHO_AM_I).await, EXPIRED).context("disabled")?;
        site.set_rules("ana", &["inspect"], &[]).await?;
        refused(login.call(WHO_AM_I).await, EXPIRED).context("disabled, with new roles")?;
        site.change(EnableUser("ana".into())).await?;
        login.call(v1::DescribeClusterRequest::default()).await?;
    }
    refused(by_old.call(WHO_AM_I).await, EXPIRED).context("revoked, and enabled again")?;
    site.change(DeleteUser("ana".into())).await?;
    denied(by_certificate.call(v1::DescribeClusterRequest::default()).await, "inspect")?;
    site.set_rules("ana", &["inspect"], &[]).await?;
    refused(by_new.call(WHO_AM_I).await, EXPIRED).context("a new user with the same name")?;
    Ok(())
}

async fn scopes_only_reduce_rights(site: &Site) -> Result<()> {
    let (fees, fines) = (site.topic("fees").await?, site.topic("fines").await?);
    site.set_rules("desk", &["publish:f*"], &[]).await?;
    site.change(user("admin", &[])).await?;
    let admin = site.as_admin(1).await?;
    let scoped = async |user: &str, scopes: &[&str]| {
        let request = v1::CreateTokenRequest { scopes: texts(scopes), ..requests::new_token(user) };
        site.with_token(1, &admin.call(request).await?.secret).await
    };
    let desk = scoped("desk", &["publish:fees", "subscribe:fees"]).await?;
    desk.call(requests::produce(&[&fees])).await?;
    denied_unnamed(desk.call(requests::produce(&[&fines])).await, "publish")?;
    denied(desk.call(requests::fetch(&fees, 0)).await, "subscribe:fees")?;
    denied(scoped("desk", &["govern"]).await?.call(v1::ListAccessRequest {}).await, "govern")?;
    let limited_admin = scoped("admin", &["subscribe:fees"]).await?;
    limited_admin.call(requests::fetch(&fees, 0)).await?;
    denied(limited_admin.call(requests::new_token("")).await, "govern")?;
    Ok(())
}

async fn a_user_manages_only_its_own_tokens(site: &Site) -> Result<()> {
    site.change(user("ben", &[])).await?;
    let ben = site.with_certificate("ben").await?;
    let first = ben.call(requests::new_token("")).await?;
    let second = ben.call(requests::new_token("ben")).await?.secret;
    let certificate_ends = ben.call(WHO_AM_I).await?.expires_ms;
    let token_ends = first.token.context("no token")?.expires_ms;
    ensure!(token_ends.is_some() && token_ends == certificate_ends, "it ends at {token_ends:?}");
    ensure!(ben.call(v1::ListTokensRequest {}).await?.tokens.len() == 2);

    // A thief can neither outlast the revocation of a token, nor lock its owner out.
    let stolen = site.with_token(1, &first.secret).await?;
    denied(stolen.call(requests::new_token("")).await, "govern")?;
    denied(stolen.call(requests::revoke(token_id(&second)?)).await, "govern")?;
    stolen.call(requests::revoke(token_id(&first.secret)?)).await?;
    ben.call(requests::revoke(token_id(&second)?)).await?;
    for token in [&first.secret, &second] {
        refused(stolen.with_token(token).call(WHO_AM_I).await, EXPIRED)?;
    }
    Ok(())
}

async fn only_valid_tokens_count_towards_the_limit(site: &Site) -> Result<()> {
    site.change(user("hoarder", &[])).await?;
    let (admin, new) = (site.as_admin(1).await?, requests::new_token("hoarder"));
    admin.call(v1::CreateTokenRequest { lasts_ms: Some(0), ..new.clone() }).await?;
    let valid = try_join_all((0..100).map(|_| admin.call(new.clone()))).await?;
    refused(admin.call(new.clone()).await, "INVALID_ACCESS")?;
    site.revoke(&valid[0].secret).await?;
    admin.call(new).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a node waits in vain for the metadata"]
async fn a_disabled_user_changes_nothing_through_a_node_whose_disk_hangs() -> Result<()> {
    if let Some(reason) = SlowDisk::unavailable_reason() {
        not_run(&reason);
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let disk = SlowDisk::create(dir.path().join("disk"))?;
    let mut site =
        Site::start(3, &["audit.enabled=false", "storage.checkpoint-interval=1s"]).await?;
    restart_on_disk(&mut site, 3, &disk).await?;

    site.set_rules("ana", &["create:*"], &[]).await?;
    let ana = site.with_token(3, &site.token("ana").await?).await?;
    let topic = |name: &str| v1::CreateTopicRequest { name: name.to_owned(), ..<_>::default() };
    ana.call(topic("before")).await?;

    // The node applies entries until its next checkpoint waits for the disk.
    disk.set(Duration::from_secs(600))?;
    let admin = site.as_admin(1).await?;
    let version =
        async |at: &Connection| anyhow::Ok(at.call(v1::MetadataRequest::default()).await?.version);
    until("the node to fall behind", WAIT, async || {
        let pattern = format!("after-{}", version(&admin).await?);
        let config = [("retention-time".to_owned(), "1d".to_owned())].into();
        admin.call(v1::SetPolicyRequest { pattern, config, ..<_>::default() }).await?;
        ensure!(version(&admin).await? > version(&ana).await? + 5);
        Ok(())
    })
    .await?;

    site.change(DisableUser("ana".into())).await?;
    let reply = ana.call_raw(v1::CreateTopicRequest::PATH, topic("after").encode_to_vec()).await;
    let lookup = site.client.admin().describe_topic("after").await;
    ensure!(lookup.is_err_and(|error| error.is_not_found()), "{reply:?}");
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a shutdown waits in vain for the disk"]
async fn sigterm_ends_a_node_whose_audit_file_hangs() -> Result<()> {
    if let Some(reason) = SlowDisk::unavailable_reason() {
        not_run(&reason);
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let disk = SlowDisk::create(dir.path().join("disk"))?;
    let mut site = Site::start(1, &["audit.enabled=true"]).await?;
    restart_on_disk(&mut site, 1, &disk).await?;

    disk.set(Duration::from_secs(600))?;
    let node = site.secured.cluster.node(1);
    node.terminate(WAIT).await?;
    ensure!(node.log().contains("the audit file was not flushed in time"));
    site.end();
    Ok(())
}

async fn restart_on_disk(site: &mut Site, id: u64, disk: &SlowDisk) -> Result<()> {
    let node = site.secured.cluster.node(id);
    node.kill()?;
    for (name, path) in disk.variables() {
        node.set_variable(name, &path.to_string_lossy());
    }
    node.start()?;
    site.secured.wait_healthy().await?;
    Ok(())
}
