//! `quipu dev --sample`.

use anyhow::{Result, ensure};
use quipu_testkit::{DevNode, read_all, until};

use super::WAIT;
use super::curl::Curl;

/// Each page, and words that it has only if the shop works.
const PAGES: &[(&str, &[&str])] = &[
    ("/", &["analytics Behind", "shop.emails.dlq"]),
    ("/findings", &["group analytics"]),
    ("/search?q=shop", &["shop.orders"]),
    ("/topics", &["shop.views", "shop.ledger"]),
    ("/topics/shop.ledger/rows", &["PaymentBooked", "order-1003"]),
    ("/groups", &["analytics Behind", "notifications Keeping up"]),
    ("/groups/analytics", &["shop.views"]),
    ("/transactions", &["accounting-0 open"]),
    ("/queues", &["mailer", "flow.checkout.ship"]),
    ("/queues/mailer?topic=shop.emails", &["not due yet"]),
    ("/dead-letters", &["the address has no @"]),
    ("/stores", &["shop.stock"]),
    ("/stores/shop.stock", &["lamp", "piano"]),
    ("/stores/shop.stock/stream?key=chair", &["ItemReserved", "ItemReleased"]),
    ("/flows", &["checkout"]),
    ("/flows/checkout", &["order-1000 completed", "order-1003 compensated", "order-1005 running"]),
    ("/flows/checkout/instance?key=order-1003", &["no carrier delivers", "undo reserve-stock"]),
    ("/flow-counts", &["payout 3 0 3 0 0"]),
    ("/flows/payout", &["paper-mill paused", "the bank was down"]),
    ("/schedules", &["stocktaking on time"]),
    ("/stores/schedule.office/stream?key=stocktaking", &["Tick"]),
    ("/topics/shop.jobs/rows", &["StocktakingDue"]),
    ("/queues/purchasing?topic=shop.supplies", &["behind an earlier record"]),
    ("/schemas", &["OrderPlaced", "SendEmail", "ItemSold"]),
    ("/schemas/OrderPlaced", &["cents"]),
    ("/trace?id=order-1000", &["OrderPlaced", "CardCharged", "PaymentBooked", "SendEmail"]),
    ("/map", &["storefront", "warehouse", "accounting", "mailer"]),
];

#[tokio::test]
#[ignore = "long: waits for new orders, before and after a restart"]
async fn the_sample_fills_every_page_and_continues_after_a_restart() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let mut node = DevNode::start_with(&["--sample"], &[]).await?;
    let console = Curl::new(node.console_url());
    console.get("/v1/node").await?.is(200, r#""is_dev":true"#)?;
    console.get("/topics").await?.is(200, "dev · Topics")?.is(200, "This machine only")?;
    let shows = async |path: &str, words: &[&str]| {
        let check = async || {
            let page = console.get(path).await?;
            words.iter().try_fold(page, |page, it| page.is(200, it))
        };
        until(path, WAIT, check).await
    };
    for (path, words) in PAGES {
        shows(path, words).await?;
    }
    // The first ten orders are placed at the start, and the others follow one by one.
    shows("/trace?id=order-1011", &["SendEmail"]).await?;

    let retry = "/flows/payout/send-all";
    let preview = console.get(&format!("{retry}?state=paused&verb=retry")).await?;
    console.post(retry, &preview.form(retry)).await?.is(200, "Sent to 3 instances")?;
    shows("/flows/payout", &["completed 3"]).await?;

    let orders = read_all(&node.client().await?, "shop.orders").await?.len();
    node.restart().await?;
    // A new order that is neither for Atlantis nor for a piano.
    let shipped = (orders + 2..).find(|it| it % 10 != 3 && it % 7 != 5).unwrap_or_default();
    let trace = format!("/trace?id=order-{}", 1_000 + shipped);
    shows(&trace, &["PaymentBooked", "SendEmail"]).await?;
    let log = node.log();
    let modules = ["quipu::sample", "quipu_events", "quipu_worker", "quipu_workflow"];
    ensure!(!modules.iter().any(|it| log.contains(it)), "the sample has logged a problem: {log}");
    Ok(())
}
