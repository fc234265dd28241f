//! `quipu queue reset` and `purge`. They show what each partition would do, and then change each
//! partition by itself.

use futures::{StreamExt, stream};
use quipu_client::queue::{Delayed, PARTITION_CALLS_MAX, Queues};
use quipu_client::{Client, Start};
use quipu_insight::flows::queue_warning;
use quipu_insight::queues::{NOTHING_TO_REPLAY, RESET_EFFECT, preview_reset};
use quipu_types::named;
use serde::Serialize;

use super::{definition, is_confirmed};
use crate::args::{Global, QueueConsent, QueueName};
use crate::confirm::warn_of;
use crate::output::{self, counted};

/// A partition as `purge -o json` prints it.
#[derive(Serialize)]
struct Purged {
    partition: u32,
    dropped: u64,
    kept: u64,
}

pub(super) async fn reset(
    global: &Global,
    client: &Client,
    name: &QueueName,
    to: Start,
    consent: QueueConsent,
) -> anyhow::Result<()> {
    let queues = &client.queues();
    let queue = &definition(queues, name).await?;
    let moves = preview_reset(client, queue, to, output::note).await?;
    output::list(global, &moves, &["partition", "start", "replayed"], |it| {
        let partition = format!("{}/{}", queue.topic, it.partition);
        vec![partition, it.start.to_string(), it.replayed.to_string()]
    })?;

    let count: u64 = moves.iter().map(|it| it.replayed).sum();
    if count == 0 {
        output::note(&global.hint(&format!("nothing was changed: {NOTHING_TO_REPLAY}")));
        return Ok(());
    }
    if !is_confirmed(queue, consent, RESET_EFFECT)? {
        return Ok(());
    }

    let calls = moves.into_iter().map(|it| async move {
        (it.partition, queues.reset_partition(queue, it.partition, it.start).await.map(drop))
    });
    change_partitions("reset", calls).await?;
    output::note(&format!("queue {} replays up to {}", queue.name, counted(count, "record")));
    Ok(())
}

pub(super) async fn purge(
    global: &Global,
    queues: &Queues,
    name: &QueueName,
    includes_delayed: bool,
    consent: QueueConsent,
) -> anyhow::Result<()> {
    let queue = &definition(queues, name).await?;
    let delayed = if includes_delayed { Delayed::Drop } else { Delayed::Keep };
    let previews = queues.preview_purge(queue, delayed).await?;
    let rows: Vec<_> = previews
        .iter()
        .map(|it| Purged { partition: it.partition, dropped: it.dropped, kept: it.kept })
        .collect();
    output::list(global, &rows, &["partition", "dropped", "kept"], |it| {
        let partition = format!("{}/{}", queue.topic, it.partition);
        vec![partition, it.dropped.to_string(), it.kept.to_string()]
    })?;

    if previews.iter().any(|it| it.is_counting) {
        output::note(
            "warning: delayed and retrying records are still being counted, so the purge may drop \
             many more or fewer records than shown",
        );
    }

    let dropped = counted(previews.iter().map(|it| it.dropped).sum::<u64>(), "record");
    let kept = match previews.iter().map(|it| it.kept).sum::<u64>() {
        0 => "any delayed records".to_owned(),
        count => format!("at least {}", counted(count, "delayed record")),
    };
    let effect = match delayed {
        Delayed::Keep => {
            format!("drops up to {dropped}, and keeps {kept} (see --delayed)")
        }
        Delayed::Drop => format!("drops {dropped}, including those that are not due"),
    };
    warn_of(queue_warning(&queue.topic, &queue.name));
    if !is_confirmed(queue, consent, &effect)? {
        return Ok(());
    }

    let calls = previews
        .into_iter()
        .map(|it| async move { (it.partition, queues.purge_partition(queue, it).await) });
    change_partitions("purged", calls).await?;
    output::note(&format!("queue {} is purged", queue.name));
    Ok(())
}

/// Makes every call, even if some fail. The error names the partitions of those that failed.
async fn change_partitions<F: Future<Output = (u32, quipu_client::Result<()>)>>(
    changed: &str,
    calls: impl Iterator<Item = F>,
) -> anyhow::Result<()> {
    let results: Vec<_> = stream::iter(calls).buffered(PARTITION_CALLS_MAX).collect().await;
    let total = results.len();
    let (failed, errors): (Vec<u32>, Vec<quipu_client::Error>) = results
        .into_iter()
        .filter_map(|(partition, result)| Some((partition, result.err()?)))
        .unzip();
    let Some(error) = errors.into_iter().next() else { return Ok(()) };

    Err(anyhow::Error::new(error).context(format!(
        "{changed} {} of {}, but possibly not {}; repeating the command acts on all of them again",
        total - failed.len(),
        counted(total, "partition"),
        named("partition", &failed)
    )))
}
