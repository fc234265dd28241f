//! Invalid joins, and the limits on members and memory.

use quipu_types::limits;

use super::*;

#[test]
fn an_invalid_join_is_rejected_and_stores_nothing() {
    let mut it = Driver::empty();
    for ms in [0, 5_999, 1_800_001] {
        let rejected = it.join(Join { session_timeout: Duration::from_millis(ms), ..new("a") });
        assert!(matches!(rejected, Err(Rejection::InvalidSessionTimeout { .. })), "{ms} ms");
    }
    let long = "x".repeat(limits::CLASSIC_PROTOCOL_NAME_BYTES_MAX + 1);
    for join in [
        Join { protocol_type: String::new(), ..new("a") },
        Join { protocol_type: long.clone(), ..new("a") },
        Join { protocols: Vec::new(), ..new("a") },
        Join { protocols: protocols(&[&long], ""), ..new("a") },
        Join { protocols: protocols(&["x"; limits::CLASSIC_PROTOCOLS_MAX + 1], ""), ..new("a") },
    ] {
        assert!(matches!(it.join(join), Err(Rejection::InconsistentProtocol { .. })));
    }
    assert_eq!(it.group.bytes(), 0);
}

#[test]
fn reserved_ids_count_toward_the_limit_of_members() {
    let (mut it, limit) = (Driver::stable(), limits::GROUP_MEMBERS_MAX);
    for at in 2..limit {
        let reserved = it.join(request(Identity::Reserve(id(&format!("m{at}")))));
        assert!(matches!(reserved, Err(Rejection::MemberIdRequired { .. })));
    }
    let full = Err(Rejection::Full { limit });
    assert_eq!(it.join(new("c")), full);
    assert_eq!(it.join(request(Identity::Reserve(id("c")))), full);
    assert_eq!(it.join(known("m2")).unwrap(), "");
}

#[test]
fn a_group_without_free_memory_cannot_grow_but_still_rebalances() {
    let is_full = |result| matches!(result, Err(Rejection::TooLarge { .. }));
    let mut it = Driver::stable();
    let bytes = it.group.bytes();
    it.bytes_max = bytes;
    for join in [new("c"), request(Identity::Reserve(id("c"))), changed("b")] {
        assert!(is_full(it.join(join)));
    }
    assert_eq!(it.state(), (Phase::Stable, 2));

    it.bytes_max = 0;
    it.join(known("a")).unwrap();
    it.join(known("b")).unwrap();
    assert!(is_full(it.sync("a", 3, &[("a", "1"), ("b", "0 2")])));
    assert_eq!(it.sync("a", 3, &[("a", "1"), ("b", "0"), ("x", "2")]).unwrap(), "a synced [1]");
    assert_eq!(it.group.bytes(), bytes);
}

#[test]
fn a_group_keeps_no_reference_to_a_request() {
    let frame = Bytes::from(vec![7; 1_000]);
    let mut it = Driver::empty();
    let protocols = vec![Protocol { name: "range".to_owned(), metadata: frame.slice(..1) }];
    it.join(Join { protocols, ..new("a") }).unwrap();
    let assignments = vec![(id("a"), frame.slice(1..2))];
    it.send_sync(SyncRequest { assignments, ..sync_request("a", 1, &[]) }).unwrap();
    assert!(frame.is_unique());
}
