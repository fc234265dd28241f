//! Aggregates, their snapshots and replays, and publishing to a store.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use futures::TryStreamExt;
use futures::future::try_join_all;
use quipu_client::NewRecord;
use quipu_events::Expected::{Any, NoStream, Revision};
use quipu_events::{
    Aggregate, Bus, BusError, ChangeError, End, ErrorCode, Event, Fold, Loaded, Replay, Service,
    Start,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

const SNAPSHOTS: &str = "accounts.snapshots";
const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "accounts", store, version = 2, from = PaidV1)]
struct Paid(i64);

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "accounts", name = "Paid")]
struct PaidV1(i64);

impl From<PaidV1> for Paid {
    fn from(PaidV1(dollars): PaidV1) -> Self {
        Self(100 * dollars)
    }
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "accounts")]
struct Rated(f64);

/// The fold does not know it.
#[derive(Event, Serialize, Deserialize)]
#[event(topic = "accounts", store, key = account)]
struct Frozen {
    account: String,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees", name = "Paid")]
struct FeePaid(i64);

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Account(i64);

thread_local!(static FOLDED: Cell<u32> = const { Cell::new(0) });

impl Aggregate for Account {
    const STORE: &str = "accounts";
    const SNAPSHOT: &str = "Account.1";

    fn fold(on: Fold<Self>) -> Fold<Self> {
        on.event(|_, _: Rated| {}).event(|it, Paid(cents)| {
            FOLDED.set(FOLDED.get() + 1);
            it.0 += cents;
        })
    }
}

impl Account {
    fn withdraw(&self, cents: i64) -> Result<Paid, &'static str> {
        if self.0 < cents { Err("no funds") } else { Ok(Paid(-cents)) }
    }
}

/// The balance and the revision of account `a`, and the number of events that the load has folded.
async fn load(bus: &Bus) -> Result<(i64, u64, u32), BusError> {
    FOLDED.set(0);
    let Loaded { state, revision } = bus.aggregates::<Account>().load("a").await?;
    sleep(SECOND).await;
    Ok((state.0, revision, FOLDED.get()))
}

async fn snapshots(bus: &Bus) -> Result<Vec<Value>> {
    let events = bus.client().streams().read_all(SNAPSHOTS, "a", 1).await?.events;
    let values = events.into_iter().filter_map(|it| it.value);
    values.map(|it| Ok(serde_json::from_slice(&it)?)).collect()
}

