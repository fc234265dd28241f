use super::*;

mod late_response;

const LEADER: u64 = 1;
const FOLLOWER: u64 = 2;

#[test]
fn only_a_request_of_the_same_term_that_follows_a_read_confirms_it() {
    let voter_sets = [BTreeSet::from([LEADER, FOLLOWER, 3])];
    let needed = Round { term: 5, reads_begun: 7 };
    let cases = [(5, 6, false), (5, 7, true), (5, 8, true), (4, 7, false), (6, 7, false)];
    for (term, reads_begun, expected) in cases {
        let round = Round { term, reads_begun };
        let reads = ReadIndex::default();
        reads.record_accepted(FOLLOWER, round);
        assert_eq!(reads.has_quorum(LEADER, &voter_sets, needed), expected, "{round:?}");
    }
}

#[test]
fn a_read_during_a_change_of_voters_needs_both_majorities() {
    let voter_sets = [BTreeSet::from([LEADER, FOLLOWER, 3]), BTreeSet::from([FOLLOWER, 3, 4])];
    let learner = 5;
    let round = Round { term: 1, reads_begun: 1 };
    let reads = ReadIndex::default();
    for (replica, expected) in [(FOLLOWER, false), (learner, false), (4, true)] {
        reads.record_accepted(replica, round);
        assert_eq!(reads.has_quorum(LEADER, &voter_sets, round), expected, "after {replica}");
    }
}
