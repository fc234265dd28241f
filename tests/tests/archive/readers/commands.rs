//! The commands of `quipu` that read a topic.

use std::process::Stdio;

use anyhow::{Context, Result, bail};
use quipu_client::NewTopic;

use super::history::{CORRELATION_ID, EVENTS, ids_in};
use super::scene::{Lines, Source};

async fn quipu(source: Source<'_>, line: &str) -> Result<Lines> {
    let ended = source.scene.operator.run(&Vec::from_iter(line.split(' '))).await?;
    if ended.code != Some(0) {
        bail!("exit code {:?}: {} {}", ended.code, ended.stderr, ended.stdout);
    }
    Ok(ended.stdout.lines().map(str::to_owned).collect())
}

pub(super) async fn sub(source: Source<'_>) -> Result<Lines> {
    let topic = source.topic;
    let group = source.reader_name();
    quipu(source, &format!("sub {topic} --group {group} --from start --until end -o json")).await
}

pub(super) async fn trace(source: Source<'_>) -> Result<Lines> {
    let line = format!("trace {CORRELATION_ID} --topic {} -o json", source.topic);
    let report = quipu(source, &line).await?;
    Ok(ids_in(&report.concat()))
}

pub(super) async fn export(source: Source<'_>) -> Result<Lines> {
    quipu(source, &format!("export {}", source.topic)).await
}

/// Excludes the other topics, whose rows must not find them in the cache.
pub(super) async fn backup(source: Source<'_>) -> Result<Lines> {
    let location = source.reader_name();
    let mut words = vec![format!("backup create {location}")];
    for topic in source.client().admin().list_topics().await? {
        if topic.name != source.topic {
            words.push(format!("--exclude {}", topic.name));
        }
    }

    quipu(source, &words.join(" ")).await?;
    quipu(source, &format!("export {} --backup {location}", source.topic)).await
}

/// The copies that a sink writes to another topic. They are sorted, because it keeps only the order
/// of each key.
pub(super) async fn sink(source: Source<'_>) -> Result<Lines> {
    let Source { scene, topic, .. } = source;
    let name = source.reader_name();
    source.client().admin().create_topic(NewTopic::new(&name).partitions(1)).await?;

    let file = format!("{name}.yaml");
    let text = format!("sinks:\n- name: {name}\n  topics: [{topic}]\n  topic: {{to: {name}}}");
    std::fs::write(scene.operator.home().join(&file), text)?;
    let mut command = scene.operator.command(&["sink", "run", &file])?;
    let mut sink = command.stderr(Stdio::inherit()).spawn()?;

    let mut copies = source.client().reader(&name).open().await?;
    let mut lines = Lines::new();
    for _ in 0..EVENTS {
        let copy = tokio::select! {
            copy = copies.next() => copy.context("the reader ended")??,
            status = sink.wait() => bail!("the sink has exited: {status:?}"),
        };
        lines.push(format!("{:?} {:?}", copy.key, copy.value));
    }
    lines.sort();
    Ok(lines)
}
