//! What compiles as a handler, and the compiler's messages for what does not.
//!
//! The forms that must compile are part of this binary, so every build checks them.

use quipu_events::{AnyEvent, Attempt, Bus, Event, Meta, Nack, Next, Service, State, Stopping};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct FeeUpdated {
    amount: u32,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "texts")]
struct TextSent;

#[derive(Clone)]
struct Db;

async fn text(_amount: u32) -> std::io::Result<()> {
    tokio::task::yield_now().await;
    Ok(())
}

async fn text_with_anyhow(amount: u32) -> anyhow::Result<()> {
    Ok(text(amount).await?)
}

async fn evaluate(fee: FeeUpdated, State(_db): State<Db>) -> Result<TextSent, Nack> {
    text_with_anyhow(fee.amount).await?;
    Ok(TextSent)
}

async fn forward(next: Next, _: Meta) -> Result<(), Nack> {
    next.run().await
}

#[expect(dead_code, reason = "the test is that this compiles")]
fn functions_and_closures_are_handlers(service: Service, db: Db) -> Service {
    service
        .on(evaluate)
        .on(|fee: FeeUpdated| async move {
            text(fee.amount).await?;
            Ok(())
        })
        .on(async |fee: FeeUpdated| {
            text(fee.amount).await?;
            Ok(TextSent)
        })
        .on(move |fee: FeeUpdated| evaluate(fee, State(db.clone())))
        .on(async |_: AnyEvent| Ok(()))
        .on(async |_: FeeUpdated, _: Meta, _: State<Db>, _: Bus, _: Stopping, _: Attempt| Ok(()))
        .on(async |_: FeeUpdated| Ok(Some(TextSent)))
        .on(async |_: FeeUpdated| Ok(vec![TextSent]))
        .on(async |fee: FeeUpdated| Ok((fee, Some(TextSent), vec![TextSent])))
        .on(async |fee: FeeUpdated, bus: Bus| {
            bus.publish(&fee).await?;
            Ok(())
        })
        .around(forward)
        .around(async |next: Next| next.run().await)
}

/// After changing a message, run this test with `TRYBUILD=overwrite` and read the difference.
#[test]
#[ignore = "long: checks the crate's dependencies again in a target directory of its own"]
fn compile_errors_name_the_cause() {
    trybuild::TestCases::new().compile_fail("tests/compile/*.rs");
}
