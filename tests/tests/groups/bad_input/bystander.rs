//! A well-behaved member in its own group, which runs while the other clients misbehave.

use anyhow::{Context, Result, ensure};
use quipu_proto::v1;

use crate::groups::bad_input::bench::{Bench, PARTITIONS};
use crate::groups::bad_input::call;
use crate::groups::bad_input::raw_member::{RawMember, joining};

const GROUP: &str = "good.bystander";
const MEMBER: &str = "bystander";
/// The session timeout. It is longer than any family takes, so if the member loses a partition,
/// another client must have caused it.
const SESSION_TIMEOUT_MS: u32 = 300_000;

/// The member and its initial state.
pub(crate) struct Bystander {
    joined: RawMember,
    epoch: u64,
    /// The last offset that the member committed.
    offset: u64,
}

impl Bystander {
    /// Joins and waits for all partitions.
    pub(crate) async fn sit(bench: &Bench) -> Result<Self> {
        let mut joined = call::join(bench, request(bench, 0)).await.context("join")?;
        joined.owns(PARTITIONS).await.context("wait for all partitions")?;
        let epoch = joined.epoch;
        Ok(Self { joined, epoch, offset: 0 })
    }

    /// Checks that the member's heartbeats succeed, that its partitions and epoch are unchanged,
    /// and that it can commit.
    pub(crate) async fn is_unmoved(&mut self, bench: &Bench) -> Result<()> {
        match self.joined.beat().await {
            // The coordinator has moved to another node, which is not a failure.
            Err(refusal) if refusal.is_transient_for_group() => {
                let again = call::join(bench, request(bench, self.epoch)).await;
                self.joined = again.context("rejoin at the new coordinator")?;
            }
            beat => beat.context("heartbeat")?,
        }
        let (epoch, partitions) = (self.joined.epoch, self.joined.partitions());
        ensure!(epoch == self.epoch, "epoch {epoch}, not {}", self.epoch);
        let all: Vec<u32> = (0..PARTITIONS).collect();
        ensure!(partitions == all, "the member has partitions {partitions:?}");
        self.offset += 1;
        let offsets = (0..PARTITIONS).map(|partition| bench.position(partition, self.offset));
        let commit = call::committing(GROUP, Some((MEMBER, epoch)), offsets.collect());
        call::commit(bench, commit).await.context("commit")?;
        let offsets: Vec<_> = all.iter().map(|partition| (*partition, self.offset)).collect();
        call::stores(bench, GROUP, &offsets).await?;
        let group = call::describe(bench, GROUP).await.context("describe")?;
        let members: Vec<_> =
            group.members.iter().map(|it| (it.member_id.as_str(), it.is_connected)).collect();
        ensure!(members == [(MEMBER, true)], "members {members:?}");
        Ok(())
    }
}

fn request(bench: &Bench, epoch: u64) -> v1::JoinRequest {
    let mut request = joining(GROUP, MEMBER);
    if let Some(subscription) = &mut request.subscription {
        subscription.session_timeout_ms = SESSION_TIMEOUT_MS;
    }
    let partitions = if epoch == 0 { Vec::new() } else { vec![bench.partitions(0..PARTITIONS)] };
    v1::JoinRequest { epoch, held: Some(v1::HeldPartitions { partitions }), ..request }
}
