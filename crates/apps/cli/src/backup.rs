//! `quipu backup`: create, list, verify and prune.

mod bar;
pub(crate) mod key;
mod restore;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use quipu_backup::{Damage, Error, Keep, Key, Prune, Pruned, Repository, Summary, Vault};
use quipu_insight::text::bytes;
use quipu_objects::Objects;
use quipu_runtime::Clock;
use quipu_types::{ClusterId, TimestampMs};
use serde_json::{Value, json};

use crate::args::{BackupKey, BackupLocation, BackupVerb, Format, Global, KeepArgs};
use crate::connect;
use crate::exit::{Failure, INCOMPLETE, NOT_FOUND};
use crate::output::{self, counted};
use crate::start_point::{self, time};
pub(crate) use bar::Bar;
pub(crate) use restore::note_losses;

/// Runs `quipu backup`.
pub fn run(global: &Global, verb: BackupVerb) -> Result<()> {
    connect::block_on(Box::pin(async {
        match verb {
            BackupVerb::Keygen { file } => key::generate(global, &file),
            BackupVerb::Create { location, key, exclude, keep } => {
                create(global, &location, &key, &exclude, parse_keep(&keep)?).await
            }
            BackupVerb::Restore(args) => restore::run(global, args).await,
            BackupVerb::List(source) => list(global, &source).await,
            BackupVerb::Verify { source, at: time, thorough } => {
                verify(global, &source, parse_at(time.as_deref())?, thorough).await
            }
            BackupVerb::Prune { source, keep, dry_run } => {
                let keep = parse_keep(&keep)?.expect("the parser requires a rule");
                let repository = open(&source.location, source.cluster, &source.key).await?;
                let mode = if dry_run { PruneMode::DryRun } else { PruneMode::Delete };
                let pruned = prune(&repository, keep, now(), mode).await?;
                match global.output {
                    Format::Json => output::json(&pruned_document(&pruned, mode)),
                    Format::Raw => {
                        pruned.backups.iter().try_for_each(|it| output::line(&time(*it)))
                    }
                    Format::Table => print_pruned(&pruned, mode),
                }
            }
        }
    }))
}

fn vault(objects: Objects, key: Option<Key>) -> Vault {
    Vault::new(objects.on_ignored(|text| output::note(&format!("warning: {text}"))), key)
}

pub(crate) async fn open(
    location: &str,
    cluster: Option<ClusterId>,
    key: &BackupKey,
) -> Result<Repository> {
    let key = key::read(key)?;
    Ok(Repository::open(vault(Objects::open(location).await?, key), cluster).await?)
}

/// Opens the backups of the clusters to which an erasure applies, and warns about the others.
pub(crate) async fn open_for_erasure(
    location: &str,
    clusters: &[ClusterId],
    key: &BackupKey,
) -> Result<Vec<Repository>> {
    let key = key::read(key)?;
    let objects = vault(Objects::open(location).await?, key);
    let all = Repository::all(&objects).await?;
    if all.is_empty() {
        return Err(Repository::no_backup(&objects).await.into());
    }

    let (chosen, others): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|it| clusters.contains(&it.cluster()));
    for other in others.iter().map(Repository::cluster) {
        output::note(&format!(
            "warning: the erasure does not apply to the backups of cluster {other} in {location}; \
             if this cluster was restored from them, add --former-cluster {other}"
        ));
    }

    if chosen.is_empty() {
        let message = format!(
            "{location} has only backups of other clusters, so nothing was changed; add \
             --former-cluster, run `quipu backup create` first, or omit --backup"
        );
        return Err(Failure::with_code(NOT_FOUND, message));
    }
    Ok(chosen)
}

/// Parses `--at`.
pub(crate) fn parse_at(text: Option<&str>) -> Result<Option<TimestampMs>> {
    text.map(|text| start_point::past("--at", text, now())).transpose()
}

fn now() -> TimestampMs {
    TimestampMs::new(Clock::system().wall_ms())
}

fn parse_keep(args: &KeepArgs) -> Result<Option<Keep>> {
    if args.keep.is_none() && args.keep_daily.is_none() {
        ensure!(args.grace.is_none(), Failure::usage("--grace needs --keep or --keep-daily"));
        return Ok(None);
    }
    Ok(Some(Keep {
        within: start_point::duration(args.keep.as_deref().unwrap_or("0s")).context("--keep")?,
        daily: args.keep_daily.unwrap_or(0),
        grace: start_point::duration(args.grace.as_deref().unwrap_or("24h")).context("--grace")?,
    }))
}

