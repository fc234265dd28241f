//! Finds a schedule of backups that has stopped working.

use super::finding::{Finding, Place, Severity};
use super::views::Views;
use crate::text;

/// Age of the last backup at which the next one is overdue: a day, plus two hours for the backup
/// itself. The alert `BackupOverdue` has this limit too.
pub const OVERDUE_MS: u64 = 26 * 3_600_000;

/// Reports that the last backup is overdue. A cluster that never had a backup may not need one, and
/// gets no finding.
pub(super) fn finding(views: &Views, now_ms: i64) -> Option<Finding> {
    let last_backup_ms = views.trusted().filter_map(|cluster| cluster.last_backup_ms).max()?;
    let age_ms = u64::try_from(now_ms.saturating_sub(last_backup_ms)).ok()?;
    if age_ms <= OVERDUE_MS {
        return None;
    }

    Some(Finding::predicate(
        Severity::Warning,
        "backup-overdue",
        Place::Cluster,
        format!("has had no backup for {}", text::duration(age_ms)),
        "read the log of the scheduled job, or run it manually to see its error: quipu backup create \
         LOCATION",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::samples;

    #[test]
    fn a_backup_is_overdue_after_26_hours_unless_there_never_was_one() {
        const HOUR: i64 = 3_600_000;
        let mut views = samples::views(3);
        assert_eq!(finding(&views, 100 * HOUR), None);
        samples::all(&mut views, |cluster| cluster.last_backup_ms = Some(HOUR));
        assert_eq!((finding(&views, 0), finding(&views, 27 * HOUR)), (None, None));
        assert_eq!(finding(&views, 28 * HOUR).unwrap().what, "has had no backup for 1d03h");
    }
}
