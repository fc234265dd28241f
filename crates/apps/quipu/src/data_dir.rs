//! `quipu doctor --dir`: checks the data directory of a stopped node without modifying it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressDrawTarget};
use quipu_cli::exit::{CONFLICT, Failure};
use quipu_cli::output;
use quipu_disk::Disk;
use quipu_insight::doctor::finding::{Finding, Place, Severity};
use quipu_segment::InspectDepth;
use quipu_server::inspect::IdentityError;
use quipu_types::{ByteCount, Offset, Progress};

/// What to do about a segment that is damaged, short or missing.
const SEGMENT_ADVICE: &str = "if a volume is not mounted, mount it. Otherwise start the node: it \
    never serves the damaged offsets, and repairs them from another replica. Without another \
    replica, only a backup has these events; to continue without them, trim or delete the topic";

/// Checks a data directory.
pub(crate) fn examine(dir: &Path, reads_all: bool) -> anyhow::Result<Vec<Finding>> {
    let disk = quipu_disk::real();
    refuse_running(&*disk, dir)?;

    let mut found = Vec::new();
    let mut is_rebuilding = false;
    match quipu_server::inspect::identity(&*disk, dir) {
        Ok(identity) => {
            let cluster = identity.cluster;
            output::note(&format!(
                "node {} of cluster {cluster}, start {}, format level {}",
                identity.node, identity.incarnation, identity.level
            ));
            is_rebuilding = identity.rebuild.is_some();
            if is_rebuilding {
                found.push(Finding::new(
                    Severity::Note,
                    "rebuild",
                    Place::Path(dir.join("VERSION")),
                    "the node received or requested new replicas because its journal is damaged: \
                     its previous data is no longer opened",
                    "start the node: it resumes the rebuild",
                ));
            }
        }
        Err(error) => {
            let is_nothing = matches!(error, IdentityError::NotADataDirectory { .. });
            let place = Place::Path(dir.join("VERSION"));
            let (what, advice) = error.what_and_advice();
            found.push(Finding::new(Severity::Error, "identity", place, what, advice));
            if is_nothing {
                return Ok(found);
            }
        }
    }

    // Check each subdirectory too, because a subdirectory on its own disk has its own quarantine.
    for place in ["", "journal", "partitions", "meta", "index", "snapshots"] {
        quarantine(&*disk, &dir.join(place).join("quarantine"), &mut found);
    }
    journal(&*disk, &dir.join("journal"), &mut found);

    // Skip the tables during a rebuild, which replaces them and may already have moved them.
    let expected = if is_rebuilding { BTreeMap::new() } else { tables(&*disk, dir, &mut found) };
    partitions(&*disk, &dir.join("partitions"), expected, reads_all, &mut found);
    free_space(dir, &mut found);
    Ok(found)
}

/// Checks the tables, and returns the offsets that each partition's directory must hold.
fn tables(disk: &dyn Disk, dir: &Path, found: &mut Vec<Finding>) -> BTreeMap<PathBuf, Progress> {
    match quipu_server::inspect::tables(disk, dir) {
        Ok(expected) => expected.into_iter().collect(),
        Err(error) => {
            found.push(Finding::new(
                Severity::Error,
                "tables-damaged",
                Place::Path(dir.join("meta")),
                format!("{error:#}"),
                "check the mount and the ownership of the files, then start the node. If the other \
                 nodes hold all of its data, it is rebuilt from them. If it is the only node and \
                 does not start, restore a backup: the tables cannot be recreated from segments",
            ));
            BTreeMap::new()
        }
    }
}

fn free_space(dir: &Path, found: &mut Vec<Finding>) {
    match quipu_server::inspect::free_and_required(dir) {
        Ok((free, required)) if free < required => found.push(Finding::new(
            Severity::Warning,
            "disk-short",
            Place::Path(dir.to_owned()),
            format!(
                "the disk has {} free; with the default storage.min-free, the node refuses writes \
                 below {}",
                ByteCount::new(free),
                ByteCount::new(required)
            ),
            "grow the disk or remove other files from it; or start the node, then trim or delete \
             topics",
        )),
        Ok(_) => {}
        Err(error) => found.push(unreadable(dir, &format!("{error:#}"))),
    }
}

/// Reports a partition whose files hold fewer offsets than its checkpoint covers.
fn incomplete(path: &Path, expected: Progress, held: Option<(Offset, Offset)>) -> Finding {
    let start = expected.log_start();
    let end = expected.high_watermark();
    let held = held.map_or_else(
        || "there is no segment file".to_owned(),
        |(start, end)| format!("the files hold only {start} to {end}"),
    );
    let what = format!("the checkpoint covers offsets {start} to {end}, but {held}");
    let place = Place::Path(path.to_owned());
    Finding::new(Severity::Error, "segment-missing", place, what, SEGMENT_ADVICE)
}

