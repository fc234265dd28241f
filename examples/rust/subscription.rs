//! Bills subscriptions. Each month is one instance, whose last step starts the next.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use quipu_events::Bus;
use quipu_workflow::{Flow, Nack, State, Task};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Month {
    customer: String,
    card: String,
    due: String,
}

async fn remind(task: Task<Month>) -> Result<(), Nack> {
    println!("reminded {} of {}", task.input.customer, task.input.due);
    Ok(())
}

/// Returns the receipt. A real bank would get the effect key as its idempotency key.
async fn charge(task: Task<Month>) -> Result<String, Nack> {
    if task.input.card == "expired" {
        return Err(Nack::dead_letter("the card has expired"));
    }
    Ok(task.effect_key)
}

/// Every attempt has the same key and input, so the next month starts once.
async fn renew(task: Task<Month>, State(flow): State<Flow>) -> Result<(), Nack> {
    let receipt: String = task.output("charge")?;
    let paid: Timestamp = task.input.due.parse()?;
    let due = paid.to_zoned_datetime(TimeZone::UTC).checked_add(1.month())?;

    let key = format!("{}.{}", task.input.customer, due.date());
    let next = Month { due: due.timestamp().to_string(), ..task.input };
    let id = flow.start(&next).key(key).await?;
    println!("paid with {receipt}; next is {id}");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let flow = Flow::new(&Bus::from_env("subscriptions").await?, "subscription");
    flow.apply(include_str!("subscription.yaml")).await?;
    let worker = flow
        .worker()
        .state(flow.clone())
        .action("remind", remind)
        .action("charge", charge)
        .action("renew", renew);
    Ok(worker.run().await?)
}
