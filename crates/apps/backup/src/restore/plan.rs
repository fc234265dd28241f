//! Chooses the backup, and checks it against the cluster without changing anything.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use quipu_client::Client;
use quipu_proto::v1;
use quipu_types::erasure::Erasure;
use quipu_types::{ErrorCode, TimestampMs, TopicName, abridged, print_duration};

use super::error::RestoreError;
use super::retention::{Retention, expired_percent};
use super::steps::{CALLS_MAX, Steps};
use crate::error::{Error, Observer, Result};
use crate::manifest::{ErasureId, Manifest, Partition, Schema, Topic};
use crate::repository::{Repository, time_text};
use crate::salvage::{Loss, consequences};

/// The topics that every cluster creates for itself.
const OWN_TOPICS: [&str; 2] = [TopicName::AUDIT, TopicName::CANARY];
/// Maximum share of a topic that retention may delete right after the restore. Above it, the user
/// must choose a retention explicitly.
const EXPIRED_PERCENT_MAX: u8 = 50;

#[derive(Clone, Debug)]
pub struct Request {
    pub scope: Scope,
    /// Selects the newest backup at or before this time. With `None`, an unfinished restore is
    /// continued if there is one, and otherwise the newest backup is used.
    pub at: Option<TimestampMs>,
    pub retention: Option<Retention>,
    /// With `None`, the plan chooses [`Plan::offset_gap`].
    pub offset_gap: Option<u64>,
    /// Whether damaged objects and missing partitions become [`Plan::losses`] instead of errors.
    pub skips_damaged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Topic { source: String, target: String, ignore_schemas: bool },
}

impl Scope {
    /// Advice for giving up an unfinished restore.
    pub fn how_to_abandon(&self) -> String {
        match self {
            Self::Cluster => "start with a new cluster".to_owned(),
            Self::Topic { target, .. } => format!("run `quipu topic delete {target}` first"),
        }
    }
}

#[derive(Debug)]
pub struct Plan {
    /// The manifest of the chosen backup, without its topics, which planning has moved to `topics`.
    pub manifest: Manifest,
    pub topics: Vec<PlannedTopic>,
    /// The topics of the backup that are not restored, because every cluster has its own.
    pub omitted: Vec<String>,
    /// The id of the cluster that is restored into.
    pub target: String,
    /// The current time according to the target cluster.
    pub now: TimestampMs,
    pub is_resumed: bool,
    /// How many offsets stay unused after each partition's backup point. Partitions that an
    /// interrupted run has completed keep their gap, so [`Plan::run`] sets it to the smallest.
    pub offset_gap: u64,
    /// The erasures that are applied to the batches.
    pub erasures: Arc<[Erasure]>,
    /// The URLs of the saved erasures that are damaged or missing, and are not applied.
    pub lost_erasures: Vec<String>,
    pub losses: Vec<Loss>,
    pub warnings: Vec<String>,
    pub request: Request,
    pub(super) repository: Repository,
    pub(super) steps: Steps,
}

#[derive(Debug)]
pub struct PlannedTopic {
    /// The topic as the backup has it, after its open transactions were ended. Its positions and
    /// queues are removed if it is restored under another name.
    pub saved: Topic,
    pub name: String,
    pub replication: u32,
    /// `None` if no event is deleted by age.
    pub retention_ms: Option<u64>,
    /// Whether `retention_ms` comes from the request.
    pub is_raised: bool,
    /// An estimate of the share that retention deletes immediately.
    pub expired_percent: u8,
    /// Whether the topic is archived, but a node has no location for the archive.
    lacks_archive: bool,
}

