//! The saga of an order, and the services that run its steps.
//!
//! An action may run twice. The stock ignores a repetition, and a repeated event has the same id.

use quipu_events::{Aggregates, Bus, Nack, Service, State};
use quipu_workflow::{Flow, Task};

use super::events::{
    CardCharged, CardRefunded, ItemReleased, ItemReserved, ItemSold, OrderPlaced, OrderShipped,
    Stock,
};

pub(super) const DEFINITION: &str = "
flow: checkout
description: Takes an order from the storefront to the carrier
steps:
  - {id: reserve-stock, action: reserve_stock, compensation: release_stock}
  - {id: approve, signal: approved, timeout: 5m, if: input.cents > 100000}
  - {id: charge-card, action: charge_card, compensation: refund_card}
  - {id: ship, action: ship, pivot: true}
";

type Order = Task<OrderPlaced>;
type Stocks = State<Aggregates<Stock>>;

pub(super) fn flow(bus: &Bus) -> Flow {
    Flow::new(bus, "checkout")
}

/// Starts one instance of the flow for each order.
pub(super) async fn orders(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    let service = Service::new(&bus).group("orders").state(flow(&bus)).on(start_checkout);
    Ok(service.run_until(stop).await?)
}

async fn start_checkout(order: OrderPlaced, State(flow): State<Flow>) -> Result<(), Nack> {
    flow.start(&order).key(&order.order).await?;
    Ok(())
}

pub(super) async fn warehouse(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    let worker = flow(&bus)
        .worker()
        .state(bus.aggregates::<Stock>())
        .state(bus)
        .action("reserve_stock", reserve)
        .action("release_stock", release)
        .action("ship", ship);
    Ok(worker.run_until(stop).await?)
}

async fn reserve(task: Order, stocks: Stocks) -> Result<(), Nack> {
    let OrderPlaced { order, product, .. } = task.input;
    stocks
        .change(&product, |stock| {
            if stock.reserved.contains(&order) {
                return Ok(None);
            }
            anyhow::Ok(Some(ItemReserved { order: order.clone() }))
        })
        .await?;
    Ok(())
}

async fn release(task: Order, stocks: Stocks) -> Result<(), Nack> {
    let OrderPlaced { order, product, .. } = task.input;
    stocks
        .change(&product, |stock| {
            if !stock.reserved.contains(&order) {
                return Ok(None);
            }
            anyhow::Ok(Some(ItemReleased { order: order.clone() }))
        })
        .await?;
    Ok(())
}

async fn ship(task: Order, stocks: Stocks, State(bus): State<Bus>) -> Result<(), Nack> {
    let OrderPlaced { order, product, email, city, .. } = task.input;
    if city == "Atlantis" {
        return Err(Nack::dead_letter(format!("no carrier delivers to {city}")));
    }

    stocks
        .change(&product, |stock| {
            if !stock.reserved.contains(&order) {
                return Ok(None);
            }
            anyhow::Ok(Some(ItemSold { order: order.clone() }))
        })
        .await?;
    bus.publish(OrderShipped { order, email }).id(task.effect_key).await?;
    Ok(())
}

pub(super) async fn payments(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    let worker = flow(&bus).worker().state(bus);
    Ok(worker.action("charge_card", charge).action("refund_card", refund).run_until(stop).await?)
}

async fn charge(task: Order, State(bus): State<Bus>) -> Result<(), Nack> {
    let OrderPlaced { order, cents, .. } = task.input;
    bus.publish(CardCharged { order, cents }).id(task.effect_key).await?;
    Ok(())
}

async fn refund(task: Order, State(bus): State<Bus>) -> Result<(), Nack> {
    let OrderPlaced { order, cents, .. } = task.input;
    bus.publish(CardRefunded { order, cents: -cents }).id(task.effect_key).await?;
    Ok(())
}