#[tokio::test(start_paused = true)]
async fn concurrent_changes_each_decide_on_the_latest_state() -> Result<()> {
    let bus = Bus::memory("bank");
    let (accounts, calls) = (bus.aggregates::<Account>(), Cell::new(0));
    assert_eq!(load(&bus).await?, (0, 0, 0));
    accounts.append("a", NoStream, (PaidV1(1), Paid(20))).await?;
    let decide = |it: &Account| {
        calls.set(calls.get() + 1);
        Ok::<_, String>(it.withdraw(50).ok())
    };
    try_join_all([(); 4].map(|()| accounts.change("a", decide))).await?;
    assert!(calls.get() > 4, "there was no conflict");
    let rejected = accounts.change("a", |it| it.withdraw(21)).await;
    assert!(matches!(rejected, Err(ChangeError::Rejected("no funds"))), "{rejected:?}");
    let stale = accounts.append("a", Revision(2), Paid(1)).await.unwrap_err();
    assert_eq!(stale.actual_revision(), Some(4));
    let changed = accounts.change("a", |it| it.withdraw(5)).await?;
    assert_eq!(changed, Loaded { state: Account(15), revision: 5 });
    assert_eq!(load(&bus.topic_prefix("north")).await?, (0, 0, 0));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_saved_every_hundred_events_and_a_load_folds_the_rest() -> Result<()> {
    let bus = Bus::memory("bank");
    let accounts = bus.aggregates::<Account>();
    for _ in 0..250 {
        accounts.change("a", |it| it.withdraw(-2)).await?;
    }
    assert_eq!(load(&bus).await?, (500, 250, 50));
    accounts.append("a", Any, vec![Paid(1); 1_000]).await?;
    assert_eq!(load(&bus).await?, (1_500, 1_250, 1_050));
    accounts.save_snapshot("a").await?;
    assert_eq!(load(&bus).await?, (1_500, 1_250, 0));
    let saved = Vec::from_iter(snapshots(&bus).await?.iter().map(|it| it["revision"].clone()));
    assert_eq!(saved, [100, 200, 1_200, 1_250]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_state_that_json_would_change_gets_no_snapshot() -> Result<()> {
    #[derive(Default, Serialize, Deserialize)]
    struct Inverse(Option<f64>);
    impl Aggregate for Inverse {
        const STORE: &str = "accounts";
        const SNAPSHOT: &str = "Inverse.1";

        fn fold(on: Fold<Self>) -> Fold<Self> {
            on.event(|it, Rated(rate)| it.0 = Some(rate.recip()))
        }
    }
    let inverses = Bus::memory("bank").aggregates::<Inverse>();
    for (rate, is_saved) in [(2.0, true), (0.0, false)] {
        inverses.append("a", Any, Rated(rate)).await?;
        assert_eq!(inverses.save_snapshot("a").await.is_ok(), is_saved);
        assert_eq!(inverses.load("a").await?.state.0, Some(rate.recip()));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_foreign_snapshot_gives_the_same_state_and_is_replaced() -> Result<()> {
    let bus = Bus::memory("bank");
    bus.aggregates::<Account>().append("a", Any, vec![Paid(1); 150]).await?;
    let forbidden = bus.clone().create_topics(false);
    for bus in [&forbidden, &forbidden, &bus] {
        assert_eq!(load(bus).await?, (150, 150, 150));
    }
    let id = snapshots(&bus).await?[0]["event_id"].clone();
    let forged = |field: &str, value: Value| {
        let mut snapshot = json!({"tag": "Account.1", "revision": 100, "event_id": id, "state": 7});
        snapshot[field] = value;
        NewRecord::new(SNAPSHOTS, snapshot.to_string()).key("a")
    };
    bus.client().publish(forged("state", json!(7))).await?;
    assert_eq!(load(&bus).await?, (57, 150, 50));
    for snapshot in [
        forged("tag", json!("Account.2")),
        forged("event_id", json!("of an earlier stream")),
        forged("revision", json!(0)),
        forged("revision", json!(u64::MAX)),
        forged("state", json!("text")),
        NewRecord::new(SNAPSHOTS, "{\"tag").key("a"),
        NewRecord::tombstone(SNAPSHOTS, "a"),
    ] {
        bus.client().publish(snapshot).await?;
        assert_eq!([load(&bus).await?, load(&bus).await?], [(150, 150, 150), (150, 150, 50)]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_load_fails_instead_of_returning_half_a_state() -> Result<()> {
    let bus = Bus::memory("bank");
    let (accounts, frozen) = (bus.aggregates::<Account>(), || Frozen { account: "a".into() });
    for rejected in [
        accounts.append("a", Any, (Paid(1), frozen())).await,
        accounts.append("a", Any, Rated(f64::NAN)).await,
        accounts.append("a", Any, FeePaid(1)).await,
    ] {
        assert!(matches!(rejected, Err(BusError::NotAccepted { .. })), "{rejected:?}");
    }
    assert!(accounts.change("a", |_| Ok::<_, String>(frozen())).await.is_err());
    let partition = accounts.append("a", NoStream, Paid(1)).await?.receipt.partition;
    bus.publish(frozen()).await?;
    let error = load(&bus).await.unwrap_err().to_string();
    assert!(error.contains("at revision 2") && error.contains("\"Frozen\""), "{error}");
    bus.client().admin().delete_records("accounts", partition, Some(1)).await?;
    assert_eq!(load(&bus).await.unwrap_err().code(), Some(ErrorCode::HistoryTruncated));
    accounts.delete("a", Any).await?;
    assert_eq!(load(&bus).await.unwrap_err().code(), Some(ErrorCode::StreamDeleted));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_replay_returns_exactly_the_selected_events() -> Result<()> {
    let bus = Bus::memory("bank");
    let accounts = bus.aggregates::<Account>();
    let revisions = async |mut replay: Replay| {
        let mut found = Vec::new();
        while let Some(event) = replay.next().await {
            found.extend(event.unwrap().meta().revision());
        }
        found
    };
    assert!(revisions(accounts.events()).await.is_empty());
    let first = accounts.tenant("north").append("a", Any, Paid(1)).await?.receipt;
    sleep(SECOND).await;
    let noon = bus.client().now();
    accounts.tenant("north").append("a", Any, (Rated(0.5), Paid(3))).await?;
    accounts.tenant("south").append("a", Any, Paid(4)).await?;
    let copy = NewRecord::new("accounts", "1").header("quipu-redrive-count", "1");
    bus.client().enqueue(copy).await?.await?;
    accounts.delete("a", Any).await?;
    let all = || accounts.events();
    assert_eq!(revisions(all()).await, [1, 2, 3, 4, 5]);
    assert_eq!(revisions(accounts.tenant("south").events()).await, [4]);
    assert_eq!(revisions(all().until(End::Timestamp(noon))).await, [1]);
    let selected = all().from(Start::Timestamp(noon)).tenant("north").types([Paid::NAME]);
    assert_eq!(revisions(selected).await, [3]);
    assert_eq!(revisions(all().types([quipu_events::STREAM_DELETED])).await, [5]);
    assert_eq!(revisions(all().start_offsets([(first.partition, 3)])).await, [4, 5]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_store_drops_repeated_ids_and_repeated_replies() -> Result<()> {
    let bus = Bus::memory("bank");
    let _running = Service::new(&bus).on(async |FeePaid(cents)| Ok(Paid(cents))).start();
    for (id, cents) in [("x", 1), ("x", 1), ("y", 2)] {
        bus.publish(FeePaid(cents)).id(id).await?;
    }
    sleep(30 * SECOND).await;
    for is_duplicate in [false, true] {
        assert_eq!(bus.publish(Paid(4)).id("z").await?.receipt.is_duplicate, is_duplicate);
    }
    let buffered = bus.publish(Paid(8)).enqueue().await.unwrap_err();
    assert_eq!(buffered.code(), Some(ErrorCode::StreamsOnly));
    assert!(matches!(bus.publish(Paid(8)).id("").await, Err(BusError::Envelope(_))));
    bus.aggregates::<Account>().delete("z", Any).await?;
    let stored: Vec<Paid> = bus.stream(Start::Earliest).until(End::Latest).try_collect().await?;
    assert_eq!(stored.iter().map(|it| it.0).sum::<i64>(), 7, "{stored:?}");
    Ok(())
}
