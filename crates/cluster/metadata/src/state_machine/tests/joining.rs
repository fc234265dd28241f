use super::*;

/// The request of directory `of`, at the address of node `at`.
fn joining(of: u64, at: u64, replaces: &[u64]) -> Command {
    let registration = NodeRegistration { directory: directory(of), ..registration(at) };
    let replaces = replaces.iter().copied().map(NodeId::new).collect();
    Command::JoinNode { registration, replaces, confirmed: (1..100).map(ShardId::new).collect() }
}

#[test]
fn a_directory_gets_one_unused_id_and_replaces_only_a_confirmed_predecessor() {
    let (mut state, node) = (formed(3), NodeId::new);
    state.image.removed.insert(node(4), directory(4));
    assert_eq!(run(&mut state, joining(4, 4, &[])), Err(Refusal::NodeRemoved { node: node(4) }));
    assert_eq!(run(&mut state, joining(20, 2, &[])), Err(Refusal::ShardsChanged { node: node(2) }));
    run(&mut state, topic("fees", 1, 1, None)).expect("create");
    let mut lagging = joining(20, 2, &[2]);
    if let Command::JoinNode { confirmed, .. } = &mut lagging {
        confirmed.remove(&state.image.used_shards_on(node(2)).last().expect("a shard"));
    }
    assert_eq!(run(&mut state, lagging), Err(Refusal::ShardsChanged { node: node(2) }));
    for _ in 0..2 {
        assert_eq!(run(&mut state, joining(20, 2, &[2])), Ok(Outcome::Joined(node(5))));
        assert_eq!(state.image.successor(node(2)), Some(node(5)));
    }
    let mut copy = joining(20, 9, &[]);
    if let Command::JoinNode { registration, .. } = &mut copy {
        registration.starts = starts(&[7]);
    }
    assert!(matches!(run(&mut state, copy), Err(Refusal::OldDirectory { .. })));
}
