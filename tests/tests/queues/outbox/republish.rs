//! The rows that the relay keeps, and `quipu outbox republish`.

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_testkit::{read_all, signal};

use super::{COUNT, INSERT, Program, Shop, postgres};

const KEPT: &str = "SELECT count(*) FROM quipu_outbox_published";

/// Runs a command, checks its exit code, and returns its output.
async fn run(shop: &Shop, line: &str, code: i32) -> Result<String> {
    let mut program = shop.spawn(&format!("QUIPU_POSTGRES=$DATABASE_URL {line}"))?;
    program.exits(code).await.with_context(|| line.to_owned())
}

async fn stop(mut relay: Program) -> Result<()> {
    signal::terminate(relay.pid()?)?;
    relay.exits(0).await.map(drop)
}

async fn ids(shop: &Shop) -> Result<Vec<Option<String>>> {
    let records = read_all(&shop.client, "orders").await?;
    Ok(records.iter().map(|it| it.header_text("ce_id").map(str::to_owned)).collect())
}

#[tokio::test]
async fn rows_that_a_restore_has_lost_are_republished_in_order_with_their_ids() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let mut shop = Shop::start().await?;
    shop.client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    let relay = shop.relay("")?;
    shop.relays("a").await?;
    // The restore's advice starts some minutes before the backup.
    let backdate = "UPDATE quipu_outbox_published SET published_at = now() - interval '1 h'";
    shop.postgres.execute(backdate).await?;
    run(&shop, "quipu backup create backups --unencrypted", 0).await?;

    let later = "INSERT INTO quipu_outbox (topic, key, payload, created_at) VALUES
        ('orders', 'a', 'b', '2020-01-01'), ('orders', 'a', 'c', now()), ('fees', 'a', '', now())";
    shop.postgres.execute(later).await?;
    shop.postgres.shows(COUNT, "0").await?;
    let published_ids = ids(&shop).await?;
    let refusal = run(&shop, "quipu outbox republish --since all --yes", 6).await?;
    ensure!(refusal.contains("a relay is active"), "{refusal}");
    stop(relay).await?;
    shop.postgres.execute(&format!("{INSERT} VALUES ('orders', 'a', 'd')")).await?;

    shop.client.admin().delete_topic("orders").await?;
    let restore = "quipu backup restore backups --unencrypted --topic orders --offset-gap 0 --yes";
    let plan = run(&shop, restore, 0).await?;
    let advice = plan.split('`').find(|it| it.starts_with("quipu outbox")).context("no advice")?;
    let report = run(&shop, &format!("{advice} --yes"), 0).await?;
    ensure!(report.contains("moved 2 rows"), "{report}");

    let _relay = shop.relay("")?;
    shop.postgres.shows(KEPT, "5").await?;
    shop.client = shop.cluster.client().await?;
    assert_eq!(shop.values(Some("a")).await?, ["a", "b", "c", "d"]);
    assert_eq!(ids(&shop).await?[..3], published_ids[..]);
    Ok(())
}

#[tokio::test]
async fn old_rows_are_pruned_and_a_relay_uses_another_cluster_only_after_a_republish() -> Result<()>
{
    if postgres::skips_without_server() {
        return Ok(());
    }
    let shop = Shop::start().await?;
    let several_pages = "INSERT INTO quipu_outbox_published
            (n, id, topic, headers, created_at, published_at)
        SELECT -i, gen_random_uuid(), 'orders', '{}', now(), now() - interval '2 h'
        FROM generate_series(1, 11000) i";
    shop.postgres.execute(several_pages).await?;
    let relay = shop.relay("--keep 1h")?;
    shop.relays("new").await?;
    shop.postgres.shows(KEPT, "1").await?;
    stop(relay).await?;

    let cluster_id = shop.client.cluster_id().context("the client has connected")?;
    shop.postgres.shows("SELECT cluster_id FROM quipu_outbox_lease", &cluster_id).await?;
    shop.postgres.execute("UPDATE quipu_outbox_lease SET cluster_id = 'former'").await?;
    let refusal = run(&shop, "quipu outbox run", 6).await?;
    ensure!(refusal.contains("quipu outbox republish"), "{refusal}");

    let report = run(&shop, "quipu outbox republish --since 3h --yes", 7).await?;
    ensure!(report.contains("moved 1 row") && report.contains("no longer kept"), "{report}");
    let _relay = shop.relay("")?;
    shop.postgres.shows(COUNT, "0").await?;
    assert_eq!(shop.values(Some("new")).await?, ["new", "new"]);
    Ok(())
}
