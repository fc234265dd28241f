use std::time::Duration;

use super::DiskState::{Critical, Enough, Short};
use super::*;

#[test]
fn states_follow_the_free_space_and_do_not_flap() {
    let steps = [
        (Enough, 800, Enough),
        (Enough, 799, Short),
        (Short, 850, Short),
        (Short, 900, Enough),
        (Short, 200, Short),
        (Short, 199, Critical),
        (Critical, 220, Critical),
        (Critical, 225, Short),
        (Critical, 1_000, Enough),
        (Enough, 0, Critical),
    ];
    for (before, free, after) in steps {
        assert_eq!(next_state(free, 800, before), after, "{before:?}, {free} free");
    }
    assert_eq!(next_state(0, 0, Enough), Enough, "a requirement of 0 disables the check");
}

#[test]
fn an_unmeasured_disk_admits_every_write() {
    let space = DiskSpace::default();
    assert_eq!(space.admit(usize::MAX), Ok(()));
    assert_eq!((space.full(), space.spare()), (None, u64::MAX));
}

#[test]
fn a_measurement_closes_it_and_another_opens_it() {
    let space = DiskSpace::default();
    assert_eq!(space.record_measurement(7_000, 1_000), None);
    assert_eq!((space.admit(100), space.spare()), (Ok(()), 5_800));
    assert_eq!(space.record_measurement(700, 1_000), Some(Short));
    let full = Full { free: 700, required: 1_000, is_journal: false };
    assert_eq!(space.full(), Some(full));
    assert_eq!(space.admit(1), Err(Full { free: 500, ..full }));
    assert_eq!(space.admit_entries(1), Ok(()));
    assert_eq!(space.record_measurement(200, 1_000), Some(Critical));
    assert!(space.admit_entries(1).is_err());
    assert_eq!(full.to_string(), "0.0 MiB of disk space free, 0.0 MiB required");
    assert_eq!(space.record_measurement(7_000, 1_000), Some(Enough));
    assert_eq!((space.full(), space.admit(1)), (None, Ok(())));
}

/// Deleting data takes a small entry, and must be possible on a disk that is nearly full.
#[test]
fn small_entries_are_admitted_while_events_are_rejected() {
    let space = DiskSpace::default();
    space.record_measurement(11 << 20, 67 << 20);
    assert_eq!(space.measured_state(), Critical);
    assert!(space.admit(100).is_err() && space.admit_entries(100 << 10).is_err());
    assert_eq!(space.admit_entries(100), Ok(()));
    space.record_measurement(1 << 19, 67 << 20);
    assert!(space.admit_entries(100).is_err());
    let full = Full { free: 11 << 20, required: 70_424_166, is_journal: false };
    assert_eq!(full.to_string(), "11.0 MiB of disk space free, 67.1 MiB required");
}

#[test]
fn a_snapshot_needs_twice_its_size_until_it_is_installed() {
    let space = Arc::<DiskSpace>::default();
    let mut unmeasured = Reservation::new(Arc::clone(&space), 10);
    assert_eq!(unmeasured.grow(10), Ok(()));
    drop(unmeasured);
    space.begin_measuring();
    space.begin_measuring();
    space.record_measurement(10_000, 1_000);
    let mut room = Reservation::new(Arc::clone(&space), 2_000);
    assert_eq!(room.grow(3_000), Ok(()));
    let full = Full { free: 2_000, required: 1_000, is_journal: false };
    assert_eq!(room.grow(1_000), Err(full), "2,000 again, 3,000 and 3,000 again");
    space.begin_measuring();
    space.begin_measuring();
    space.record_measurement(7_000, 1_000);
    assert_eq!(space.spare(), 1_000, "the received bytes have been written");
    drop(room);
    assert_eq!(space.spare(), 6_000);
}

#[tokio::test(start_paused = true)]
async fn load_between_two_measurements_is_counted() {
    let space = DiskSpace::default();
    let is_due = async || {
        let due = space.measurement_due();
        tokio::time::timeout(Duration::from_secs(1), due).await.is_ok()
    };
    space.begin_measuring();
    space.record_measurement(2_000, 1_000);
    assert_eq!(space.admit(700), Ok(()));
    assert!(!is_due().await);
    // Between measurements, client writes may use only half of the required space. The other half
    // is a margin for writes that were admitted earlier and may not be on disk yet.
    assert_eq!(space.admit(100), Err(Full { free: 600, required: 1_000, is_journal: false }));
    assert!(is_due().await);
    assert_eq!(
        space.admit_entries(100),
        Ok(()),
        "entries from other leaders may use three quarters of the required space"
    );
    assert!(space.admit_entries(100).is_err());
    assert!(is_due().await);
    // Admitted bytes may not be on the disk yet.
    space.begin_measuring();
    space.record_measurement(2_000, 1_000);
    assert!(space.admit(100).is_err());
    space.begin_measuring();
    space.record_measurement(1_200, 1_000);
    assert_eq!(space.admit(100), Ok(()), "the admitted bytes are on disk by now");
}

#[test]
fn the_disk_of_the_journal_is_purged_first_and_then_limits_only_entries() {
    let space = Arc::<DiskSpace>::default();
    space.record_measurement(1 << 30, 1_000);
    assert!(!space.is_journal_low());

    assert_eq!(space.record_journal_measurement(1_900, 1_000), None);
    assert!(space.is_journal_low());
    assert_eq!(space.admit(1_000), Ok(()));
    assert_eq!(space.admit(1_000), Err(Full { free: 900, required: 1_000, is_journal: true }));

    assert_eq!(space.record_journal_measurement(200, 1_000), Some(Critical));
    assert_eq!(space.measured_state(), Critical);
    assert_eq!(space.full(), Some(Full { free: 200, required: 1_000, is_journal: true }));
    assert!(space.admit(1).unwrap_err().to_string().contains("on the journal's disk"));
    assert!(space.admit_entries(1).is_err());
    assert_eq!(Reservation::new(Arc::clone(&space), 0).grow(5_000), Ok(()));
    assert!(space.spare() > 1 << 29);

    assert_eq!(space.record_journal_measurement(9_000, 1_000), Some(Enough));
    assert_eq!((space.is_journal_low(), space.admit(1)), (false, Ok(())));
}

#[test]
fn a_backlog_stops_archived_topics_before_the_disk_is_short() {
    for (case, free, backlog_bytes, written_bytes, expected) in [
        ("ample space", 3_000, 9_000, 0, false),
        ("the backlog fills the disk", 2_999, 9_000, 0, true),
        ("a burst since the measurement", 9_000, 0, 3_001, true),
        ("other data, and uploads keep up", 1_500, 400, 0, false),
        ("other data, and uploads lag", 1_400, 500, 0, true),
        ("no release would suffice", 800, 100, 0, false),
        ("the node cannot follow", 300, 9_000, 0, false),
    ] {
        let space = DiskSpace::default();
        space.record_measurement(free, 1_000);
        space.record_backlog(backlog_bytes);
        space.admit_entries(written_bytes).unwrap();

        assert_eq!(space.is_backlogged(), expected, "{case}");
    }
}
