//! The format level of the cluster.

use quipu_proto::v1;
use serde::Serialize;

use super::{Admin, reading};
use crate::Result;
use crate::call::{Call, Target};
use crate::channels::cluster_service;

/// The result of finalizing a level, or of a preview. Field names are those of the CLI's JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct FinalizedLevel {
    /// The previously finalized level.
    pub before: u32,
    /// The newly finalized level.
    pub level: u32,
}

impl Admin {
    /// Allows nodes to write the formats of a level from now on. The default is the newest level
    /// that any node supports. A downgrade to a release without that level is no longer possible
    /// afterwards.
    ///
    /// # Errors
    /// `LEVEL_UNSUPPORTED` lists the nodes that do not support the level. Nothing is changed in
    /// that case.
    pub async fn finalize_level(&self, level: Option<u32>) -> Result<FinalizedLevel> {
        let action = "finalize the format level".to_owned();
        // The call is idempotent, because the level only increases.
        let call = Call { action, target: Target::Any, is_repeatable: true };
        self.level(call, level, false).await
    }

    /// What [`Self::finalize_level`] would do, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::finalize_level`].
    pub async fn preview_finalize_level(&self, level: Option<u32>) -> Result<FinalizedLevel> {
        self.level(reading("preview the format level", Target::Any), level, true).await
    }

    async fn level(
        &self,
        call: Call,
        level: Option<u32>,
        validate_only: bool,
    ) -> Result<FinalizedLevel> {
        let level = level.unwrap_or(0);
        let request = v1::FinalizeLevelRequest { level, validate_only, timeout_ms: 0 };
        let (response, _) = self
            .shared
            .call(&call, request, |channel, request| async move {
                cluster_service(channel).finalize_level(request).await
            })
            .await?;
        Ok(FinalizedLevel { before: response.level_before, level: response.level })
    }
}
