use std::cell::Cell;

use futures::future::join_all;
use tokio::time::Instant;

use quipu_types::{Effect, ErrorCode, Retry};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// A node on which only the targets that start with `limited` have a limit.
struct Node {
    accounts: Accounts,
    clock: Clock,
    limited: &'static str,
    value: Cell<Option<u64>>,
}

impl Node {
    fn new(limited: &'static str, value: u64) -> Self {
        let (accounts, value) = (Accounts::default(), Cell::new(Some(value)));
        Self { accounts, clock: Clock::fixed(0), limited, value }
    }

    fn meter(&self, user: &str, limit: Limit) -> Meter<'_, impl Fn(&QuotaTarget) -> Option<u64>> {
        let targets = [&format!("user:{user}"), "tenant:acme"].map(|it| it.parse().unwrap()).into();
        let value_of = |target: &QuotaTarget| {
            self.value.get().filter(|_| target.to_string().starts_with(self.limited))
        };
        Meter { accounts: &self.accounts, clock: &self.clock, targets, limit, value_of }
    }

    /// Publishes with a timeout of 5 s, and returns the whole seconds that it took.
    async fn publish(&self, user: &str, bytes: u64) -> Result<u64, Throttled> {
        let (begun, deadline) = (Instant::now(), Deadline::after(&self.clock, 5 * SECOND));
        self.meter(user, Limit::Publish).wait_and_charge(bytes, deadline).await?;
        Ok(begun.elapsed().as_secs())
    }
}

/// 115
#[tokio::test(start_paused = true)]
async fn requests_above_a_quota_wait_in_order_and_are_then_rejected_without_a_charge() {
    let node = Node::new("user:", 100);
    let results = join_all([300, 200, 300, 900].map(|bytes| node.publish("fees", bytes))).await;
    assert_eq!(results[..3], [Ok(0), Ok(2), Ok(4)]);
    let throttled = results[3].clone().unwrap_err();
    assert_eq!(
        throttled.to_string(),
        "user:fees is at its limit of 100B/s on publish for this node: slow down, or raise the \
         limit with `quipu quota set`"
    );
    assert!(throttled.pause > SECOND && throttled.pause <= PAUSE_MAX, "{throttled:?}");
    assert_eq!(node.publish("other", 100).await, Ok(0));
    assert!(node.publish("fees", 1).await.unwrap() <= 2);
}

#[tokio::test(start_paused = true)]
async fn the_users_of_a_tenant_share_its_quota() {
    let node = Node::new("tenant:", 100);
    assert_eq!(node.publish("ana", 400).await, Ok(0));
    assert_eq!(node.publish("ben", 1).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_notices_that_its_quota_was_raised_or_deleted() {
    for changed in [Some(1 << 30), None] {
        let node = Node::new("user:", 1);
        node.publish("fees", 1 << 20).await.unwrap();
        let change = async {
            tokio::time::sleep(SECOND).await;
            node.value.set(changed);
        };
        assert_eq!(tokio::join!(node.publish("fees", 1), change).0, Ok(1));
    }
}

#[tokio::test]
async fn a_connection_counts_once_until_it_is_dropped() {
    let node = Node::new("tenant:", 2);
    let connect = |user, connection| node.meter(user, Limit::Connections).connect(connection);
    let (first, second, third) = <(ConnectionAccounts, _, _)>::default();
    for (user, connection) in [("ana", &first), ("ana", &first), ("ben", &second), ("cy", &first)] {
        connect(user, connection).unwrap();
    }
    assert_eq!(connect("ana", &third).unwrap_err().limit, Limit::Connections);
    drop(first);
    node.meter("ana", Limit::Connections).connect(&third).unwrap();
}

/// Without the limit, a user without roles could fill the audit log by creating tokens.
#[test]
fn a_principal_changes_30_tokens_in_a_burst_and_is_then_throttled() {
    let accounts = Accounts::default();
    let change = |name: &str, seconds: u32| {
        accounts.admit_token_change(&Principal::user(name).unwrap(), seconds * SECOND)
    };
    assert_eq!((0..50).filter(|_| change("ana", 0).is_ok()).count(), 30);
    let throttled = (ErrorCode::Throttled, Effect::None, Retry::After(SECOND));
    assert_eq!(change("ana", 0).unwrap_err().classify(), throttled);
    assert!(change("ben", 0).is_ok());
    assert_eq!((1..=60).filter(|second| change("ana", *second).is_ok()).count(), 30);
}

#[tokio::test(start_paused = true)]
async fn many_principals_leave_bounded_state_and_no_debt_is_forgotten() {
    let (node, proxy) = (Node::new("user:", 100), ConnectionAccounts::default());
    node.publish("debtor", 1 << 30).await.unwrap();
    for user in (0..1_000).map(|number| format!("u{number}")) {
        node.meter(&user, Limit::Connections).connect(&proxy).unwrap();
        node.publish(&user, 200).await.unwrap();
        node.publish(&user, 1).await.unwrap();
    }
    assert!(node.accounts.table.lock().accounts.len() <= 2 * EVICTION_THRESHOLD_MIN);
    assert_eq!(node.accounts.labelled.lock().len(), LABELS_MAX);
    assert!(node.publish("debtor", 1).await.is_err());
}
