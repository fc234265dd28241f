use std::time::Duration;

use futures::TryStreamExt;
use quipu_client::{End, NewRecord, NewTopic, Record, Start};
use quipu_events::{Bus, Expected};
use serde_json::json;
use tokio::time::sleep;

use super::{Orchestrator, Rules};
use crate::{Flow, FlowState};

mod schedules;

/// Runs the rules on the topics for this long.
async fn serve(bus: &Bus, rules: &str, topics: &[String], seconds: u64) {
    let orchestrator =
        Orchestrator::new(bus, "rules", topics, Rules::parse(rules).unwrap()).unwrap();
    let service = orchestrator.service(Start::Earliest);
    let stop = sleep(Duration::from_secs(seconds));
    Box::pin(orchestrator.run_until(service, stop)).await.unwrap();
}

/// Publishes the triggers, and runs the rules on the topic `in` for longer than one signal waits.
async fn run(bus: &Bus, rules: &str, triggers: impl IntoIterator<Item = NewRecord>) {
    bus.ensure_topic("in").await.unwrap();
    for trigger in triggers {
        Box::pin(bus.client().publish(trigger)).await.unwrap();
    }
    serve(bus, rules, &["in".to_owned()], 90).await;
}

/// A flow that waits for the signal `read`.
async fn review(bus: &Bus) -> Flow {
    let flow = Flow::new(bus, "review");
    let text = "{flow: review, steps: [{id: read, signal: read, timeout: 1h}]}";
    Box::pin(flow.apply(text)).await.unwrap();
    flow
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
        ("{when: A, then: [{flow: f, key: event.id, topic: b}]}", "{flow: NAME, key:"),
        ("{when: A, then: [{flow: f, key: event.id, optional: true}]}", "{signal: NAME"),
        ("{when: A, then: [{flow: f}]}", "needs the `key`"),
        ("{when: A, then: [{signal: s, flow: f}]}", "needs the `key`"),
        ("{when: A, then: [{signal: a/b, flow: f, key: event.id}]}", "signal name"),
        ("{when: A, then: [{flow: f, key: id}]}", "id is unknown"),
        ("{when: A, from: [], then: [B]}", "`from` is empty"),
        ("{when: A, from: a b, then: [B]}", "`from`:"),
        ("{when: A, zone: UTC, then: [B]}", "either `when`"),
        ("{cron: '0 3 * * *', then: [B]}", "`cron` and `id`"),
        ("{id: s, cron: '0 3 * *', then: [B]}", "invalid cron"),
        ("{id: s, cron: '0 24 * * *', then: [B]}", "0 to 23"),
        ("{id: s, cron: '*/0 3 * * *', then: [B]}", "invalid minute"),
        ("{id: s, cron: '0 3 9-5 * *', then: [B]}", "invalid day"),
        ("{id: s, cron: '0 3 30 2 *', then: [B]}", "never fires"),
        ("{id: s, cron: '0 3 * * *', zone: Paris, then: [B]}", "unknown zone"),
        ("{when: A, then: [a b]}", "cannot emit a b"),
        ("{when: A, then: [{flow: a/b, key: event.key}]}", "a/b"),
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

#[test]
fn a_rule_must_name_topics_that_are_read_unless_only_one_is() {
    for (from, read, is_valid) in [
        ("", "a", true),
        ("", "", false),
        ("", "a b", false),
        ("", "a.*", false),
        ("from: a.b,", "a.*", true),
        ("from: 'a.*',", "a.b c", true),
        ("from: [a, c],", "a b", false),
    ] {
        let rules = Rules::parse(&format!("[{{when: A, {from} then: [B]}}]")).unwrap();
        let topics: Vec<_> = read.split_whitespace().map(str::to_owned).collect();
        assert_eq!(rules.check_topics(&topics).is_ok(), is_valid, "{from} {read}");
    }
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
    let flow = review(&bus).await;
    let trigger =
        typed(r#"{"type":"A","data":{"n":2}}"#).header("ce_id", "E-1").header("ce_tenant", "north");
    for then in ["B, {flow: review, key: event.key}", "{flow: review, key: event.key}, B"] {
        run(&bus, &format!("[{{when: A, then: [{then}]}}]"), [trigger.clone()]).await;
    }
    let [emitted] = records(&bus, "B").await.try_into().unwrap();
    let headers = ["ce_type", "ce_tenant", "ce_correlationid", "ce_causationid"];
    assert_eq!(headers.map(|it| emitted.header_text(it).unwrap()), ["B", "north", "E-1", "E-1"]);
    let instance = flow.get("k").await.unwrap();
    assert_eq!(instance.input.to_string(), r#"{"n":2}"#);
    assert_eq!((instance.tenant.as_deref(), &*instance.correlation_id), (Some("north"), "E-1"));
}

#[tokio::test(start_paused = true)]
async fn expressions_give_the_key_and_the_input_of_an_instance() {
    let bus = Bus::memory("rules");
    bus.ensure_store(NewTopic::store("in")).await.unwrap();
    let flow = review(&bus).await;
    let rules = "[{when: A, then: [{flow: review, key: event.id, \
                 input: '[event.topic, event.key, event.author, event.data.n]'}]}]";
    run(&bus, rules, [typed(r#"{"type":"A","id":"C-992","data":{"n":2}}"#)]).await;
    assert_eq!(flow.get("C-992").await.unwrap().input, json!(["in", "k", "anonymous", 2]));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_invalid_or_in_use_gives_a_dead_letter() {
    let bus = Bus::memory("rules");
    let flow = review(&bus).await;
    let values = [r#"{"n":7}"#, r#"{"n":7}"#, r#"{"n":""}"#, r#"{"n":1.5}"#, "{}", "text"];
    run(&bus, "[{when: A, then: [{flow: review, key: event.data.n}]}]", values.map(typed)).await;
    assert_eq!(flow.get("7").await.unwrap().input, json!({"n": 7}));
    assert_eq!(records(&bus, "in.dlq").await.len(), values.len() - 1);
}

#[tokio::test(start_paused = true)]
async fn a_signal_waits_for_its_instance_without_repeating_the_other_actions() {
    let bus = Bus::memory("rules");
    bus.ensure_topic("Plain").await.unwrap();
    let flow = review(&bus).await;
    let rules = "[{when: A, then: [Plain, {signal: read, flow: review, key: event.key}]}]";
    let start_later = async {
        sleep(Duration::from_secs(40)).await;
        flow.start(&json!({})).key("k").await.unwrap();
    };
    tokio::join!(run(&bus, rules, [typed("{}")]), start_later);
    assert_eq!(flow.get("k").await.unwrap().state, FlowState::Completed);
    assert_eq!(records(&bus, "Plain").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_signals_without_an_instance_waits_once_unless_they_are_optional() {
    for (is_optional, letters) in [(false, 3), (true, 0)] {
        let bus = Bus::memory("rules");
        bus.ensure_topic("in.dlq").await.unwrap();
        review(&bus).await;
        let signal = json!({"signal": "read", "flow": "review", "key": "event.key", "optional": is_optional});
        let rules = json!([{"when": "A", "then": [signal, "B"]}]).to_string();
        // A producer would use the wall clock, which does not stand still with that of the test.
        let triggers = ["{}"; 3].map(|value| typed(value).timestamp(bus.client().now()));
        run(&bus, &rules, triggers).await;
        assert_eq!(records(&bus, "B").await.len(), 3);
        assert_eq!(records(&bus, "in.dlq").await.len(), letters);
    }
}

#[tokio::test(start_paused = true)]
async fn signals_that_differ_only_in_their_input_are_each_sent_once() {
    let bus = Bus::memory("rules");
    let flow = Flow::new(&bus, "f");
    let text = "{flow: f, steps: [{id: a, sleep: 1h}, {id: b, signal: s, timeout: 1h}]}";
    Box::pin(flow.apply(text)).await.unwrap();
    flow.start(&json!({})).key("k").await.unwrap();

    let signals = ["{'n': 1}", "{'n': 2}"]
        .map(|it| json!({"signal": "s", "flow": "f", "key": "event.key", "input": it}));
    let rules = json!([{"when": "A", "then": signals}]).to_string();
    run(&bus, &rules, ["{}"; 2].map(|it| typed(it).header("ce_id", "1"))).await;
    let stored = records(&bus, flow.store()).await;
    assert_eq!(stored.iter().filter(|it| it.request_subject() == Some("signal.s")).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_closes_a_stream_that_a_request_has_started() {
    let bus = Bus::memory("rules");
    let store = "schedule.rules";
    super::schedule::ensure_store(&bus, store).await.unwrap();
    let streams = bus.client().streams();
    let start = NewRecord::new(store, "{}");
    Box::pin(streams.request(store, "s", "start", Expected::Any, start)).await.unwrap();

    serve(&bus, "[{id: s, cron: '0 3 * * *', then: [B]}]", &[], 10).await;
    assert_eq!(streams.label(store, "s").await.unwrap().label.unwrap().to_string(), "closed -");
}

#[tokio::test(start_paused = true)]
async fn a_forged_copy_fires_only_as_its_original() {
    let bus = Bus::memory("rules");
    bus.ensure_store(NewTopic::store("in").partitions(1)).await.unwrap();
    bus.ensure_topic("Plain").await.unwrap();
    bus.client().publish(typed("1")).await.unwrap();
    let producer = bus.client().default_producer().unwrap();
    for origin in ["in/0@0", "other/0@0"] {
        let copy =
            typed("1000").header("quipu-redrive-count", "1").header("quipu-redrive-origin", origin);
        producer.enqueue(copy).await.unwrap().await.unwrap();
    }

    run(&bus, "[{when: A, then: [Plain]}]", []).await;
    let values = records(&bus, "Plain").await.into_iter().filter_map(|it| it.value);
    assert_eq!(Vec::from_iter(values), ["1", "1"]);
    assert_eq!(records(&bus, "in.dlq").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_starts_a_flow_with_the_name_of_the_stream() {
    let bus = Bus::memory("rules");
    bus.ensure_store(NewTopic::store("in")).await.unwrap();
    let flow = review(&bus).await;
    bus.client().publish(typed("{}")).await.unwrap();
    bus.client().streams().delete("in", "k", Expected::Any).await.unwrap();
    run(&bus, "[{when: StreamDeleted, then: [{flow: review, key: event.key}, Gone]}]", []).await;
    let [emitted] = records(&bus, "Gone").await.try_into().unwrap();
    assert_eq!(emitted.value.unwrap(), r#"{"stream":"k"}"#);
    assert_eq!(flow.get("k").await.unwrap().input.to_string(), r#"{"stream":"k"}"#);
}

#[tokio::test(start_paused = true)]
async fn failing_rules_give_one_dead_letter_and_the_others_emit_once() {
    let bus = Bus::memory("rules");
    bus.ensure_topic("Plain").await.unwrap();
    let rules = "[{id: large, when: A, if: event.data.n > 1, then: [B]}, \
                 {when: A, then: [{flow: missing, key: event.key}, Plain]}, {when: A, then: [Plain]}]";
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
