//! Lets an operator raise the format level of the cluster.

use quipu_runtime::Deadline;
use quipu_types::FormatLevel;

use crate::Broker;
use crate::nodes::ClusterChangeError;

/// The result of finalizing a level, or of a dry run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinalizedLevel {
    /// The previously finalized level.
    pub before: FormatLevel,
    /// The newly finalized level.
    pub level: FormatLevel,
}

impl Broker {
    /// The newest level that any node supports, as far as this node knows. It is never below the
    /// finalized level.
    #[must_use]
    pub(crate) fn newest_level(&self) -> FormatLevel {
        let image = self.image();
        let newest = image.nodes.values().map(|record| record.levels.max).max();
        newest.unwrap_or(image.level).max(image.level)
    }

    /// Lets nodes write the formats of a level from now on.
    ///
    /// # Errors
    /// `LEVEL_UNSUPPORTED` lists the nodes that do not support the level. Nothing is changed in
    /// that case.
    pub(crate) async fn finalize_level(
        &self,
        level: FormatLevel,
        deadline: Deadline,
    ) -> Result<FinalizedLevel, ClusterChangeError> {
        let before = self.node.metadata.finalize_level(level, deadline).await?;
        Ok(FinalizedLevel { before, level })
    }

    /// What [`Self::finalize_level`] would do, as far as this node knows.
    ///
    /// # Errors
    /// As [`Self::finalize_level`].
    pub(crate) fn preview_finalize_level(
        &self,
        level: FormatLevel,
    ) -> Result<FinalizedLevel, ClusterChangeError> {
        let before = self.node.metadata.preview_finalize_level(level)?;
        Ok(FinalizedLevel { before, level })
    }
}
