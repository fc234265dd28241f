//! The outbox and an idempotent handler. `docs/how-to/outbox.md` shows the rest of this file.

use quipu_events::{Bus, Event, Meta, Nack, OutboxRow, Service, State};
use serde::{Deserialize, Serialize};
use tokio_postgres::{Client, NoTls, Transaction};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees", key = account)]
struct FeeDue {
    account: String,
    cents: i64,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "balances", key = account)]
struct BalanceChanged {
    account: String,
    cents: i64,
}

async fn charge(fee: FeeDue, meta: Meta, bus: Bus, State(url): State<String>) -> Result<(), Nack> {
    let mut database = connect(&url).await?;
    let change = database.transaction().await?;
    let guard = "INSERT INTO handled VALUES ('billing', $1) ON CONFLICT DO NOTHING";
    if change.execute(guard, &[&meta.id.as_str()]).await? == 0 {
        return Ok(()); // an earlier delivery has committed
    }
    let effect = "UPDATE accounts SET cents = cents - $2 WHERE name = $1 RETURNING cents";
    let cents = change.query_one(effect, &[&fee.account, &fee.cents]).await?.get(0);
    insert(&change, bus.outbox_row(BalanceChanged { account: fee.account, cents }).await?).await?;
    Ok(change.commit().await?)
}

async fn insert(change: &Transaction<'_>, row: OutboxRow) -> Result<u64, tokio_postgres::Error> {
    let OutboxRow { id, topic, key, headers, payload, .. } = row;
    change.execute(OutboxRow::INSERT, &[&id, &topic, &key, &headers, &payload]).await
}

/// A real service takes its connections from a pool.
async fn connect(url: &str) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

pub(crate) async fn billing(bus: &Bus, url: String) -> anyhow::Result<Service> {
    bus.prepare::<BalanceChanged>().await?;
    Ok(Service::new(bus).queue("billing").state(url).on(charge))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("billing").await?;
    Ok(billing(&bus, std::env::var("DATABASE_URL")?).await?.run().await?)
}
