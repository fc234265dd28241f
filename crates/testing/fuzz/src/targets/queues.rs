//! Decodes the state of a partition's queues, and applies commands to it.

use quipu_delivery::{Admitted, Command, Queues, Reply, Rules, Settlement, Target, marker_rows};
use quipu_types::queue::{self, QueueId, QueueSettings};
use quipu_types::{Offset, OffsetGaps, Progress, TimestampMs};

use crate::input::{all_joined, all_parts};
use crate::{Seed, Verdict};

const PARTS_MAX: usize = 32;
const END: Offset = Offset::new(100);

/// The input is length-prefixed parts: a state, and then commands.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let mut log = Progress::new(Offset::ZERO, END);
    let mut parts = all_parts(input, PARTS_MAX).into_iter();
    let Ok(mut state) = Queues::decode(parts.next().unwrap_or_default(), log) else {
        return Verdict::Refused;
    };
    for part in parts {
        let Ok(command) = Command::decode(part) else { return Verdict::Refused };
        let mut restarted = Queues::decode(&state.encode(), log).expect("apply keeps it valid");
        let applied = state.apply(&command, log);
        if matches!(
            applied.reply,
            Reply::Stale | Reply::Full | Reply::TooLate | Reply::UnknownQueue
        ) {
            assert_eq!(state, restarted, "a rejected command changes nothing");
            assert_eq!(applied.marker, None);
        }
        assert_eq!(restarted.apply(&command, log), applied);
        assert_eq!(state, restarted);
        assert_eq!(Reply::decode(&applied.reply.encode()).as_ref(), Ok(&applied.reply));

        if let Some(marker) = applied.marker {
            marker_rows(log.high_watermark(), &marker.payload).expect("every marker has rows");
            log.advance_high_watermark_to(log.high_watermark().plus(1));
        }
    }
    state.trim(Offset::new(u64::MAX), &OffsetGaps::NONE);
    assert_eq!(state.entry_count(), 0);
    Verdict::Accepted
}

/// The commands that need no job, for a log with at least three records.
pub(super) fn commands() -> [Command; 8] {
    let (queue, now) = (QueueId::new(7), TimestampMs::new(9));
    let (from, to) = (Offset::ZERO, Offset::new(2));
    let rules = Rules::from(&QueueSettings::default());
    let entry = |at| Admitted {
        offset: Offset::new(at),
        visible_at: now,
        key_hash: 1,
        bytes: 5,
        ..Admitted::default()
    };
    let nack = Settlement { offset: from, lock: 1, verdict: queue::Verdict::Nack, pause_ms: None };
    [
        Command::Sync { counter: 0, queues: vec![(queue, from)] },
        Command::admit(queue, 0, now, to, vec![entry(0), entry(1)]),
        Command::Receive { queue, now, rules, records_max: 2, bytes_max: 99 },
        Command::Settle { queue, now, rules, settlements: vec![nack] },
        Command::Postpone { queue, now },
        Command::Reset { queue, epoch: 0, now, to: Offset::new(1) },
        Command::Purge { queue, epoch: 1, end: from, due_by: Some(now) },
        Command::Cancel { now, targets: vec![(TimestampMs::new(50), Target::Offset(to))] },
    ]
}

pub(crate) fn seeds() -> Vec<Seed> {
    let from = |state: &Queues| {
        let parts = [vec![state.encode()], commands().map(|it| it.encode()).to_vec()].concat();
        all_joined(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>())
    };
    let mut used = Queues::default();
    for command in commands() {
        used.apply(&command, Progress::new(Offset::ZERO, Offset::new(3)));
    }
    vec![("ok-new", from(&Queues::default())), ("ok-used", from(&used))]
}
