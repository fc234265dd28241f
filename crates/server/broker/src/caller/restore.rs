//! The steps of a restore. Each needs `govern`, fails with a [`RestoreError`], and may be repeated.
//! Dropping a future does not cancel its step.

use std::collections::BTreeSet;

use quipu_access::Action;
use quipu_groups::CommitPosition;
use quipu_restore::{
    RestoreError, RestoreId, RestorePartition, RestoreTopic, Restored, RestoringTopic,
};
use quipu_runtime::Deadline;
use quipu_types::TopicId;
use serde::Deserialize;

use super::audit::AdminCall;
use super::{CLUSTER, Caller, Guarded};

type Result<T> = std::result::Result<T, Guarded<RestoreError>>;

/// The part of a topic's record that the audit log shows.
#[derive(Default, Deserialize)]
struct TopicInBackup {
    name: String,
}

fn restore_call(backup: &str, what: &str) -> AdminCall {
    AdminCall::new("Restore", Action::Govern, CLUSTER)
        .detail(format!("backup {backup}: {what:.1000}"))
}

impl Caller {
    /// The topics that are being restored.
    pub async fn restoring_topics(&self, deadline: Deadline) -> Result<Vec<RestoringTopic>> {
        self.guard(Action::Govern, CLUSTER, self.broker().restorer().restoring_topics(deadline))
            .await
    }

    /// Creates a topic that is marked as restoring, unless an earlier attempt has.
    pub async fn restore_topic(
        &self,
        backup: &str,
        request: RestoreTopic,
        deadline: Deadline,
    ) -> Result<Option<RestoringTopic>> {
        // The restorer rejects a malformed record, and the audit log then shows an empty name.
        let TopicInBackup { name: old_name } =
            serde_json::from_slice(&request.record).unwrap_or_default();
        let new_name = if request.name.is_empty() { &old_name } else { &request.name };
        let call = restore_call(backup, &format!("topic {old_name} as {new_name}"))
            .dry_run(request.is_validate_only);
        self.guard_audited(call, self.broker().restorer().restore_topic(backup, request, deadline))
            .await
    }

    /// Restores one part of a backup's settings. Returns the entries that were not restored,
    /// because the cluster already has them with other contents.
    pub async fn restore_settings(
        &self,
        backup: &str,
        part: &[u8],
        valid_tokens: &BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<Vec<String>> {
        self.deny_browser_token("restore settings")?;
        let restoring =
            self.broker().restorer().restore_settings(backup, part, valid_tokens, deadline);
        self.guard_audited(restore_call(backup, "access, schemas, policies and names"), restoring)
            .await
    }

    /// Stores the next piece of a partition. It writes no audit record, because
    /// [`Self::restore_topic`] has written one for the whole topic.
    pub async fn restore_partition(
        &self,
        restore_id: RestoreId<'_>,
        request: RestorePartition,
        deadline: Deadline,
    ) -> Result<Restored> {
        let restoring = self.broker().restorer().restore_partition(restore_id, request, deadline);
        self.guard(Action::Govern, CLUSTER, restoring).await
    }

    /// Sets positions in topics that are being restored. The group's members rejoin.
    pub async fn restore_positions(
        &self,
        restore_id: RestoreId<'_>,
        group: &str,
        positions: &[CommitPosition],
        deadline: Deadline,
    ) -> Result<()> {
        let call = restore_call(
            restore_id.backup,
            &format!("{} positions of group {group}", positions.len()),
        );
        let restorer = self.broker().restorer();
        self.guard_audited(call, restorer.restore_positions(restore_id, group, positions, deadline))
            .await
    }

    /// Opens these topics to clients, all at once, if all their partitions are complete.
    pub async fn finish_restore(
        &self,
        restore_id: RestoreId<'_>,
        topics: BTreeSet<TopicId>,
        deadline: Deadline,
    ) -> Result<()> {
        let call = restore_call(restore_id.backup, &format!("finish {} topics", topics.len()));
        self.guard_audited(call, self.broker().restorer().finish(restore_id, topics, deadline))
            .await
    }
}