async fn create(
    global: &Global,
    location: &str,
    key: &BackupKey,
    exclude: &[String],
    keep: Option<Keep>,
) -> Result<()> {
    let key = key::read(key)?;
    let client = connect::client(global).await?;
    let objects = vault(Objects::open_or_create(location).await?, key);

    let bar = Bar::bytes("copying");
    let mut stop = Box::pin(quipu_client::stop_signal());
    let clock = Clock::system();
    let created =
        bar.during(quipu_backup::create(&client, objects, exclude, &bar, &mut stop)).await?;
    drop(bar);

    let taken_at = time(created.taken_at);
    let pause_ms = created.pause.as_secs_f64() * 1e3;
    match global.output {
        Format::Json => {}
        Format::Raw => output::line(&taken_at)?,
        Format::Table => output::lines(&format!(
            "created backup {taken_at}: {}\nuploaded {} in {}; writes paused for {pause_ms:.0} ms",
            format_summary(created.summary),
            bytes(created.uploaded_bytes),
            counted(created.uploaded_objects, "object"),
        ))?,
    }

    let mut document = document(&created.repository, created.taken_at, created.summary);
    document["uploaded_objects"] = created.uploaded_objects.into();
    document["uploaded_bytes"] = created.uploaded_bytes.into();
    document["pause_ms"] = pause_ms.into();
    document["missing"] = json!(created.missing);
    document["pruned"] = Value::Null;
    for partition in &created.missing {
        output::note(&format!("missing: {partition} has no leader"));
    }

    if let Some(keep) = keep {
        // If this machine's clock is ahead of the cluster's, concurrent runs seem stopped. So
        // the time is capped at the new backup's timestamp plus the time that has elapsed.
        let elapsed_ms = i64::try_from(clock.monotonic().as_millis())?;
        let latest = TimestampMs::new(created.taken_at.get().saturating_add(elapsed_ms));
        let prune_time = now().min(latest);
        let result = tokio::select! {
            result = prune(&created.repository, keep, prune_time, PruneMode::Delete) => result,
            () = stop => Err(Error::Interrupted),
        };
        let pruned =
            result.with_context(|| format!("backup {taken_at} was created, but pruning failed"))?;
        document["pruned"] = pruned_document(&pruned, PruneMode::Delete);
        if global.output == Format::Table {
            print_pruned(&pruned, PruneMode::Delete)?;
        }
    }
    if global.output == Format::Json {
        output::json(&document)?;
    }

    if created.missing.is_empty() {
        return Ok(());
    }
    let message = format!(
        "backup {taken_at} lacks {}; see `quipu doctor` and back up again, or omit leaderless topics \
         with --exclude",
        quipu_types::abridged(&created.missing)
    );
    Err(Failure::with_code(INCOMPLETE, message))
}

async fn list(global: &Global, source: &BackupLocation) -> Result<()> {
    let key = key::read(&source.key)?;
    let objects = vault(Objects::open(&source.location).await?, key);
    let repositories = match source.cluster {
        Some(_) => vec![Repository::open(objects.clone(), source.cluster).await?],
        None => Repository::all(&objects).await?,
    };

    let bar = Bar::count("reading manifests");
    let mut backups = Vec::new();
    let mut wrong_keys = Vec::new();
    for repository in &repositories {
        match bar.during(repository.listed(&bar)).await {
            Ok(listed) => backups.extend(listed.into_iter().map(|backup| (repository, backup))),
            Err(error @ Error::WrongKey { .. }) => wrong_keys.push(error),
            Err(error) => return Err(error.into()),
        }
    }
    drop(bar);

    // Clusters that share a location may have different keys.
    for error in wrong_keys {
        if backups.is_empty() {
            return Err(error.into());
        }
        output::note(&format!("warning: {error}"));
    }
    backups.sort_by_key(|(_, backup)| backup.taken_at);

    if global.output == Format::Json {
        let documents = backups.iter().map(|(repository, backup)| {
            let mut document = document(repository, backup.taken_at, backup.summary);
            document["problem"] = backup.problem.as_ref().map(Error::to_string).into();
            document
        });
        return output::json(&documents.collect::<Vec<_>>());
    }

    if backups.is_empty() {
        output::note(&Repository::no_backup(&objects).await.to_string());
        return Ok(());
    }

    let rows = backups.iter().map(|(repository, backup)| {
        let state = match backup.problem {
            None => "complete",
            Some(Error::Unsupported { .. }) => "unsupported",
            Some(Error::Incomplete { .. }) => "incomplete",
            Some(_) => "damaged",
        };
        vec![
            time(backup.taken_at),
            repository.cluster().to_string(),
            backup.summary.topics.to_string(),
            bytes(backup.summary.bytes),
            state.to_owned(),
        ]
    });
    output::rows(global, &["backup", "cluster", "topics", "size", "state"], rows)?;

    let problems =
        backups.iter().filter_map(|(_, backup)| backup.problem.as_ref().map(Error::to_string));
    for problem in problems.collect::<BTreeSet<_>>() {
        output::note(&format!("warning: {problem}"));
    }
    Ok(())
}