impl Plan {
    /// Checks everything except the contents of data objects. To skip damage, it reads those too.
    pub async fn new(
        client: &Client,
        repository: Repository,
        request: Request,
        observer: &dyn Observer,
    ) -> Result<Self, RestoreError> {
        let steps_of = |backup| Steps::new(client.admin(), repository.cluster(), backup);
        let newest = repository.choose(request.at).await?;
        let backups = repository.backups().await?;
        let marked_topics = steps_of(newest).marked_topics().await?;
        let cluster = client.admin().describe_cluster().await?;

        let mark = marked_topics.iter().find(|topic| match &request.scope {
            Scope::Cluster => topic.is_whole_cluster,
            Scope::Topic { target, .. } => topic.name == *target,
        });
        let unfinished_backup = mark.and_then(|mark| {
            backups.iter().copied().find(|it| mark.backup.starts_with(&steps_of(*it).backup))
        });

        let last = if request.at.is_some() { newest } else { unfinished_backup.unwrap_or(newest) };
        let mut manifest =
            select_manifest(&repository, &backups, last, &request.scope, observer).await?;
        let archive_warning = former_archive_warning(&manifest, &request.scope);
        let omitted = manifest
            .topics
            .extract_if(.., |topic| OWN_TOPICS.contains(&topic.name.as_str()))
            .map(|it| it.name)
            .collect();

        if manifest.format_level.get() > cluster.format_level {
            let backup = manifest.format_level.get();
            let cluster = cluster.format_level;
            return Err(RestoreError::Level { backup, cluster });
        }

        let mut warnings = coordinator_warnings(&manifest);
        warnings.extend(archive_warning);
        repository.end_transactions(&mut manifest)?;
        let losses = find_losses(&repository, &mut manifest, &request, observer).await?;
        let (erasures, lost_erasures) =
            repository.read_erasures(&manifest, request.skips_damaged).await?;
        let applied_count = erasures
            .iter()
            .filter(|erasure| {
                manifest.topics.iter().any(|topic| erasure.topics.contains_key(&topic.id))
            })
            .count();
        let steps = steps_of(manifest.taken_at).with_erasures(applied_count);
        let steps = steps.with_losses(&losses, &repository.objects).await;

        let is_resumed = unfinished_backup == Some(manifest.taken_at);
        if is_resumed && let Some(mark) = mark {
            check_continuation(mark, &steps, &request.scope)?;
        }

        let mut plan = Self {
            topics: Vec::new(),
            omitted,
            target: cluster.cluster_id,
            now: TimestampMs::new(cluster.time_ms),
            is_resumed,
            offset_gap: 0,
            erasures,
            lost_erasures,
            losses,
            warnings,
            steps,
            manifest,
            request,
            repository,
        };

        for url in &plan.lost_erasures {
            plan.warnings.push(format!(
                "{url} is damaged or missing, so this brings back erased events; repeat that \
                 erasure after the restore"
            ));
        }
        plan.warn_about_missing_backup().await?;
        plan.plan_offset_gap();
        plan.plan_topics().await?;
        plan.plan_scope(client, &backups, observer).await?;
        Ok(plan)
    }

    /// Without `--at`, the choice of the backup has already failed in this case.
    async fn warn_about_missing_backup(&mut self) -> Result<()> {
        let result = self.repository.check_latest().await;
        let Err(Error::MissingManifest { url, .. }) = result else { return result };
        self.warnings.push(format!(
            "the newest backup is missing ({url}), so repeat the erasures and the revocations of \
             tokens since the newest one that `quipu backup list` shows"
        ));
        Ok(())
    }

    /// Moves the topics from the manifest to `topics`, with the settings that they would get.
    async fn plan_topics(&mut self) -> Result<(), RestoreError> {
        let saved_topics = stream::iter(std::mem::take(&mut self.manifest.topics));
        self.topics =
            saved_topics.map(|topic| self.preview(topic)).buffered(CALLS_MAX).try_collect().await?;
        self.check_retention()?;
        self.warn_about_topics();
        self.warn_about_losses();
        Ok(())
    }

    /// The steps of planning that differ between a whole cluster and a single topic.
    async fn plan_scope(
        &mut self,
        client: &Client,
        backups: &[TimestampMs],
        observer: &dyn Observer,
    ) -> Result<(), RestoreError> {
        match self.request.scope {
            Scope::Cluster => self.use_newest_tokens(backups).await?,
            Scope::Topic { ignore_schemas, .. } => {
                self.check_schemas(client, ignore_schemas).await?;
                self.warn_about_erasures(client).await?;
                if self.request.at.is_none() {
                    self.warn_about_earlier_topic(backups, observer).await;
                }
            }
        }
        Ok(())
    }

    pub fn bytes(&self) -> u64 {
        self.topics.iter().map(|topic| topic.saved.bytes()).sum()
    }

