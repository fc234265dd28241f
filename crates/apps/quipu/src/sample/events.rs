//! The events of the shop, and its aggregate. The doc comments become part of the schemas.

use std::collections::BTreeSet;

use quipu_events::{Aggregate, Event, Fold};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A visitor has opened the page of a product.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.views", key = product, schema)]
pub(super) struct ProductViewed {
    pub(super) product: String,
    pub(super) city: String,
}

/// A customer has ordered a product.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.orders", key = order, schema)]
pub(super) struct OrderPlaced {
    pub(super) order: String,
    pub(super) product: String,
    pub(super) cents: i64,
    pub(super) email: String,
    pub(super) city: String,
}

/// The customer has paid.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.payments", key = order, schema)]
pub(super) struct CardCharged {
    pub(super) order: String,
    pub(super) cents: i64,
}

/// A payment was returned.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.payments", key = order, schema)]
pub(super) struct CardRefunded {
    pub(super) order: String,
    /// The amount, which is negative.
    pub(super) cents: i64,
}

/// A charge or a refund is in the ledger.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.ledger", key = order, schema)]
pub(super) struct PaymentBooked {
    pub(super) order: String,
    pub(super) cents: i64,
}

/// The carrier has the parcel.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.shipments", key = order, schema)]
pub(super) struct OrderShipped {
    pub(super) order: String,
    pub(super) email: String,
}

/// An email that the mailer must send.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.emails", key = to, command, schema)]
pub(super) struct SendEmail {
    pub(super) to: String,
    pub(super) subject: String,
}

/// An order that purchasing must send to a supplier.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.supplies", key = supplier, schema)]
pub(super) struct OrderSupplies {
    pub(super) supplier: String,
    pub(super) items: u32,
}

/// One item is set aside for an order.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.stock", store, schema)]
pub(super) struct ItemReserved {
    pub(super) order: String,
}

/// A reserved item is for sale again.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.stock", store, schema)]
pub(super) struct ItemReleased {
    pub(super) order: String,
}

/// A reserved item has left the warehouse.
#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "shop.stock", store, schema)]
pub(super) struct ItemSold {
    pub(super) order: String,
}

/// The stock of one product, whose name is that of the stream.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Stock {
    /// The orders that have an item reserved.
    pub(super) reserved: BTreeSet<String>,
    sold: u64,
}

impl Aggregate for Stock {
    const STORE: &str = "shop.stock";
    const SNAPSHOT: &str = "Stock.1";

    fn fold(on: Fold<Self>) -> Fold<Self> {
        on.event(|stock, ItemReserved { order }| {
            stock.reserved.insert(order);
        })
        .event(|stock, ItemReleased { order }| {
            stock.reserved.remove(&order);
        })
        .event(|stock, ItemSold { order }| {
            let was_reserved = stock.reserved.remove(&order);
            if was_reserved {
                stock.sold += 1;
            }
        })
    }
}
