//! Roles, users and tokens are as durable as topics.

use anyhow::{Context, Result, bail, ensure};
use quipu_client::AccessChange::DisableUser;
use quipu_proto::v1;
use quipu_testkit::until;

use super::connection::{EXPIRED, denied, denied_unnamed, refused};
use super::requests::{self, WHO_AM_I};
use super::{Site, user};
use crate::security::secured::WAIT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_users_and_tokens_survive_a_crash_and_a_restart() -> Result<()> {
    let mut site = Site::start(1, &[]).await?;
    let (fees, fines) = (site.topic("fees").await?, site.topic("fines").await?);
    site.set_rules("desk", &["publish:f*"], &["publish:fines"]).await?;
    site.change(user("gone", &["admin"])).await?;
    let (valid, revoked) = (site.token("desk").await?, site.token("desk").await?);
    let disabled = site.token("gone").await?;
    site.change(DisableUser("gone".into())).await?;
    site.revoke(&revoked).await?;
    let admin = site.client.admin();
    let before = (admin.list_access().await?, admin.list_tokens().await?);

    for is_crash in [true, false] {
        let node = site.secured.cluster.node(1);
        if is_crash {
            node.kill()?;
        } else {
            ensure!(node.terminate(WAIT).await?.success());
        }
        node.start()?;
        // The first response counts: a node must not serve from an old state while it replays.
        let connect = || site.with_token(1, &revoked);
        let first = until("the client port", WAIT, connect).await?;
        refused(first.call(WHO_AM_I).await, EXPIRED).context("the revoked token")?;
        refused(first.with_token(&disabled).call(WHO_AM_I).await, EXPIRED).context("disabled")?;
        let desk = first.with_token(&valid);
        desk.call(requests::produce(&[&fees])).await?;
        denied_unnamed(desk.call(requests::produce(&[&fines])).await, "publish")?;
        ensure!((admin.list_access().await?, admin.list_tokens().await?) == before);
    }
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_down_learns_of_a_revocation_from_a_snapshot() -> Result<()> {
    let settings = ["storage.checkpoint-interval=100ms", "storage.journal-entries-kept=0"];
    let mut site = Site::start(3, &settings).await?;
    site.set_rules("ana", &["inspect"], &[]).await?;
    let mut token = site.token("ana").await?;
    // The node gets a snapshot only if the others have deleted the entries before it returns.
    for _ in 0..20 {
        site.secured.cluster.node(3).kill()?;
        let old = token;
        until("the revocation", WAIT, || site.revoke(&old)).await?;
        token = until("a new token", WAIT, || site.token("ana")).await?;
        site.secured.cluster.node(3).start()?;
        let has_caught_up = || async {
            let ana = site.with_token(3, &token).await?;
            ana.call(v1::DescribeClusterRequest::default()).await?;
            Ok(ana)
        };
        let ana = until("node 3 to catch up", WAIT, has_caught_up).await?;
        refused(ana.with_token(&old).call(WHO_AM_I).await, EXPIRED)?;
        denied(ana.call(v1::ListAccessRequest {}).await, "govern")?;
        if site.secured.cluster.node(3).log().contains("installed a snapshot shard=0") {
            site.end();
            return Ok(());
        }
    }
    bail!("node 3 never needed a snapshot")
}
