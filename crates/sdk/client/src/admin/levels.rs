//! The format level of the cluster.

use quipu_proto::v1;
use serde::Serialize;

use super::{Admin, Mode};
use crate::Result;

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
        self.send_finalize("finalize the format level", level, Mode::Apply).await
    }

    /// What [`Self::finalize_level`] would do, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::finalize_level`].
    pub async fn preview_finalize_level(&self, level: Option<u32>) -> Result<FinalizedLevel> {
        self.send_finalize("preview the format level", level, Mode::Preview).await
    }

    async fn send_finalize(
        &self,
        action: &str,
        level: Option<u32>,
        mode: Mode,
    ) -> Result<FinalizedLevel> {
        let level = level.unwrap_or(0);
        let validate_only = mode == Mode::Preview;
        let request = v1::FinalizeLevelRequest { level, validate_only, ..<_>::default() };
        let response = self.shared.call(action, request).await?;
        Ok(FinalizedLevel { before: response.level_before, level: response.level })
    }
}