/// Rejects the directory of a running node, whose files would change during the check.
fn refuse_running(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    let lock = dir.join("LOCK");
    // Without a lock file no process holds the lock, and the check must not create the file.
    if !disk.exists(&lock) {
        return Ok(());
    }
    match disk.lock(&lock) {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
            let message = format!(
                "{} is in use by a running node: check the cluster instead (quipu doctor), or \
                 stop the node first",
                dir.display()
            );
            Err(Failure::with_code(CONFLICT, message))
        }
        // Permission to read is enough for the check, even without permission to lock.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Reports data that a rebuild moved to quarantine and that is no longer used.
fn quarantine(disk: &dyn Disk, dir: &Path, found: &mut Vec<Finding>) {
    let folders = disk.read_dir(dir).unwrap_or_default();
    for folder in folders.iter().filter(|folder| folder.is_dir) {
        found.push(Finding::new(
            Severity::Note,
            "quarantine",
            Place::Path(dir.join(&folder.name)),
            "this node's data from before it was rebuilt; the file REASON in it explains why",
            "remove it once the cluster is healthy; never move it back",
        ));
    }
}

fn journal(disk: &dyn Disk, dir: &Path, found: &mut Vec<Finding>) {
    if !disk.exists(dir) {
        return;
    }
    let place = Place::Path(dir.to_owned());
    let report = match quipu_journal::inspect(disk, dir) {
        Ok(report) => report,
        Err(error) => {
            found.push(Finding::new(
                Severity::Error,
                "journal-damaged",
                place,
                error_chain(&error),
                "do not delete anything: start the node. If the other nodes hold all of its data, \
                 it moves its own to quarantine/ and is rebuilt from them. If it reports that \
                 they do not, restore the missing data, or check what `quipu recover --dry-run` \
                 can keep",
            ));
            return;
        }
    };

    output::note(&format!(
        "journal: {} files with {} entries of {} groups",
        report.files, report.entries, report.groups
    ));

    for ambiguous in &report.ambiguous {
        found.push(Finding::new(
            Severity::Warning,
            "journal-ambiguous",
            Place::Other(format!("{place}, {}", ambiguous.position)),
            format!(
                "the newest entry of shard {} is damaged or was never completely written: the two \
                 cannot be distinguished",
                ambiguous.shard
            ),
            "start the other nodes first: their leader sends the entry to this node again. Until \
             then, for at most 10 s, this node votes only for a candidate that has the entry",
        ));
    }

    if let Some(torn) = report.torn.filter(|_| report.ambiguous.is_empty()) {
        found.push(Finding::new(
            Severity::Note,
            "journal-torn",
            Place::Other(format!("{place}, {torn}")),
            "the last write is incomplete: the process exited during the write, which was never \
             acknowledged",
            "nothing to do: the next start truncates it",
        ));
    }
}

fn partitions(
    disk: &dyn Disk,
    dir: &Path,
    mut expected: BTreeMap<PathBuf, Progress>,
    reads_all: bool,
    found: &mut Vec<Finding>,
) {
    let mut segments = 0;
    let mut bytes = 0;
    let mut count = 0;
    let logs = logs(disk, dir, found);
    let bar = ProgressBar::with_draw_target(
        Some(u64::try_from(logs.len()).unwrap_or(u64::MAX)),
        ProgressDrawTarget::stderr(),
    );

    let depth = if reads_all { InspectDepth::Checksums } else { InspectDepth::Headers };
    for path in bar.wrap_iter(logs.into_iter()) {
        let expected = expected.remove(&path);
        let report = match quipu_segment::inspect(disk, &path, depth) {
            Ok(report) => report,
            Err(error) => {
                found.push(unreadable(&path, &error.to_string()));
                continue;
            }
        };

        segments += report.segments;
        bytes += report.bytes;
        count += 1;
        for damage in &report.damaged {
            found.push(Finding::new(
                Severity::Error,
                "segment-damaged",
                Place::Path(path.clone()),
                damage.to_string(),
                SEGMENT_ADVICE,
            ));
        }

        // Compare the end only if no segment is damaged, because the end is unknown if the last
        // segment is damaged.
        let lacks = |it: &Progress| {
            report.start > it.log_start()
                || (report.end < it.high_watermark() && report.damaged.is_empty())
        };
        if let Some(expected) = expected.filter(lacks) {
            let held = (report.segments > 0).then_some((report.start, report.end));
            found.push(incomplete(&path, expected, held));
        } else if let Some(torn) = &report.torn {
            found.push(Finding::new(
                Severity::Note,
                "segment-torn",
                Place::Path(path.clone()),
                format!("the data after offset {} is incomplete ({torn})", report.end),
                "nothing to do: the next start truncates it and replays it from the journal",
            ));
        }
    }
    found.extend(expected.iter().map(|(path, expected)| incomplete(path, *expected, None)));

    let how = if reads_all {
        "every event was read"
    } else {
        "their events were not read: --thorough verifies all checksums"
    };
    output::note(&format!("partitions: {count} with {segments} segments, {bytes} bytes; {how}"));
}

/// Lists the directories of all partitions. A partition that replaced an earlier copy or was moved
/// to this node is in a `generation-*` subdirectory.
fn logs(disk: &dyn Disk, dir: &Path, found: &mut Vec<Finding>) -> Vec<PathBuf> {
    let entries = match disk.read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Vec::new(),
        Err(error) => {
            found.push(unreadable(dir, &error.to_string()));
            return Vec::new();
        }
    };

    let mut logs = Vec::new();
    // Skip these directories. They exist if the partitions have their own disk.
    let is_other = |name: &str| ["quarantine", "lost+found"].contains(&name);
    for entry in entries.into_iter().filter(|entry| entry.is_dir && !is_other(&entry.name)) {
        let path = dir.join(&entry.name);
        if entry.name.starts_with("generation-") {
            logs.extend(self::logs(disk, &path, found));
        } else {
            logs.push(path);
        }
    }
    logs
}

fn unreadable(path: &Path, why: &str) -> Finding {
    Finding::new(
        Severity::Error,
        "unreadable",
        Place::Path(path.to_owned()),
        why,
        "check the disk, the mount and the ownership of the files",
    )
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        message.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    message
}
