//! `quipu cluster export` and `quipu cluster apply`: a cluster's topics, policies, roles and users
//! as a file.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

use anyhow::Context;
use futures::{StreamExt as _, stream};
use quipu_client::{Admin, IssuersAndGroups, RolesAndUsers};
use quipu_types::ErrorCode;
use serde::Serialize;

use super::plan::{Change, Plan, Planned, Refused, Step, Undeclared, plan};
use super::quota_spec::QuotaSpec;
use super::topology::Topology;
use crate::args::{ApplyArgs, ExportArgs, Format, Global};
use crate::confirm::{confirm, warn_of};
use crate::exit::{CONFLICT, FAILED, Failure, UNAVAILABLE};
use crate::racks::Placement;
use crate::{output, racks};

/// How many of the undeclared items a note names.
const UNDECLARED_SHOWN_MAX: usize = 8;
/// How many topics are created or changed concurrently.
const CONCURRENT_TOPICS_MAX: usize = 32;

/// Exports the cluster's topology.
pub(super) async fn export(
    global: &Global,
    admin: &Admin,
    args: &ExportArgs,
) -> anyhow::Result<()> {
    let topics = admin.list_topics().await?;
    let policies = admin.list_policies().await?;
    let mut queues = quipu_insight::queues::declared(&admin.queues(), None).await?;
    queues.retain(|it| quipu_insight::flows::of_queue(&it.topic, &it.name).is_none());
    let mut topology = Topology::of(&topics, &policies)?.with_queues(queues);

    topology = topology.with_names(admin.describe_names().await?);

    match admin.list_access().await {
        Ok(RolesAndUsers { roles, users }) => {
            let IssuersAndGroups { issuers, groups } = admin.list_issuers().await?;
            topology = topology.with_access(roles, users).with_issuers(issuers, groups);
        }
        Err(error) if error.is_denied() => {
            output::note(&format!("roles and users are omitted: {error}"))
        }
        Err(error) => return Err(error.into()),
    }

    match admin.list_quotas().await {
        Ok(quotas) if quotas.is_empty() => {}
        Ok(quotas) => topology.quotas = Some(quotas.iter().map(QuotaSpec::of).collect()),
        Err(error) if error.is_denied() => output::note(&format!("quotas are omitted: {error}")),
        Err(error) => return Err(error.into()),
    }

    let mut text = match global.output {
        Format::Json => serde_json::to_string_pretty(&topology)?,
        Format::Table | Format::Raw => topology.text()?,
    };
    if !text.ends_with('\n') {
        text.push('\n');
    }

    let Some(file) = &args.file else {
        return output::lines(text.trim_end_matches('\n'));
    };
    let path = std::path::absolute(file)?;
    quipu_disk::write_atomic(quipu_disk::real().as_ref(), &path, text.as_bytes())
        .with_context(|| format!("write {}", file.display()))?;

    let topics = topology.topics.len();
    let policies = topology.policies.len();
    output::note(&format!("wrote {topics} topics and {policies} policies to {}", file.display()));
    Ok(())
}

/// The JSON output.
#[derive(Serialize)]
struct Report<'a> {
    is_dry_run: bool,
    /// Whether anything was changed, or would be.
    is_changed: bool,
    /// Number of declared items that already match the file.
    unchanged: usize,
    /// Number of items and settings that the file does not list. They are kept.
    others: usize,
    changes: Vec<Item<'a>>,
    refused: &'a [Refused],
}

/// A change and its result.
#[derive(Serialize)]
struct Item<'a> {
    #[serde(flatten)]
    change: &'a Change,
    /// `planned`, `done`, `failed` or `skipped`.
    result: &'static str,
    error: Option<String>,
}

/// What happens to a change that makes a topic delete events sooner.
#[derive(Clone, Copy)]
pub(crate) enum EarlierDeletion {
    /// A warning names its topics, and it is confirmed with the other changes.
    Confirm,
    Refuse,
}

