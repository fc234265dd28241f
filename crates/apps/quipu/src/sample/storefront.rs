//! The storefront, which invents visitors and orders.

use std::time::Duration;

use anyhow::Result;
use quipu_client::{NewRecord, OffsetAt, TimestampMs};
use quipu_events::{Bus, Event, add_envelope};

use super::events::{OrderPlaced, ProductViewed};

/// The products with their prices in cents.
/// The piano is so expensive that its orders wait for an approval.
const PRODUCTS: [(&str, i64); 7] = [
    ("lamp", 4_900),
    ("kettle", 3_450),
    ("backpack", 7_900),
    ("chair", 12_900),
    ("notebook", 650),
    ("piano", 289_000),
    ("umbrella", 1_990),
];
/// No carrier delivers to Atlantis, and one address has a typo.
const CUSTOMERS: [(&str, &str); 10] = [
    ("ada@example.org", "London"),
    ("rosa@example.org", "Cusco"),
    ("jun@example.org", "Osaka"),
    ("nemo@example.org", "Atlantis"),
    ("omar@example.org", "Amman"),
    ("ingrid@example.org", "Bergen"),
    ("kofi@example.org", "Accra"),
    ("mia.example.org", "Graz"),
    ("ravi@example.org", "Pune"),
    ("lucia@example.org", "Rosario"),
];
const FIRST_ORDER: u64 = 1_000;
/// A new shop starts with this many orders, which include every kind of outcome.
const ORDERS_AT_START: u64 = 10;
/// A new shop starts with the views of this many seconds, so that a group can already lag.
const HISTORY_SECONDS: i64 = 60;
const VIEWS_PER_ORDER: u64 = 3;

/// Publishes a view per second, and an order after every third. It continues the numbers of an
/// earlier run.
pub(super) async fn run(bus: Bus, stop: impl Future) -> Result<()> {
    let selling = async {
        bus.prepare::<(ProductViewed, OrderPlaced)>().await?;
        let admin = bus.client().admin();
        // The empty list selects all partitions.
        let ends = admin.list_offsets(OrderPlaced::TOPIC, &[], OffsetAt::Latest).await?;
        let mut order_count: u64 = ends.values().flatten().map(|it| it.offset).sum();
        if order_count == 0 {
            open_shop(&bus).await?;
            order_count = ORDERS_AT_START;
        }

        loop {
            for number in order_count..order_count + VIEWS_PER_ORDER {
                bus.publish(view(number)).await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            place(&bus, order(order_count)).await?;
            order_count += 1;
        }
    };

    tokio::select! {
        failed = selling => failed,
        _ = stop => Ok(()),
    }
}

async fn open_shop(bus: &Bus) -> Result<()> {
    for number in 0..ORDERS_AT_START {
        place(bus, order(number)).await?;
    }

    // A bus gives an event the current time, so the past views are published as records.
    for age_seconds in (0..HISTORY_SECONDS).rev() {
        let client = bus.client();
        let view = view(age_seconds.unsigned_abs());
        let record = NewRecord::new(ProductViewed::TOPIC, serde_json::to_vec(&view)?)
            .key(view.product)
            .timestamp(TimestampMs::new(client.now().get() - 1_000 * age_seconds));
        client.publish(add_envelope(record, client.service(), ProductViewed::NAME)?).await?;
    }
    Ok(())
}

/// Every event that follows from an order gets its correlation id.
async fn place(bus: &Bus, order: OrderPlaced) -> Result<()> {
    bus.publish(&order).correlation_id(&order.order).await?;
    Ok(())
}

fn order(number: u64) -> OrderPlaced {
    let (product, cents) = pick(PRODUCTS, number);
    let (email, city) = pick(CUSTOMERS, number);
    let order = format!("order-{}", FIRST_ORDER + number);
    OrderPlaced { order, product: product.into(), cents, email: email.into(), city: city.into() }
}

fn view(number: u64) -> ProductViewed {
    let OrderPlaced { product, city, .. } = order(number);
    ProductViewed { product, city }
}

fn pick<T: Copy, const N: usize>(choices: [T; N], number: u64) -> T {
    choices[usize::try_from(number % N as u64).expect("it is below N")]
}
