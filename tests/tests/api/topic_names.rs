//! The rule for the names of new topics, and topic aliases.

mod aliases;

use anyhow::{Context, Result, ensure};
use quipu_client::{ErrorCode, NewTopic};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::CreateTopicsRequest;
use quipu_testkit::{Cluster, DevNode, KafkaConnection};
use serde_json::json;

use crate::cli::operator::Operator;
use crate::kafka::requests::{metadata_request, new_topic};

const RULE: &str = r"[a-z]+\.[a-z]+\.[a-z0-9]+";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_refuses_a_name_as_soon_as_the_rule_is_set() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (admin, operator) = (cluster.client().await?.admin(), Operator::of(&cluster)?);
    admin.create_topic(NewTopic::new("Old")).await?;
    for rule in ["(", "", "a b"] {
        let refused = admin.set_topic_name_rule(Some(rule)).await.err().context(rule)?;
        ensure!(refused.code() == Some(ErrorCode::InvalidConfig), "{refused}");
    }
    operator.run(&["cluster", "topic-name-rule", "set", RULE]).await?.good()?;
    // The client sends its requests to the nodes in turn.
    for name in ["fees", "court.case", "Court.case.filed", "court.case.filed.late"] {
        let refused = admin.create_topic(NewTopic::new(name)).await.err().context(name)?;
        ensure!(refused.code() == Some(ErrorCode::TopicNameNotAllowed), "{refused}");
        ensure!(refused.to_string().contains(RULE), "{refused}");
    }
    for name in ["court.case.filed", "Old.dlq", "quipu.Own"] {
        admin.create_topic(NewTopic::new(name)).await?;
    }
    let again = admin.create_topic(NewTopic::new("Old")).await.err().context("Old exists")?;
    ensure!(again.code() == Some(ErrorCode::TopicExists), "{again}");
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_and_kafka_clients_obey_the_rule_and_report_aliases() -> Result<()> {
    let node = DevNode::start(&["kafka.create-topics=true"]).await?;
    let (operator, servers) = (Operator::new()?, node.client_address().to_string());
    let run = async |line: &str| {
        let args: Vec<&str> = line.split(',').collect();
        operator.run_with(&args, &[("QUIPU_SERVERS", &servers)]).await
    };
    let apply = async |text: &str| {
        std::fs::write(operator.home().join("file"), format!("apiVersion: quipu/v1\n{text}"))?;
        run("cluster,apply,-f,file,--yes").await
    };
    run("topic,create,Old").await?.good()?;
    let set = run("cluster,topic-name-rule,set,x.*,-o,json").await?.good()?;
    ensure!(set.json()?["mismatched_topics"] == json!(["Old"]), "{set:?}");

    // The topics of a file are checked against the file's rule.
    let file = |topic| format!("topicNameRule: '{RULE}'\ntopics: [{{name: {topic}}}]\n");
    let refused = apply(&file("xy")).await?;
    ensure!(refused.code == Some(1) && refused.stdout.contains("! topic xy: "), "{refused:?}");
    apply(&(file("a.b.v1") + "aliases: [{name: all, topics: [Old, a.b.v1]}]")).await?.good()?;
    ensure!(run("cluster,topic-name-rule,show").await?.good()?.stdout.trim() == RULE);
    let exported = run("cluster,export,-o,json").await?.good()?.json()?;
    let aliases = json!([{ "name": "all", "topics": ["Old", "a.b.v1"] }]);
    ensure!(exported["topicNameRule"] == RULE && exported["aliases"] == aliases, "{exported}");
    ensure!(run("topic,aliases,-o,json").await?.good()?.json()? == aliases);
    let refused = run("topic,create,Bad Name").await?;
    ensure!(refused.code == Some(2) && refused.stderr.contains(RULE), "{refused:?}");

    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    let topics = vec![new_topic("fees", &[])];
    let request = CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    let refused = kafka.call(7, request).await?.topics.remove(0);
    ensure!(refused.error_code == KafkaError::PolicyViolation, "{refused:?}");
    ensure!(refused.error_message.is_some_and(|message| message.contains(RULE)));
    let topics = kafka.call(12, metadata_request(["fees", "all"])).await?.topics;
    let codes: Vec<_> = topics.iter().map(|topic| topic.error_code).collect();
    ensure!(codes == [KafkaError::InvalidTopicException; 2], "{topics:?}");

    run("pub,Old,first").await?.good()?;
    run("pub,all,second").await?.good()?;
    ensure!(run("replay,all,-o,raw").await?.good()?.stdout == "first\nsecond\n");
    for (line, code, message) in [
        ("topic,alias,all,a.b.v1", 2, "removes Old from the alias"),
        ("topic,delete,Old,--yes", 1, "belongs to alias all"),
        ("topic,describe,all", 1, "all is an alias, and a topic is required"),
        ("topic,unalias,none,--yes", 3, "there is no alias none"),
    ] {
        let refused = run(line).await?;
        ensure!(refused.code == Some(code) && refused.stderr.contains(message), "{refused:?}");
    }
    run("topic,unalias,all,--yes").await?.good()?;

    let bench = "bench,--end-to-end,--rate,100,--warmup,0s,--duration,500ms,-p,2,-o,json";
    let figures = run(bench).await?.good()?.json()?;
    ensure!(figures["due"].as_u64() == Some(50), "{figures}");
    let read = figures["end_to_end_ms"]["read"].as_u64();
    ensure!(read.is_some() && read >= figures["acked"].as_u64(), "{figures}");
    ensure!(figures["end_to_end_ms"]["p99"].as_f64().is_some_and(|ms| ms > 0.0), "{figures}");
    run("cluster,topic-name-rule,remove").await?.good()?;
    run("topic,create,all").await?.good()?;
    Ok(())
}
