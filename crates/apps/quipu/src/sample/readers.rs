//! The services that react to what the shop does. Each reads in another way.

use std::task::Poll;
use std::time::Duration;

use quipu_client::{Client, NewRecord, Pipe, StepError, TransactionState};
use quipu_events::{Bus, Event, Meta, Nack, Service, Stopping, add_envelope};
use tokio::time::{sleep, timeout};

use super::events::{CardCharged, OrderShipped, PaymentBooked, ProductViewed, SendEmail};

const REVIEW_DELAY: Duration = Duration::from_mins(3);
const ANALYTICS_LAG_MS: i64 = 60_000;
const TRANSACTIONAL_ID: &str = "accounting-0";
const TRANSACTION_STALL: Duration = Duration::from_secs(5);

/// A group that keeps up. It requests one email now, and one with a delay.
pub(super) async fn notifications(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    Ok(Service::new(&bus).group("notifications").on(notify).run_until(stop).await?)
}

async fn notify(OrderShipped { order, email }: OrderShipped, bus: Bus) -> Result<SendEmail, Nack> {
    let review = SendEmail { to: email.clone(), subject: format!("How do you like {order}?") };
    bus.publish(review).after(REVIEW_DELAY).await?;
    Ok(SendEmail { to: email, subject: format!("We have shipped {order}") })
}

/// A queue. An email that fails twice becomes a dead letter.
pub(super) async fn mailer(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    Ok(Service::new(&bus).queue("mailer").on(send).run_until(stop).await?)
}

#[derive(Debug, thiserror::Error)]
#[error("the address has no @")]
struct InvalidAddress;

async fn send(email: SendEmail) -> Result<(), Nack> {
    sleep(Duration::from_millis(200)).await; // In place of a mail server.
    if email.to.contains('@') { Ok(()) } else { Err(InvalidAddress.into()) }
}

/// A group that lags, because it handles each view when it is a minute old.
pub(super) async fn analytics(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    Ok(Service::new(&bus).group("analytics").on(analyse).run_until(stop).await?)
}

async fn analyse(_: ProductViewed, meta: Meta, bus: Bus, stopping: Stopping) -> Result<(), Nack> {
    let wait_ms = meta.time.get() + ANALYTICS_LAG_MS - bus.client().now().get();
    let wait = Duration::from_millis(wait_ms.max(0).unsigned_abs());
    match timeout(wait, stopping.wait()).await {
        Ok(()) => Err(Nack::defer(wait, "the service is stopping")),
        Err(_) => Ok(()),
    }
}

/// A pipe, which uses transactions to write each payment to the ledger exactly once.
pub(super) async fn accounting(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    bus.prepare::<PaymentBooked>().await?;
    let payments = bus.client().subscribe([CardCharged::TOPIC]).group("accounting");
    let mut pipe = payments.transactional(TRANSACTIONAL_ID).await?;

    tokio::select! {
        failed = Box::pin(book(&mut pipe, bus.client())) => return failed,
        _ = stop => {}
    }
    Ok(pipe.shutdown().await?)
}

async fn book(pipe: &mut Pipe, client: &Client) -> anyhow::Result<()> {
    loop {
        let step = pipe.step(100, async |payments, ledger| {
            for payment in payments {
                let context = payment.trace_context();
                let entry = NewRecord::new(PaymentBooked::TOPIC, payment.value.unwrap_or_default());
                let entry = NewRecord { key: payment.key, ..entry }.trace_context(&context);
                ledger.enqueue(add_envelope(entry, client.service(), PaymentBooked::NAME)?).await?;
            }
            Ok(())
        });

        match stall_while_open(client, step).await? {
            Ok(_) => {}
            Err(StepError::Closed(error)) => return Err(error.into()),
            Err(error) => tracing::warn!(%error, "accounting repeats a transaction"),
        }
    }
}

/// Suspends a step while its transaction is open. Otherwise it would commit within milliseconds, and
/// the console would never list it. Do not copy this into a real service.
async fn stall_while_open<T>(client: &Client, step: impl Future<Output = T>) -> anyhow::Result<T> {
    let mut step = Box::pin(step);
    loop {
        sleep(Duration::from_millis(50)).await;
        let unfinished = client.admin().list_transactions().await?;
        if unfinished
            .iter()
            .any(|it| it.id == TRANSACTIONAL_ID && it.state() == TransactionState::Open)
        {
            sleep(TRANSACTION_STALL).await;
            return Ok(step.await);
        }
        if let Poll::Ready(result) = futures::poll!(&mut step) {
            return Ok(result);
        }
    }
}
