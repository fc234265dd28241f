//! Applies `audit.retention` and `audit.archive` to the topic, which no client can alter.

use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::{MetadataError, Setting, TopicConfig};
use quipu_node::Node;
use quipu_types::ShardId;

use super::recorder::AuditConfig;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failure, which is expected until every node has restarted with `archive.url`.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

pub(super) async fn keep_applied(node: Arc<Node>, config: AuditConfig) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(error) = Box::pin(apply_next(&node, &config)).await {
            tracing::warn!(%error, "audit.retention or audit.archive is not in effect yet");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

async fn apply_next(node: &Node, config: &AuditConfig) -> Result<(), MetadataError> {
    let Some(topic) = node.image().audit_topic().cloned() else { return Ok(()) };
    let is_controller = node.leader_of(ShardId::METADATA) == Some(node.id);
    let Some(setting) = next_change(&topic.config, config, is_controller) else { return Ok(()) };

    let name = topic.name.clone();
    node.metadata.alter_topic(name, vec![setting], Vec::new(), node.commit_deadline()).await?;
    Ok(())
}

/// Only the controller changes `archive`, so that nodes with different values do not alternate.
fn next_change(topic: &TopicConfig, wanted: &AuditConfig, is_controller: bool) -> Option<Setting> {
    if topic.retention_ms.is_some_and(|ms| ms < wanted.retention_ms) {
        return Some(Setting::RetentionTime(Some(wanted.retention_ms)));
    }
    if is_controller && topic.is_archived != wanted.is_archived {
        return Some(Setting::Archive(wanted.is_archived));
    }
    None
}
