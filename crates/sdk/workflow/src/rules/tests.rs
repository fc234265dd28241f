use std::time::Duration;

use futures::TryStreamExt;
use quipu_client::{End, NewRecord, NewTopic, Record, Start};
use quipu_events::{Bus, Expected};

use super::{Orchestrator, Rules};
use crate::{Filter, Flow};

/// Publishes the triggers, and runs the rules on the topic `in` until they are idle.
async fn run(bus: &Bus, rules: &str, triggers: impl IntoIterator<Item = NewRecord>) {
    let orchestrator = Orchestrator::new(bus, "rules", Rules::parse(rules).unwrap());
    let running = orchestrator.service().topics(["in"]).start_at(Start::Earliest).start();
    running.ready().await.unwrap();
    for trigger in triggers {
        bus.client().default_producer().unwrap().publish(trigger).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    running.stop().await.unwrap();
}

async fn records(bus: &Bus, topic: &str) -> Vec<Record> {
    let reader = bus.client().replay(topic).from(Start::Earliest).until(End::Latest);
    reader.open().await.unwrap().try_collect().await.unwrap()
}

fn typed(value: &'static str) -> NewRecord {
    NewRecord::new("in", value).key("k").header("ce_type", "A")
}

#[test]
fn an_invalid_file_is_reported_with_its_line() {
    for (rule, reason) in [
        ("{when: A, than: [B]}", "than"),
        ("{when: A, then: [{emit: B, topik: b}]}", "topik"),
        ("{when: A, then: [{flow: f, topic: b}]}", "{flow: NAME}"),
        ("{when: A, then: [a b]}", "cannot emit a b"),
        ("{when: A, then: [{flow: a/b}]}", "a/b"),
        ("{when: A, then: []}", "`then` is empty"),
        ("{when: A*, then: [B]}", "pattern"),
        ("{id: one, when: A, then: [B]}", "also has the id"),
        ("{when: A, then: [B], if: event.amount > 1}", "event.amount is unknown"),
        ("{when: A, then: [B], if: 1 +}", "invalid expression"),
        ("{when: A, then: [B], if: }", "`if` is empty"),
        ("{when: A, then: [B], if: ! has(event.data.a)}", "quotes"),
    ] {
        let text = format!("- {{id: one, when: A, then: [B]}}\n- {rule}");
        let error = Rules::parse(&text).expect_err(rule).to_string();
        assert!(error.starts_with("line 2") && error.contains(reason), "{rule}: {error}");
    }
    for empty in ["", "# nothing\n"] {
        assert!(Rules::parse(empty).unwrap_err().to_string().contains("is empty"));
    }
    Rules::parse("[]").unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_condition_sees_the_same_data_in_every_envelope_and_only_the_type_changes() {
    let bus = Bus::memory("rules");
    let bare = |value: &'static str| NewRecord::new("in", value).key("k");
    let triggers = [
        typed(r#"{"n":0}"#),
        typed(r#"{"type":"overtime","n":1}"#),
        typed(r#"{"type":"A","data":{"n":2}}"#),
        bare(r#"{"id":7, "type": "A","data":{"n":3.10}}"#),
        bare(r#"{"specversion":"1.0","id":"e","type":"A","data":{"n":4}}"#),
        bare(r#"{"type":"Other","n":5}"#),
    ];
    run(&bus, "[{when: A, if: event.data.n > 0, then: [Next]}]", triggers).await;
    let values = records(&bus, "Next").await.into_iter().filter_map(|it| it.value);
    let expected = [
        r#"{"type":"overtime","n":1}"#,
        r#"{"type":"Next","data":{"n":2}}"#,
        r#"{"id":7, "type": "Next","data":{"n":3.10}}"#,
        r#"{"n":4}"#,
    ];
    assert_eq!(Vec::from_iter(values), expected);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_trigger_has_no_effect_even_if_the_rules_were_reordered() {
    let bus = Bus::memory("rules");
    let flow = Flow::new(&bus, "review");
    flow.apply("{flow: review, steps: [{id: read, action: read}]}").await.unwrap();
    let trigger =
        typed(r#"{"type":"A","data":{"n":2}}"#).header("ce_id", "E-1").header("ce_tenant", "north");
    for then in ["B, {flow: review}", "{flow: review}, B"] {
        run(&bus, &format!("[{{when: A, then: [{then}]}}]"), [trigger.clone()]).await;
    }
    let [emitted] = records(&bus, "B").await.try_into().unwrap();
    let headers = ["ce_type", "ce_tenant", "ce_correlationid", "ce_causationid"];
    assert_eq!(headers.map(|it| emitted.header_text(it).unwrap()), ["B", "north", "E-1", "E-1"]);
    let [listed] = flow.list(Filter::default()).await.unwrap().instances.try_into().unwrap();
    let instance = flow.get(&listed.id).await.unwrap();
    assert_eq!(instance.input.to_string(), r#"{"n":2}"#);
    assert_eq!((instance.tenant.as_deref(), &*instance.correlation_id), (Some("north"), "E-1"));
}

#[tokio::test(start_paused = true)]
async fn the_same_id_in_two_streams_starts_two_flows() {
    let bus = Bus::memory("rules");
    bus.ensure_store(NewTopic::store("in")).await.unwrap();
    let flow = Flow::new(&bus, "review");
    flow.apply("{flow: review, steps: [{id: read, action: read}]}").await.unwrap();
    let triggers = ["a", "b"].map(|stream| typed("{}").key(stream).header("ce_id", "E-1"));
    run(&bus, "[{when: A, then: [{flow: review}]}]", triggers).await;
    assert_eq!(flow.list(Filter::default()).await.unwrap().instances.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_starts_a_flow_with_the_name_of_the_stream() {
    let bus = Bus::memory("rules");
    bus.ensure_store(NewTopic::store("in")).await.unwrap();
    let flow = Flow::new(&bus, "review");
    flow.apply("{flow: review, steps: [{id: read, action: read}]}").await.unwrap();
    bus.client().publish(typed("{}")).await.unwrap();
    bus.client().streams().delete("in", "k", Expected::Any).await.unwrap();
    run(&bus, "[{when: StreamDeleted, then: [{flow: review}, Gone]}]", []).await;
    let [emitted] = records(&bus, "Gone").await.try_into().unwrap();
    assert_eq!(emitted.value.unwrap(), r#"{"stream":"k"}"#);
    let [listed] = flow.list(Filter::default()).await.unwrap().instances.try_into().unwrap();
    assert_eq!(flow.get(&listed.id).await.unwrap().input.to_string(), r#"{"stream":"k"}"#);
}

#[tokio::test(start_paused = true)]
async fn failing_rules_give_one_dead_letter_and_the_others_emit_once() {
    let bus = Bus::memory("rules");
    bus.ensure_topic("Plain").await.unwrap();
    let rules = "[{id: large, when: A, if: event.data.n > 1, then: [B]}, \
                 {when: A, then: [{flow: missing}, Plain]}, {when: A, then: [Plain]}]";
    run(&bus, rules, [typed("{}")]).await;
    assert_eq!(records(&bus, "Plain").await.len(), 1);
    let [letter] = records(&bus, "in.dlq").await.try_into().unwrap();
    let error = letter.header_text("quipu-dlq-error").unwrap();
    assert!(error.contains("rule large") && error.contains("start flow missing"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_cycle_ends_in_a_dead_letter() {
    let bus = Bus::memory("rules");
    bus.ensure_store(NewTopic::store("in")).await.unwrap();
    run(&bus, "[{when: A, then: [{emit: A, topic: in}]}]", [typed("not JSON")]).await;
    assert_eq!((records(&bus, "in").await.len(), records(&bus, "in.dlq").await.len()), (33, 1));
}