/// Changes the cluster to match the file. Its users and user groups also get the role `marker`.
pub(crate) async fn apply(
    global: &Global,
    admin: &Admin,
    args: &ApplyArgs,
    earlier_deletion: EarlierDeletion,
    marker: Option<&str>,
) -> anyhow::Result<()> {
    let mut topology = Topology::parse(&read(&args.file)?)
        .map_err(|error| Failure::usage(format!("{}: {error}", args.file.display())))?;
    if let Some(role) = marker {
        topology.mark(role);
    }
    let undeclared = if args.prune { Undeclared::Prune } else { Undeclared::Keep };
    let mut plan = plan(admin, &topology, undeclared).await?;
    let shortened = match earlier_deletion {
        EarlierDeletion::Confirm => Box::pin(plan.shortened_topics(admin)).await?,
        EarlierDeletion::Refuse => {
            Box::pin(plan.refuse_earlier_deletion(admin)).await?;
            BTreeSet::new()
        }
    };
    if global.output != Format::Json {
        print_plan(&plan)?;
    }
    racks::warn_of_placements(admin, &placements(&plan)).await;
    warn_of(deletion_warning(&shortened));

    let is_refused = !plan.refused.is_empty();
    if is_refused || args.dry_run || plan.changes.is_empty() {
        print_json_report(global, args, &plan, &[])?;
        if is_refused {
            let count = plan.refused.len();
            let message =
                format!("{count} of the declared items cannot be applied; nothing was changed");
            return Err(Failure::with_code(FAILED, message));
        }
        if args.dry_run && !plan.changes.is_empty() {
            output::note("nothing was changed (--dry-run)");
        }
        return Ok(());
    }

    confirm("apply", args.yes, &consequence(&plan, &shortened))?;
    let results = apply_plan(admin, &plan).await;
    print_json_report(global, args, &plan, &results)?;
    if plan.changes.iter().any(|planned| matches!(planned.step, Step::Access(_))) {
        crate::access::unmatchable::check_roles(admin, |_| true).await;
    }

    let done_count = results.iter().filter(|result| matches!(result, Outcome::Done)).count();
    if done_count == results.len() {
        output::note(&format!("{done_count} changes made"));
        return Ok(());
    }
    let message = format!(
        "{done_count} of {} changes made, the others failed or were skipped: completed changes \
         remain in effect; fix the errors above and apply the file again",
        results.len()
    );
    Err(Failure::with_code(exit_code(&results), message))
}

/// Says whether another attempt can succeed. The first failure decides, because it may have caused
/// the others.
fn exit_code(results: &[Outcome]) -> u8 {
    let first = results.iter().find_map(|result| match result {
        Outcome::Failed(error) => Some(error),
        Outcome::Done | Outcome::Skipped => None,
    });
    match first {
        Some(error) if error.is_unavailable() => UNAVAILABLE,
        Some(error) if error.code() == Some(ErrorCode::TopicExists) => CONFLICT,
        _ => FAILED,
    }
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(file: &Path) -> anyhow::Result<String> {
    if file == Path::new("-") {
        let mut text = String::new();
        std::io::stdin().lock().read_to_string(&mut text).context("read standard input")?;
        return Ok(text);
    }
    std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))
}

fn print_plan(plan: &Plan) -> anyhow::Result<()> {
    for line in plan.changes.iter().flat_map(|planned| planned.change.lines()) {
        output::line(&line)?;
    }
    for Refused { kind, name, reason } in &plan.refused {
        output::line(&format!("! {kind} {name}: {reason}"))?;
    }

    if plan.changes.is_empty() && plan.refused.is_empty() {
        output::note(&format!("no change: {} items are as declared", plan.unchanged));
    }
    if !plan.undeclared.is_empty() {
        let first = plan.undeclared[..plan.undeclared.len().min(UNDECLARED_SHOWN_MAX)].join(", ");
        let count = output::counted(plan.undeclared.len(), "undeclared item");
        output::note(&format!("keeping {count} that --prune would remove, including {first}"));
    }
    Ok(())
}

fn placements(plan: &Plan) -> Vec<Placement<'_>> {
    let mut placements = Vec::new();
    for Planned { step, .. } in &plan.changes {
        if let Step::CreateTopic(topic) = step {
            placements.push(Placement::Create(topic));
        } else if let Step::ChangeTopic { name, replication: Some(replicas), .. } = step {
            placements.push(Placement::SetReplication { topic: name, replicas: *replicas });
        } else if let Step::ChangeTopic { name, partitions: Some(total), .. } = step {
            placements.push(Placement::AddPartitions { topic: name, total: *total });
        }
    }
    placements
}

fn deletion_warning(shortened: &BTreeSet<String>) -> Option<String> {
    if shortened.is_empty() {
        return None;
    }
    let topics = Vec::from_iter(shortened.iter().map(String::as_str)).join(", ");
    Some(format!(
        "these topics may delete events sooner, permanently and including existing ones: {topics}"
    ))
}

fn consequence(plan: &Plan, shortened: &BTreeSet<String>) -> String {
    let mut parts = vec![format!("makes {} changes", plan.changes.len())];
    let deletions = plan.changes.iter().filter(|planned| planned.step.deletes()).count();
    if deletions > 0 {
        parts.push(format!(
            "of which {deletions} are deletions, including the events of deleted topics"
        ));
    }
    if !shortened.is_empty() {
        let topics = output::counted(shortened.len(), "topic");
        parts.push(format!("and may delete events sooner in {topics}"));
    }
    parts.join(", ")
}

