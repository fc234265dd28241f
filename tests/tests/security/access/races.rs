//! A node whose metadata lags, or whose clock is wrong, decides like the other nodes.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use quipu_client::{Error, ErrorCode, NewRecord, Policy};
use quipu_proto::v1;
use quipu_testkit::{FakeClock, failpoints, until};
use serde_json::json;

use super::connection::{EXPIRED, denied, refused};
use super::requests::{self, WHO_AM_I};
use super::{EVENT, PROMPT, Site, role, user};
use crate::security::issuer::now;
use crate::security::jwt::trusted;
use crate::security::secured::{Secured, WAIT, best_of_three};

/// Each node takes each place once, because the controller cannot lag behind the others.
const ORDERS: [[usize; 3]; 3] = [[1, 2, 3], [2, 3, 1], [3, 1, 2]];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for nodes that lag, and for a comparison of clocks"]
async fn a_node_that_lags_or_has_a_wrong_clock_decides_like_the_others() -> Result<()> {
    let mut secured = Secured::prepare(3, &[]).await?;
    (1..=3).for_each(|node| secured.configure_tls(node));
    let clock = FakeClock::create(secured.operator.home().join("clock"))?;
    for (name, path) in clock.variables() {
        secured.cluster.node(3).set_variable(name, &path.to_string_lossy());
    }
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    let site = Site::of(secured).await?;
    cases! {
        site;
        a_new_token_and_a_new_rule_work_on_a_node_that_lags
        a_topic_is_approved_through_another_node
    }
    Box::pin(a_clock_that_is_set_back_revives_no_credential(&site, &clock)).await?;
    site.end();
    Ok(())
}

/// Makes a node apply the next change of the metadata late, but within the second for which a
/// request waits for current metadata.
pub(super) async fn lag(site: &Site, node: usize) -> Result<()> {
    let address = site.secured.cluster.nodes()[node - 1].metrics_address();
    failpoints::arm(address, "metadata.apply.before=1*sleep(400)").await
}

/// A node that lags by more than 1 s responds with `DENIED`, like a node that is cut off.
async fn a_new_token_and_a_new_rule_work_on_a_node_that_lags(site: &Site) -> Result<()> {
    for [here, there, _] in ORDERS {
        let admin = site.as_admin(here).await?;
        best_of_three(async |round| {
            let name = format!("user-{here}-{round}");
            admin
                .call(requests::change(vec![role(&name, &[], &[]), user(&name, &[&name])]))
                .await?;
            let port = site.as_admin(there).await?;
            port.call(WHO_AM_I).await?;
            lag(site, there).await?;
            let newcomer = port.with_token(&admin.call(requests::new_token(&name)).await?.secret);
            denied(newcomer.call(v1::DescribeClusterRequest::default()).await, "inspect")?;
            lag(site, there).await?;
            admin.call(requests::change(vec![role(&name, &["inspect"], &[])])).await?;
            newcomer.call(v1::DescribeClusterRequest::default()).await?;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn a_topic_is_approved_through_another_node(site: &Site) -> Result<()> {
    const PARTITIONS: u32 = 6;
    site.client.admin().set_policy(Policy::new("*").set("require-ticket", "true")).await?;
    for [creating, approving, third] in ORDERS {
        let board = site.as_admin(approving).await?;
        board.call(WHO_AM_I).await?;
        best_of_three(async |round| {
            let name = format!("fees-{creating}-{round}");
            let publish = |to| site.client.publish(NewRecord::new(&*name, EVENT).partition(to));
            site.set_rules(&name, &["create:*"], &[]).await?;
            let token = site.token(&name).await?;
            let new = v1::CreateTopicRequest { partitions: PARTITIONS, ..requests::create(&name) };
            site.with_token(creating, &token).await?.call(new).await?;
            let early = publish(0).await;
            let code = early.as_ref().err().and_then(Error::code);
            ensure!(code == Some(ErrorCode::TopicNotApproved), "{early:?}");

            // The other node also knows the creator, which must not approve its own topic.
            site.set_rules(&name, &["approve:*"], &[]).await?;
            let own = board.with_token(&token).call(requests::approve(&name)).await;
            refused(own, "INVALID_APPROVAL")?;
            // The partitions are spread over all nodes, so the node that lags leads some of them.
            lag(site, third).await?;
            board.call(requests::approve(&name)).await?;
            try_join_all((0..PARTITIONS).map(publish)).await?;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Covers new logins on node 3. They are checked by the time of most nodes, so an expired
/// credential does log in again if most clocks are set back.
async fn a_clock_that_is_set_back_revives_no_credential(
    site: &Site,
    clock: &FakeClock,
) -> Result<()> {
    let (issuer, _) = trusted(site, "corp").await?;
    site.change(user("brief", &[])).await?;
    let admin = site.as_admin(3).await?;
    let new = v1::CreateTokenRequest { lasts_ms: Some(0), ..requests::new_token("brief") };
    let expired = [admin.call(new).await?.secret, issuer.jwt(json!({"exp": now() - 60.0}))];
    clock.set(-3_600)?;
    until("the node to compare its clock", WAIT, async || {
        let problems = admin.call(v1::DescribeClusterRequest::default()).await?.problems;
        ensure!(
            problems.iter().any(|it| it.what.contains("behind those of most nodes")),
            "{problems:?}"
        );
        Ok(())
    })
    .await?;
    // A comparison may move the node's time by a second, and the node may still fetch the keys.
    until("logins by the time of the other nodes", PROMPT, async || {
        for secret in &expired {
            refused(admin.with_token(secret).call(WHO_AM_I).await, EXPIRED)?;
        }
        Ok(admin.with_token(&issuer.jwt(json!({"nbf": now()}))).call(WHO_AM_I).await?)
    })
    .await
    .map(drop)
}