    async fn preview(&self, mut saved: Topic) -> Result<PlannedTopic, RestoreError> {
        let scope = &self.request.scope;
        let name = match scope {
            Scope::Cluster => saved.name.clone(),
            Scope::Topic { target, .. } => target.clone(),
        };
        if name != saved.name {
            saved.queues.clear();
            for partition in &mut saved.partitions {
                partition.positions.clear();
            }
        }

        let Topic { replication, retention_ms, .. } = saved;
        let mut topic = PlannedTopic {
            saved,
            name,
            replication,
            retention_ms,
            is_raised: false,
            expired_percent: 0,
            lacks_archive: false,
        };

        let preview = match self.steps.preview(topic.step(scope)).await {
            Err(Error::Cluster(error)) if error.code() == Some(ErrorCode::TopicExists) => {
                return Err(RestoreError::TopicExists(topic.name));
            }
            Err(error) => return Err(error.into()),
            Ok(preview) => preview,
        };
        topic.replication = preview.replication;
        topic.lacks_archive = preview.lacks_archive;

        // The preview applies the target's current policies. In a restore of a whole cluster, the
        // backup's policies are not there yet, so use the retention that the backup recorded.
        let current_ms = if *scope == Scope::Cluster { retention_ms } else { preview.retention_ms };
        topic.choose_retention(current_ms, &self.request, self.now);
        if topic.retention_ms != current_ms {
            // Check that the cluster accepts the raised retention.
            self.steps.preview(topic.step(scope)).await?;
        }
        Ok(topic)
    }

    pub(super) fn check_retention(&self) -> Result<(), RestoreError> {
        if self.request.retention.is_none()
            && let Some(topics) = self.mostly_expired()
        {
            return Err(RestoreError::Expired(topics));
        }
        Ok(())
    }

    fn mostly_expired(&self) -> Option<String> {
        self.topic_list(|it| it.expired_percent > EXPIRED_PERCENT_MAX)
    }

    /// A list of the matching topics for a message, or `None` if no topic matches.
    fn topic_list(&self, is_listed: impl Fn(&&PlannedTopic) -> bool) -> Option<String> {
        let names = Vec::from_iter(self.topics.iter().filter(is_listed).map(|it| it.name.clone()));
        if names.is_empty() { None } else { Some(abridged(names)) }
    }

    fn warn_about_losses(&mut self) {
        if self.losses.iter().any(|loss| loss.may_split_transactions) {
            let warning = "a committed transaction with missing events keeps its other events";
            self.warnings.push(warning.to_owned());
        }
        for PlannedTopic { saved, name, .. } in &self.topics {
            if self.losses.iter().any(|loss| loss.topic == saved.name) {
                self.warnings.extend(
                    consequences(saved).into_iter().map(|text| format!("in {name}, {text}")),
                );
            }
        }
    }

    fn warn_about_topics(&mut self) {
        if let Some(topics) = self.mostly_expired() {
            self.warnings.push(format!("retention will delete most events of {topics}"));
        }
        if let Some(topics) = self.topic_list(|topic| topic.saved.is_excluded) {
            self.warnings.push(format!("the backup has only the settings of {topics}"));
        }
        if let Some(topics) = self.topic_list(|topic| topic.replication < topic.saved.replication) {
            self.warnings
                .push(format!("the cluster has too few nodes for the replication of {topics}"));
        }
        if let Some(topics) = self.topic_list(|topic| topic.lacks_archive) {
            self.warnings.push(format!(
                "not every node has archive.url, so the disks must hold all events of {topics}; \
                 set it before the restore"
            ));
        }

        if self.offset_gap == 0 && self.topics.iter().any(|it| it.name == it.saved.name) {
            let warning = "with --offset-gap 0, consumers that keep their own offsets (in a \
                           database, or with Kafka's assign()) can skip new events";
            self.warnings.push(warning.to_owned());
        }
    }

    /// Only a backup saves the keys of an erasure, so an erasure that no backup has seen cannot be
    /// applied.
    async fn warn_about_erasures(&mut self, client: &Client) -> Result<()> {
        let mut undone = Vec::new();
        let mut missed = Vec::new();
        for erasure in client.admin().list_erasures().await? {
            let id = ErasureId { id: erasure.id, started: TimestampMs::new(erasure.started_ms) };
            let is_applied = self.manifest.erased.contains(&id)
                || self.erasures.iter().any(|it| ErasureId::from(it) == id);
            let is_included = self.topics.iter().any(|it| erasure.topics.contains(&it.saved.name));
            if is_included && !is_applied {
                undone.push(format!("erasure {}", erasure.id));
            } else if !is_included && id.started > self.manifest.taken_at {
                missed.push(format!("erasure {}", erasure.id));
            }
        }

        if !missed.is_empty() {
            self.warnings.push(format!(
                "{} did not include this topic; if it was deleted or had another name then, erase \
                 those keys again after the restore",
                abridged(missed)
            ));
        }

        if !undone.is_empty() {
            let remedy = if self.manifest.cluster_id.to_string() == self.target {
                "to prevent that, first run `quipu backup create` for this location"
            } else {
                "erase those keys again after the restore"
            };
            let undone = abridged(undone);
            self.warnings.push(format!("this brings back the events of {undone}; {remedy}"));
        }
        Ok(())
    }