/// The result of a change.
#[derive(Debug)]
enum Outcome {
    Done,
    Failed(quipu_client::Error),
    /// Deletions are skipped if an earlier change failed.
    Skipped,
}

/// Returns the results in the order of the plan. Topics do not depend on each other, so they form
/// one stage, in which they are changed concurrently. Every other change is a stage of its own.
async fn apply_plan(admin: &Admin, plan: &Plan) -> Vec<Outcome> {
    let stages = plan.changes.chunk_by(|a, b| a.step.topic().is_some() && b.step.topic().is_some());
    let mut results: Vec<Outcome> = Vec::new();
    for stage in stages {
        let has_failed = results.iter().any(|result| matches!(result, Outcome::Failed(_)));
        let topics = stage.chunk_by(|a, b| a.step.topic() == b.step.topic());
        let mut outcomes = stream::iter(topics)
            .map(|changes| apply_in_order(admin, changes, has_failed))
            .buffered(CONCURRENT_TOPICS_MAX)
            .flat_map(stream::iter);
        while let Some(outcome) = outcomes.next().await {
            print_outcome(plan, results.len(), &outcome);
            results.push(outcome);
        }
    }
    results
}

async fn apply_in_order(admin: &Admin, changes: &[Planned], has_failed: bool) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for Planned { step, .. } in changes {
        if has_failed && step.deletes() {
            outcomes.push(Outcome::Skipped);
            continue;
        }
        outcomes.push(match apply_step(admin, step).await {
            Ok(()) => Outcome::Done,
            Err(error) => Outcome::Failed(error),
        });
    }
    outcomes
}

fn print_outcome(plan: &Plan, index: usize, outcome: &Outcome) {
    let message = match outcome {
        Outcome::Done => "done".to_owned(),
        Outcome::Failed(reason) => format!("failed: {reason}"),
        Outcome::Skipped => "skipped, because an earlier change failed".to_owned(),
    };
    let position = index + 1;
    let count = plan.changes.len();
    let Change { kind, name, action, .. } = &plan.changes[index].change;
    output::note(&format!("[{position}/{count}] {action} {kind} {name}: {message}"));
}

async fn apply_step(admin: &Admin, step: &Step) -> quipu_client::Result<()> {
    match step {
        Step::SetPolicy(policy) => admin.set_policy(policy.clone()).await.map(drop),
        Step::CreateTopic(topic) => {
            let description = admin.create_topic(topic.clone()).await?;
            crate::topic::approval::warn(&description);
            Ok(())
        }
        Step::ChangeTopic { name, replication, partitions, settings } => {
            if let Some(replicas) = replication {
                admin.set_replication(name, *replicas).await?;
            }
            if let Some(total) = partitions {
                admin.add_partitions(name, *total).await?;
            }
            match settings {
                Some(change) => admin.alter_topic(change.clone()).await.map(drop),
                None => Ok(()),
            }
        }
        Step::CreateQueue(queue) => admin.queues().declare(queue.clone()).await.map(drop),
        Step::ChangeQueue(queue) => {
            admin.queues().alter(&queue.topic, &queue.name, queue.settings.clone()).await.map(drop)
        }
        Step::DeleteQueue(queue) => admin.queues().delete(&queue.topic, &queue.name).await,
        Step::Access(change) => admin.change_access(vec![change.clone()]).await,
        Step::SetNameRule(rule) => admin.set_topic_name_rule(rule.as_deref()).await.map(drop),
        Step::SetAlias { name, topics, .. } => admin.set_alias(name, topics).await,
        Step::DeleteAlias(name) => admin.delete_alias(name).await,
        Step::DeleteTopic(name) => admin.delete_topic(name).await.map(drop),
        Step::DeletePolicy(pattern) => admin.delete_policy(pattern).await.map(drop),
    }
}

/// Prints the report with `-o json`. `results` is empty if the plan was not applied.
fn print_json_report(
    global: &Global,
    args: &ApplyArgs,
    plan: &Plan,
    results: &[Outcome],
) -> anyhow::Result<()> {
    if global.output != Format::Json {
        return Ok(());
    }

    let changes = plan.changes.iter().enumerate().map(|(index, planned)| {
        let (result, error) = match results.get(index) {
            None => ("planned", None),
            Some(Outcome::Done) => ("done", None),
            Some(Outcome::Failed(reason)) => ("failed", Some(reason.to_string())),
            Some(Outcome::Skipped) => ("skipped", None),
        };
        Item { change: &planned.change, result, error }
    });

    let is_refused = !plan.refused.is_empty();
    output::json(&Report {
        is_dry_run: args.dry_run,
        is_changed: !plan.changes.is_empty() && !is_refused,
        unchanged: plan.unchanged,
        others: plan.undeclared.len(),
        changes: changes.collect(),
        refused: &plan.refused,
    })
}
