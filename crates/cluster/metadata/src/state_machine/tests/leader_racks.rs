use super::*;
use crate::image::tests::set_racks;

fn prefer(rack: &str) -> Command {
    Command::SetLeaderRacks(BTreeSet::from([rack.to_owned()]))
}

#[test]
fn a_leader_rack_must_have_a_name_and_a_node() {
    let mut state = formed(3);
    set_racks(&mut state.image, &["a", "b", ""]);
    for rack in ["c", "A", ""] {
        let refusal = Refusal::UnknownRack { rack: rack.to_owned() };
        assert_eq!(run(&mut state, prefer(rack)), Err(refusal));
    }
    assert!(state.image.leader_racks.is_empty());
}

#[test]
fn a_new_node_adds_only_its_share_of_shards_and_the_leader_racks_lead_them() {
    let mut state = formed(3);
    set_racks(&mut state.image, &["a", "b", "c"]);
    run(&mut state, prefer("b")).unwrap();
    for planned in crate::balance::plan(&state.image, |_| true) {
        run(&mut state, Command::MoveReplicas(planned)).unwrap();
    }

    let fourth = NodeRegistration { rack: "a".to_owned(), ..registration(4) };
    run(&mut state, Command::RegisterNode(fourth)).unwrap();
    run(&mut state, Command::CreateShards { replication_factor: 3, rule: RULE }).unwrap();

    let leaders: Vec<u64> = state.image.shards.values().map(|it| it.nodes()[0].get()).collect();
    assert_eq!(leaders, [2; 16]);
}