async fn verify(
    global: &Global,
    source: &BackupLocation,
    at: Option<TimestampMs>,
    thorough: bool,
) -> Result<()> {
    let repository = open(&source.location, source.cluster, &source.key).await?;
    let chosen = repository.choose(at).await?;
    let manifest = repository.manifest(chosen).await?;
    // A restore also reads the saved erasures, so check that they load. A damaged or forged one
    // must not keep damaged objects from being found and marked.
    let erasures = repository.later_erasures(&manifest).await;

    let bar = Bar::bytes("verifying");
    let damage = if thorough {
        bar.during(repository.verify_contents(&manifest, &bar)).await?
    } else {
        bar.during(repository.verify(&manifest)).await?
    };
    drop(bar);

    let taken_at = time(manifest.taken_at);
    let summary = Summary::from(&manifest);
    match global.output {
        Format::Json => {
            let mut document = document(&repository, manifest.taken_at, summary);
            document["read"] = thorough.into();
            document["damage"] = json!(damage);
            document["missing"] = json!(manifest.missing_parts());
            output::json(&document)?;
        }
        Format::Raw => damage.iter().try_for_each(|it| output::line(&it.url))?,
        Format::Table if damage.is_empty() && erasures.is_err() => {}
        Format::Table if damage.is_empty() => {
            manifest.check_none_missing()?;
            let (state, hint) = if thorough {
                ("intact", "")
            } else {
                ("complete", "; --thorough also checks the contents")
            };
            output::line(&format!(
                "backup {taken_at} is {state}: {}{hint}",
                format_summary(summary)
            ))?;
        }
        Format::Table => {
            let rows = damage.iter().cloned().map(
                |Damage { topic, partition, start, end, problem, url }| {
                    vec![format!("{topic}/{partition}"), format!("{start}..{end}"), problem, url]
                },
            );
            output::table(&["partition", "offsets", "problem", "object"], rows)?;
        }
    }

    erasures?;
    ensure!(
        damage.is_empty(),
        "backup {taken_at} has {}; run `quipu backup create`, which copies those offsets again if \
         the cluster still has them; otherwise choose another backup with --at, or restore the \
         rest with --skip-damaged",
        counted(damage.len(), "damaged object")
    );
    Ok(manifest.check_none_missing()?)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PruneMode {
    Delete,
    DryRun,
}

async fn prune(
    repository: &Repository,
    keep: Keep,
    now: TimestampMs,
    mode: PruneMode,
) -> Result<Pruned, Error> {
    let bar = Bar::count("pruning");
    let plan = bar.during(Prune::plan(repository, keep, now)).await?;
    match mode {
        PruneMode::Delete => bar.during(plan.run(&bar)).await,
        PruneMode::DryRun => Ok(plan.summary()),
    }
}

fn print_pruned(pruned: &Pruned, mode: PruneMode) -> Result<()> {
    if mode == PruneMode::DryRun {
        for taken_at in &pruned.backups {
            output::line(&format!("would delete backup {}", time(*taken_at)))?;
        }
    }

    let (deleted, kept) = match mode {
        PruneMode::Delete => ("deleted", "kept"),
        PruneMode::DryRun => ("would delete", "keep"),
    };
    output::line(&format!(
        "{deleted} {} and {} ({}), and {kept} {}",
        counted(pruned.backups.len(), "backup"),
        counted(pruned.objects, "object"),
        bytes(pruned.bytes),
        counted(pruned.backups_kept, "backup"),
    ))?;
    if pruned.objects_in_grace > 0 {
        let objects = counted(pruned.objects_in_grace, "unused object");
        output::note(&format!("--grace keeps {objects} until a later prune"));
    }
    Ok(())
}

fn pruned_document(pruned: &Pruned, mode: PruneMode) -> Value {
    json!({
        "backups": pruned.backups.iter().copied().map(time).collect::<Vec<_>>(),
        "backups_kept": pruned.backups_kept,
        "objects": pruned.objects,
        "bytes": pruned.bytes,
        "objects_in_grace": pruned.objects_in_grace,
        "dry_run": mode == PruneMode::DryRun,
    })
}

fn document(repository: &Repository, taken_at: TimestampMs, summary: Summary) -> Value {
    json!({
        "cluster_id": repository.cluster(),
        "taken_at": time(taken_at),
        "topics": summary.topics,
        "partitions": summary.partitions,
        "objects": summary.objects,
        "bytes": summary.bytes,
    })
}

fn format_summary(Summary { topics, partitions, bytes: size, .. }: Summary) -> String {
    format!("{}, {}, {}", counted(topics, "topic"), counted(partitions, "partition"), bytes(size))
}
