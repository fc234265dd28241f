use bytes::Bytes;
use futures::FutureExt;
use quipu_coordinator::MemberId;
use quipu_coordinator::classic::{Identity, Protocol};

use super::*;

const NOW: Duration = Duration::ZERO;
const SESSION: Duration = Duration::from_secs(10);

fn led(shard: u32, term: u64) -> Leadership {
    Leadership { shard: ShardId::new(shard), term: Term::new(term) }
}

fn name() -> GroupName {
    GroupName::new("sms").unwrap()
}

fn table(bytes_max: usize) -> Table {
    let table = Table { bytes_max, ..Table::default() };
    table.open(ShardId::new(1));
    table.open(ShardId::new(2));
    table
}

fn request(member: &str, metadata_bytes: usize) -> Join {
    let metadata = Bytes::from(vec![0; metadata_bytes]);
    Join {
        identity: Identity::New(MemberId::new(member).unwrap()),
        instance: None,
        can_skip_assignment: true,
        client: String::new(),
        host: String::new(),
        session_timeout: SESSION,
        rebalance_timeout: SESSION,
        initial_delay: Duration::ZERO,
        protocol_type: "consumer".to_owned(),
        protocols: vec![Protocol { name: "range".to_owned(), metadata }],
    }
}

/// The immediate result of a join, or `None` if it waits.
fn join(table: &Table, leadership: Leadership, join: Join) -> Option<Result<(), GroupError>> {
    match table.join((leadership, &name()), NOW, join, || false) {
        Ok(joined) => joined.now_or_never().map(|joined| joined.map(drop)),
        Err(error) => Some(Err(error)),
    }
}

#[test]
fn a_waiting_join_ends_when_this_node_stops_coordinating() {
    let ends: [fn(&Table); 3] = [
        |table| table.clear(ShardId::new(1)),
        |table| table.close(ShardId::new(1)),
        |table| table.expire(led(1, 6), NOW, false, |_| false),
    ];
    for end in ends {
        let table = table(usize::MAX / 2);
        assert_eq!(join(&table, led(1, 5), request("a", 0)), Some(Ok(())));
        let waiting = table.join((led(1, 5), &name()), NOW, request("b", 0), || false);
        let mut waiting = Box::pin(waiting.unwrap());
        assert_eq!((&mut waiting).now_or_never(), None);
        end(&table);
        assert_eq!(waiting.now_or_never(), Some(Err(NOT_COORDINATOR)));
        assert_eq!(table.lock().bytes(), 0);
    }
}

#[test]
fn without_a_quorum_a_waiting_join_ends_and_no_session_expires() {
    let table = table(usize::MAX / 2);
    assert_eq!(join(&table, led(1, 5), request("a", 0)), Some(Ok(())));
    let waiting = table.join((led(1, 5), &name()), NOW, request("b", 0), || false).unwrap();
    table.suspend(led(1, 5), SESSION);
    assert_eq!(waiting.now_or_never(), Some(Err(NOT_COORDINATOR)));
    table.expire(led(1, 5), SESSION, false, |_| false);
    assert_eq!(table.read((led(1, 5), &name()), Group::member_count), Some(2));
    assert_eq!(table.read((led(1, 7), &name()), Group::member_count), None, "a later term");
}

#[test]
fn a_request_for_an_earlier_term_or_a_closed_shard_is_rejected() {
    let table = table(usize::MAX / 2);
    assert_eq!(join(&table, led(1, 6), request("a", 0)), Some(Ok(())));
    assert_eq!(join(&table, led(1, 5), request("b", 0)), Some(Err(NOT_COORDINATOR)));
    assert_eq!(join(&table, led(3, 6), request("b", 0)), Some(Err(NOT_COORDINATOR)));
    assert_eq!(table.read((led(1, 6), &name()), Group::member_count), Some(1));
}

#[test]
fn memory_is_limited_per_host_and_per_node_and_expiry_frees_it() {
    let table = table(1 << 20);
    (3..=6).for_each(|shard| table.open(ShardId::new(shard)));
    let from = |host: &str, shard| {
        join(&table, led(shard, 1), Join { host: host.to_owned(), ..request("a", 220 << 10) })
    };
    assert_eq!(from("one", 1), Some(Ok(())));
    assert_eq!(from("one", 2), Some(Err(GroupError::MemoryFull)));
    for (host, shard) in [("two", 2), ("three", 3), ("four", 4)] {
        assert_eq!(from(host, shard), Some(Ok(())));
    }
    assert_eq!(from("five", 5), Some(Err(GroupError::MemoryFull)));

    table.expire(led(1, 1), SESSION, true, |_| false);
    assert_eq!(table.names(led(1, 1)), [name()], "the session was restarted");
    table.expire(led(1, 1), 2 * SESSION, false, |_| false);
    let is_empty = |shard: &ShardGroups| shard.groups.is_empty() && shard.host_bytes.is_empty();
    assert!(is_empty(&table.lock().shards[&ShardId::new(1)]));
    assert_eq!(from("one", 6), Some(Ok(())));
}

#[test]
fn a_group_above_its_own_limit_gets_a_permanent_error() {
    let limit = limits::CLASSIC_GROUP_BYTES_MAX;
    let joined = join(&table(usize::MAX / 2), led(1, 1), request("a", limit));
    assert_eq!(joined, Some(Err(Rejection::TooLarge { limit }.into())));
}

#[test]
fn joins_are_blocked_until_the_last_block_is_dropped() {
    let table = table(usize::MAX / 2);
    let block = |result| table.block_joins((led(1, 1), &name()), |_| result);
    let (first, second) = (block(Ok(())).unwrap(), block(Ok(())).unwrap());
    block(Err(GroupError::NotFormed)).unwrap_err();
    drop(first);
    assert_eq!(join(&table, led(1, 1), request("a", 0)), Some(Err(RouteError::NotReady.into())));
    drop(second);
    assert_eq!(join(&table, led(1, 1), request("a", 0)), Some(Ok(())));
}

#[test]
fn a_native_member_that_was_admitted_late_fences_the_classic_members() {
    let table = table(usize::MAX / 2);
    assert_eq!(join(&table, led(1, 1), request("a", 0)), Some(Ok(())));
    table.expire(led(1, 1), NOW, false, |_| true);
    assert_eq!(table.names(led(1, 1)), []);
}