    /// Warns if an older backup has a different topic with the same name. After an accidental
    /// deletion, a service may have created the topic again, so that the chosen backup lacks the
    /// wanted events.
    async fn warn_about_earlier_topic(&mut self, backups: &[TimestampMs], observer: &dyn Observer) {
        let Some(PlannedTopic { saved, .. }) = self.topics.first() else { return };
        // A problem with another backup must not prevent this restore.
        let id_in = async |backup| {
            let manifest = self.repository.manifest(backup).await.ok()?;
            manifest.topic(&saved.name).map(|it| it.id)
        };

        let older_backups = &backups[..backups.partition_point(|it| *it < self.manifest.taken_at)];
        if older_backups.is_empty() || id_in(older_backups[0]).await == Some(saved.id) {
            return;
        }

        for (done, &backup) in (1..).zip(older_backups.iter().rev()) {
            if id_in(backup).await.is_some_and(|id| id != saved.id) {
                self.warnings.push(format!(
                    "an earlier topic {} was deleted; to restore that one, add --at {}",
                    saved.name,
                    time_text(backup)
                ));
                return;
            }
            observer.progress(done, older_backups.len() as u64);
        }
    }

    /// Takes the list of valid tokens from the newest readable backup, so that restoring an older
    /// backup does not revive tokens that were revoked since.
    async fn use_newest_tokens(&mut self, backups: &[TimestampMs]) -> Result<()> {
        let chosen = self.manifest.taken_at;
        for &later in backups.iter().rev().take_while(|it| **it > chosen) {
            match self.repository.manifest(later).await {
                Ok(newest) => {
                    self.manifest.valid_tokens = newest.valid_tokens;
                    break;
                }
                Err(Error::DamagedManifest { .. } | Error::Unsupported { .. }) => {
                    self.warnings.push(format!(
                        "backup {} is unreadable, so tokens that were revoked before it may be \
                         valid again; check `quipu token list`",
                        time_text(later)
                    ));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn check_schemas(
        &mut self,
        client: &Client,
        is_ignored: bool,
    ) -> Result<(), RestoreError> {
        let describe_mismatch = async |saved: &Schema| match client.schemas().by_id(saved.id).await
        {
            Ok(current) if current.guid.to_string() == saved.guid => Ok(None),
            Ok(_) => Ok(Some(format!("{} (different)", saved.id))),
            Err(error) if error.is_not_found() => Ok(Some(format!("{} (missing)", saved.id))),
            Err(error) => Err(error),
        };
        let checks =
            stream::iter(&self.manifest.schemas).map(&describe_mismatch).buffered(CALLS_MAX);
        let ids = Vec::from_iter(checks.try_collect::<Vec<_>>().await?.into_iter().flatten());

        if ids.is_empty() {
            return Ok(());
        }
        if !is_ignored {
            return Err(RestoreError::Schemas(abridged(ids)));
        }
        let ids = abridged(ids);
        self.warnings.push(format!("events with these schema ids cannot be decoded: {ids}"));
        Ok(())
    }
}

impl PlannedTopic {
    /// The value of `retention-time`.
    pub fn retention(&self) -> String {
        self.retention_ms.map_or_else(|| "unlimited".to_owned(), print_duration)
    }

    /// Sets the retention from the request. Of a whole cluster, only the topics that would lose
    /// events change.
    pub(super) fn choose_retention(
        &mut self,
        current_ms: Option<u64>,
        request: &Request,
        now: TimestampMs,
    ) {
        let applies =
            request.scope != Scope::Cluster || expired_percent(&self.saved, current_ms, now) > 0;
        self.retention_ms = if applies && let Some(choice) = request.retention {
            choice.raise(current_ms)
        } else {
            current_ms
        };
        self.expired_percent = expired_percent(&self.saved, self.retention_ms, now);
        if self.retention_ms != current_ms {
            self.is_raised = true;
        }
    }

    pub(super) fn step(&self, scope: &Scope) -> v1::RestoreTopic {
        // Exclude the markers that this restore has appended. The original cluster had other
        // batches at their offsets, so the two logs agree only below them.
        let backup_point =
            |partition: &Partition| partition.end.get() - partition.markers.len() as u64;
        let mut step = v1::RestoreTopic {
            record: self.saved.record.clone().into(),
            name: self.name.clone(),
            is_whole_cluster: *scope == Scope::Cluster,
            ends: self.saved.partitions.iter().map(backup_point).collect(),
            ..v1::RestoreTopic::default()
        };
        if self.is_raised {
            step.config.insert("retention-time".to_owned(), self.retention());
        }
        step
    }
}

fn coordinator_warnings(manifest: &Manifest) -> Vec<String> {
    let mut warnings = Vec::from_iter(manifest.transactions_in_doubt());
    if !manifest.missing_coordinators.is_empty() {
        warnings.push(format!(
            "the groups of {} have no positions, so they start like new groups and can skip events; \
             set the positions of those that `quipu group list` lacks before you start them",
            quipu_types::named("shard", &manifest.missing_coordinators)
        ));
    }
    warnings
}

/// A backup does not name the archive's folder, so the id of an archived topic identifies it.
fn former_archive_warning(manifest: &Manifest, scope: &Scope) -> Option<String> {
    if *scope != Scope::Cluster {
        return None;
    }
    let archived = manifest.topics.iter().filter(|topic| topic.was_archived);
    // The objects of a topic that is no longer archived may all have expired.
    let is_on = |topic: &Topic| topic.config.get("archive").is_some_and(|it| it == "on");
    let largest = archived.max_by_key(|topic| (is_on(topic), topic.bytes()))?;
    Some(format!(
        "the former cluster's folder in the archive keeps its events, unencrypted, and this \
         cluster's retention and erasures do not reach it; once the restore has finished and the \
         former cluster will never run again, delete the folder that has the subfolder {}: see \
         docs/how-to/archive.md#after-a-restore",
        largest.id
    ))
}

/// Fails at the first loss, unless the request accepts losses.
async fn find_losses(
    repository: &Repository,
    manifest: &mut Manifest,
    request: &Request,
    observer: &dyn Observer,
) -> Result<Vec<Loss>> {
    if request.skips_damaged {
        return repository.skip_damaged(manifest, observer).await;
    }

    manifest.check_none_missing()?;
    match repository.verify(manifest).await?.into_iter().next() {
        Some(damage) => Err(damage.into()),
        None => Ok(Vec::new()),
    }
}

/// Compares an unfinished restore with the run that would continue it.
fn check_continuation(
    begun: &v1::RestoringTopic,
    planned: &Steps,
    scope: &Scope,
) -> Result<(), RestoreError> {
    let remedy = scope.how_to_abandon();
    if begun.backup != planned.backup {
        return Err(RestoreError::ErasedMeanwhile { remedy });
    }
    if begun.losses.is_some() && begun.losses != planned.losses {
        return Err(RestoreError::DamageChanged { remedy });
    }
    Ok(())
}

/// The newest manifest up to `last` that has the topics of a scope, with only those topics.
async fn select_manifest(
    repository: &Repository,
    backups: &[TimestampMs],
    last: TimestampMs,
    scope: &Scope,
    observer: &dyn Observer,
) -> Result<Manifest, RestoreError> {
    let Scope::Topic { source, .. } = scope else {
        return Ok(repository.manifest(last).await?);
    };
    if OWN_TOPICS.contains(&source.as_str()) {
        return Err(RestoreError::OwnTopic(source.clone()));
    }

    for (done, backup) in (1..).zip(backups.iter().rev()) {
        if *backup > last {
            continue;
        }
        let mut manifest = repository.manifest(*backup).await?;
        manifest.topics.retain(|topic| topic.name == *source && !topic.is_excluded);
        if !manifest.topics.is_empty() {
            return Ok(manifest);
        }
        observer.progress(done, backups.len() as u64);
    }
    Err(RestoreError::UnknownTopic { topic: source.clone(), time: time_text(last) })
}

#[cfg(test)]
mod tests {
    use quipu_types::TopicId;

    use super::*;

    #[test]
    fn the_former_archive_is_identified_by_a_topic_that_is_still_archived() {
        let topic = |id: u8, archive: &str| Topic {
            id: TopicId::from_bytes([id; 16]),
            config: [("archive".to_owned(), archive.to_owned())].into(),
            was_archived: true,
            ..Topic::default()
        };
        let topics = vec![topic(1, "off"), topic(2, "on"), topic(3, "off")];
        let manifest = Manifest { topics, ..Manifest::default() };

        let warning = former_archive_warning(&manifest, &Scope::Cluster).unwrap();

        assert!(warning.contains(&manifest.topics[1].id.to_string()), "{warning}");
    }
}
