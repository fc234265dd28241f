use quipu_disk::{Faults, FaultyDisk};
use quipu_runtime::seeds;
use quipu_types::NodeId;

use super::*;

const DIR: &str = "/data/audit";
const NOW: TimestampMs = TimestampMs::new(1_798_000_000_000);
const ROOMY: Limit = Limit { bytes: 16 << 10, keeps_admitted: false };
const TINY: Limit = Limit { bytes: 1_000, keeps_admitted: false };

fn try_open(disk: &FaultyDisk, limit: Limit, random: u32) -> io::Result<(Spool, Option<String>)> {
    let chain = ChainId { node: NodeId::new(1), started: NOW, random };
    Spool::open(Arc::new(disk.clone()), Path::new(DIR), limit, chain, Vec::new())
}

fn spool(disk: &FaultyDisk, limit: Limit) -> Spool {
    try_open(disk, limit, 1).unwrap().0
}

fn records(kind: Kind, count: usize) -> Vec<Record> {
    vec![Record::new(NOW, kind, Outcome::Ok); count]
}

fn waiting(spool: &Spool) -> Vec<Line> {
    spool.unshipped().unwrap().iter().map(|line| Line::parse(line).unwrap()).collect()
}

fn ship(spool: &mut Spool) -> Vec<Line> {
    let lines = waiting(spool);
    spool.mark_shipped(&spool.unshipped().unwrap()).unwrap();
    lines
}

#[test]
fn a_power_cut_loses_no_flushed_record_and_never_forks_a_chain() {
    for seed in seeds(0..150) {
        let disk = FaultyDisk::new(seed, Faults::default());
        let mut spool = spool(&disk, ROOMY);
        disk.set_faults(Faults { power_cut_at: Some(1 + seed % 50), ..Faults::default() });
        let (mut topic, mut flushed) = (Vec::new(), 0);
        while spool.append(records(Kind::Admin, 3), NOW).is_ok() && !disk.is_dead() {
            flushed += 3;
            topic.extend(waiting(&spool));
            if spool.mark_shipped(&spool.unshipped().unwrap()).is_err() {
                break;
            }
        }
        let (mut spool, _) = try_open(&disk.power_cut(), ROOMY, 2).unwrap();
        spool.append(records(Kind::Admin, 1), NOW).unwrap();
        topic.extend(ship(&mut spool));
        let mut chains = BTreeMap::<ChainId, Vec<Line>>::new();
        for line in topic {
            let chain = chains.entry(line.chain).or_default();
            match chain.get(usize::try_from(line.seq).unwrap() - 1) {
                Some(known) => assert_eq!(*known, line, "seed {seed}: a fork"),
                None => {
                    assert_eq!(line.seq, to_u64(chain.len()) + 1, "seed {seed}: a gap");
                    assert!(chain.last().is_none_or(|it| it.hash == line.prev), "seed {seed}");
                    chain.push(line);
                }
            }
        }
        assert!(chains.values().map(Vec::len).sum::<usize>() > flushed, "seed {seed}");
    }
}

#[test]
fn the_file_stays_small_and_a_restart_sends_nothing_twice() {
    let disk = FaultyDisk::new(1, Faults::default());
    let mut first = spool(&disk, ROOMY);
    for _ in 0..50 {
        first.append(records(Kind::Read, 2), NOW).unwrap();
        ship(&mut first);
        assert!(first.file.len().unwrap() < 2_000);
    }
    first.append(records(Kind::Read, 1), NOW).unwrap();
    let (second, problem) = try_open(&disk.restart(), ROOMY, 2).unwrap();
    let sent: Vec<_> = waiting(&second).iter().map(|it| (it.chain.random, it.seq)).collect();
    assert_eq!((sent, problem), (vec![(1, 101)], None));
    assert_eq!(second.status().heads.values().map(|it| it.seq).collect::<Vec<_>>(), [100]);
}

#[test]
fn a_damaged_or_shortened_file_ends_its_chain() {
    for is_cut in [false, true] {
        let disk = FaultyDisk::new(1, Faults::default());
        let mut first = spool(&disk, ROOMY);
        first.append(records(Kind::Admin, 3), NOW).unwrap();
        ship(&mut first);
        let middle = first.file.len().unwrap() / 2;
        if is_cut {
            first.file.set_len(middle).unwrap();
        } else {
            disk.flip_bit(&first.path, middle, 0);
        }
        let (mut second, problem) = try_open(&disk.restart(), ROOMY, 2).unwrap();
        assert!(problem.is_some());
        second.append(records(Kind::Admin, 1), NOW).unwrap();
        let last = waiting(&second).pop().unwrap();
        assert_eq!((last.chain.random, last.seq), (2, 1));
    }
}

#[test]
fn every_record_that_does_not_fit_is_counted() {
    let mut spool = spool(&FaultyDisk::new(1, Faults::default()), TINY);
    (0..20).for_each(|_| spool.append(records(Kind::Admin, 2), NOW).unwrap());
    assert!(spool.status().is_full && spool.flushed_bytes < 2 * TINY.bytes);
    let mut lines = ship(&mut spool);
    assert_eq!(lines.last().unwrap().record.kind, Kind::Lost);
    assert!(!spool.status().is_full);
    spool.append(Vec::new(), NOW).unwrap();
    lines.extend(ship(&mut spool));
    assert_eq!(lines.iter().map(|it| it.record.count.unwrap_or(1)).sum::<u64>(), 40);
}

#[test]
fn an_admitted_act_is_stored_beyond_the_limit_if_acts_can_be_refused() {
    let limit = Limit { keeps_admitted: true, ..TINY };
    let mut spool = spool(&FaultyDisk::new(1, Faults::default()), limit);
    spool.append([records(Kind::Read, 20), records(Kind::Access, 1)].concat(), NOW).unwrap();
    let kinds: Vec<_> = waiting(&spool).iter().map(|it| it.record.kind).collect();
    assert!(kinds.ends_with(&[Kind::Read, Kind::Access, Kind::Lost]) && kinds.len() < 10);
}

#[test]
fn a_failed_write_leaves_no_gap_and_a_failed_flush_is_an_error() {
    let disk = FaultyDisk::new(1, Faults::default());
    let mut spool = spool(&disk, ROOMY);
    disk.set_faults(Faults { write_fails_at: Some(1), ..Faults::default() });
    spool.append(records(Kind::Admin, 2), NOW).unwrap();
    assert!(spool.status().is_full);
    spool.append(Vec::new(), NOW).unwrap();
    let stored: Vec<_> = waiting(&spool).iter().map(|it| (it.seq, it.record.count)).collect();
    assert_eq!((stored, spool.status().is_full), (vec![(1, Some(2))], false));
    disk.set_faults(Faults { sync_fails_at: Some(1), ..Faults::default() });
    assert!(spool.append(records(Kind::Admin, 1), NOW).is_err());
}
