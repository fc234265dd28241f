//! The permission `backup`, which reads everything, whatever rules the topics have.

use std::time::Duration;

use bytes::Bytes;
use quipu_access::Action::Backup;
use quipu_hosting::backup::{BackupError, Page, Point, Read};
use quipu_runtime::Deadline;
use quipu_types::TimestampMs;

use super::audit::Act;
use super::{Caller, Guarded};
use crate::fetch::{Admitted, FetchPermit, FetchQuota};

type Outcome<T> = Result<T, Guarded<BackupError>>;

impl Caller {
    /// Takes a backup point, and pauses writes for at most `hold`.
    pub async fn begin_backup(&self, hold: Duration, deadline: Deadline) -> Outcome<Point> {
        let taking = self.broker().inner.hosting.take_point(hold, deadline);
        self.perform(Act::new("BeginBackup", Backup, ""), taking).await
    }

    /// A page of this node's view of a point.
    pub async fn describe_backup(&self, point: u64, from: u64) -> Outcome<Page> {
        self.guard(Backup, "", self.broker().inner.hosting.describe_view(point, from)).await
    }

    /// Reads batches from this node's view, and is charged like a fetch. Hold the permit until the
    /// response has been sent.
    pub async fn read_backup(
        &self,
        read: Read,
        share: &FetchQuota,
        deadline: Deadline,
    ) -> Outcome<(Vec<Bytes>, FetchPermit)> {
        let reading = async {
            let inner = &self.broker().inner;
            let mut permit = FetchPermit::default();
            let topic = self.broker().image().topic_by_id(&read.partition.topic).cloned();
            let largest = read.bytes_max.max(topic.map_or(0, |it| it.config.max_batch_bytes));
            let admitted = inner.fetch_memory.admit(share, &mut permit, largest);
            let admitted = deadline.timeout(self.clock(), admitted).await;
            let Ok(Some(Admitted { room, bytes_max })) = admitted else {
                return Err(BackupError::Busy);
            };

            let bytes_max = self.fetch_bytes_max(read.bytes_max.min(bytes_max));
            let batches = inner.hosting.read_view(Read { bytes_max, ..read }, deadline).await?;
            let bytes: usize = batches.iter().map(Bytes::len).sum();

            if let Some(room) = room {
                permit.grow(room, bytes);
            }
            self.charge_read([bytes as u64]);
            self.record_batches(read.partition, &batches);
            Ok((batches, permit))
        };
        self.guard(Backup, "", reading).await
    }

    /// Drops the views of a point. With `taken_at`, also records that its backup is complete.
    pub async fn finish_backup(
        &self,
        point: u64,
        taken_at: Option<TimestampMs>,
        deadline: Deadline,
    ) -> Outcome<()> {
        let detail = if taken_at.is_some() { "complete" } else { "abandoned" };
        let finishing = async {
            let broker = self.broker();
            broker.inner.hosting.drop_point(point).await;
            let Some(taken_at) = taken_at else { return Ok(()) };
            // A time in the future would silence the alert.
            let taken_at = taken_at.min(broker.cluster_time());
            Ok(broker.node.metadata.record_backup(taken_at, deadline).await?)
        };
        self.perform(Act::new("FinishBackup", Backup, "").detail(detail.to_owned()), finishing)
            .await
    }
}
