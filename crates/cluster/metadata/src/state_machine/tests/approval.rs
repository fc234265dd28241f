//! Change tickets.

use quipu_access::Principal;

use super::*;
use crate::approval::{ApprovalRefusal, Ticket, TicketId};
use crate::policy::TopicPattern;

fn policy(pattern: &str, value: &str) -> Command {
    let pattern = TopicPattern::new(pattern).expect("valid");
    Command::SetPolicy(Policy { pattern, settings: settings(&[("require-ticket", value)]) })
}

fn governed() -> State {
    let mut state = formed(1);
    run(&mut state, policy("*", "true")).expect("set");
    state
}

fn user(name: &str) -> Principal {
    Principal::user(name).expect("valid")
}

fn requested(text: &str, id: u8) -> Command {
    let Command::CreateTopic { topic, rule, .. } = topic(text, id, 1, None) else { unreachable!() };
    Command::CreateTopic {
        topic: NewTopic { requested_by: Some(user("dev")), ..topic },
        rule,
        name_rule: None,
        down: BTreeSet::new(),
    }
}

fn approve(id: u8, by: &str, ticket: &str) -> Command {
    let id_of_ticket = TicketId::try_from(ticket.to_owned()).expect("valid");
    let ticket = Ticket { id: id_of_ticket, approved_by: user(by), approved_ms: 7 };
    Command::ApproveTopic { topic: TopicId::from_bytes([id; 16]), ticket }
}

fn waiting(state: &State) -> Vec<&str> {
    let topics = state.image.topics.values().filter(|topic| topic.awaits_approval());
    topics.map(|topic| topic.name.as_str()).collect()
}

#[test]
fn a_topic_waits_until_another_principal_approves_it_whatever_happens_to_the_policy() {
    let mut state = governed();
    run(&mut state, policy("dev.*", "false")).expect("set");
    run(&mut state, requested("fees", 1)).expect("create");
    run(&mut state, requested("dev.fees", 2)).expect("create");
    run(&mut state, topic("by-an-approver", 3, 1, None)).expect("create");
    let pattern = TopicPattern::new("*").expect("valid");
    run(&mut state, Command::DeletePolicy { pattern }).expect("delete");
    run(&mut state, alter("fees", &[("retention-time", "9d")], &[])).expect("alter");
    let refusal = |state: &mut State, command| match run(state, command) {
        Err(Refusal::Approval(refusal)) => refusal,
        other => panic!("{other:?}"),
    };
    let own = refusal(&mut state, approve(1, "dev", "CHG-1"));
    assert!(matches!(own, ApprovalRefusal::SamePrincipal(..)), "{own}");
    let needless = refusal(&mut state, approve(2, "ana", "CHG-1"));
    assert!(matches!(needless, ApprovalRefusal::NotRequired(_)), "{needless}");
    assert_eq!(waiting(&state), ["fees"]);
    for _retry in 0..2 {
        run(&mut state, approve(1, "ana", "CHG-1")).expect("approve");
    }
    assert!(waiting(&state).is_empty());
    let second = refusal(&mut state, approve(1, "ana", "CHG-2"));
    assert_eq!(second.to_string(), "topic fees was already approved by ana with ticket CHG-1");
}

#[test]
fn the_approval_of_a_topic_covers_its_dead_letter_topic_and_no_other() {
    let mut state = governed();
    for (id, text) in (1..).zip(["fees", "fees.dlq", "fines", "orphan.dlq"]) {
        run(&mut state, requested(text, id)).expect("create");
    }
    assert_eq!(waiting(&state).len(), 4);
    run(&mut state, approve(1, "ana", "CHG-1")).expect("approve");
    run(&mut state, approve(3, "ana", "CHG-1")).expect("approve");
    run(&mut state, requested("fines.dlq", 5)).expect("create");
    run(&mut state, requested("fines.dlq.dlq", 6)).expect("create");
    assert_eq!(waiting(&state), ["fines.dlq.dlq", "orphan.dlq"]);
}

#[test]
fn a_topic_cannot_exempt_itself() {
    let (mut state, exempt) = (governed(), [("require-ticket", "false")]);
    run(&mut state, requested("fees", 1)).expect("create");
    for command in [topic_with("fines", 2, 1, None, &exempt), alter("fees", &exempt, &[])] {
        let refused = run(&mut state, command).expect_err("only policies have the key");
        assert!(refused.to_string().contains("quipu policy set"), "{refused}");
    }
}

#[test]
fn a_command_with_a_malformed_ticket_cannot_be_decoded() {
    let command = approve(1, "ana", "CHG-1");
    let text = String::from_utf8(command.encode().to_vec()).expect("JSON");
    assert_eq!(Command::decode(text.as_bytes()).expect("valid"), command);
    for ticket in ["", "CHG 1", r"CHG\n1", "\u{e4}", &"x".repeat(201)] {
        assert!(Command::decode(text.replace("CHG-1", ticket).as_bytes()).is_err(), "{ticket}");
    }
}
