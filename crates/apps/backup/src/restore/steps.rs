//! The calls of a restore. Each may be repeated.

use std::pin::pin;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use quipu_client::Admin;
use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;
use quipu_types::{ClusterId, TimestampMs};

use crate::error::{Error, Observer, Result};
use crate::repository::time_text;
use crate::salvage::Loss;
use crate::vault::Vault;

/// Maximum number of concurrent small calls to the cluster. Concurrent calls are faster, because
/// the nodes flush their commands together.
pub(super) const CALLS_MAX: usize = 128;

#[derive(Debug)]
pub(super) struct Steps {
    admin: Admin,
    /// The name of the backup. The cluster marks each topic that is being restored with this name,
    /// by which a later run recognises its unfinished restore.
    pub(super) backup: String,
    /// A checksum of the skipped offsets.
    pub(super) losses: Option<u64>,
}

impl Steps {
    pub(super) fn new(admin: Admin, cluster: ClusterId, backup: TimestampMs) -> Self {
        Self { admin, backup: format!("{} of cluster {cluster}", time_text(backup)), losses: None }
    }

    /// Adds the number of applied erasures to `self.backup`. A run that applies more erasures then
    /// has another name, and cannot continue a restore whose batches still have those keys.
    pub(super) fn with_erasures(mut self, count: usize) -> Self {
        if count > 0 {
            self.backup = format!("{} (later erasures: {count})", self.backup);
        }
        self
    }

    /// Sets `self.losses`. A run that would report other losses then cannot continue this restore.
    pub(super) async fn with_losses(mut self, losses: &[Loss], vault: &Vault) -> Self {
        if losses.is_empty() {
            return self;
        }
        let places = Vec::from_iter(losses.iter().map(|it| (&it.topic, it.partition, &it.offsets)));
        let json = serde_json::to_vec(&places).expect("the list has no maps");
        let checksum = vault.hash(&Bytes::from(json)).await;
        self.losses =
            Some(u64::from_str_radix(&checksum[..16], 16).expect("a hash is hexadecimal"));
        self
    }

    pub(super) async fn send(&self, step: Step) -> Result<v1::RestoreResponse> {
        Ok(self.admin.restore_step(self.request(step)).await?)
    }

    /// The topics that are being restored, from any backup.
    pub(super) async fn marked_topics(&self) -> Result<Vec<v1::RestoringTopic>> {
        Ok(self.send(Step::Status(v1::RestoreStatus {})).await?.topics)
    }

    pub(super) async fn create(&self, topic: v1::RestoreTopic) -> Result<v1::RestoringTopic> {
        topic_in(self.send(Step::Topic(topic)).await?)
    }

    pub(super) async fn preview(&self, topic: v1::RestoreTopic) -> Result<v1::RestoringTopic> {
        let request =
            v1::RestoreRequest { validate_only: true, ..self.request(Step::Topic(topic)) };
        topic_in(self.admin.restore_step(request).await?)
    }

    fn request(&self, step: Step) -> v1::RestoreRequest {
        v1::RestoreRequest {
            backup: self.backup.clone(),
            losses: self.losses,
            step: Some(step),
            ..v1::RestoreRequest::default()
        }
    }
}

/// Runs calls concurrently, and reports them as a stage of the progress.
pub(super) async fn run_stage(
    observer: &dyn Observer,
    activity: &'static str,
    total: usize,
    calls: impl Stream<Item: Future<Output = Result<()>>>,
) -> Result<()> {
    let mut calls = pin!(calls.buffer_unordered(CALLS_MAX));
    let mut done = 0;
    observer.stage(activity);
    observer.progress(done, total as u64);

    while calls.try_next().await?.is_some() {
        done += 1;
        observer.progress(done, total as u64);
    }
    Ok(())
}

fn topic_in(mut response: v1::RestoreResponse) -> Result<v1::RestoringTopic> {
    response.topics.pop().ok_or_else(|| Error::InvalidResponse { what: "no topic".to_owned() })
}
