//! Compares what transactional producers and committed readers saw with the final logs. Unlike for
//! queues and streams, the order of the lines is the order in time.

use std::collections::{BTreeMap, BTreeSet};

use super::Anomaly;
use super::family::{Family, Seen};
use super::finding::Findings;
use super::graph::Graph;
use super::run::Run;
use crate::history::{CommittedRead, Event, Note, Partition, Phase, ServiceSeen, TransactionStep};

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    all: BTreeMap<u64, Transaction>,
    /// Has an edge from each transaction to those that read its records.
    graph: Graph,
    /// The reads before the final ones, with their lines.
    reads: Vec<(u64, CommittedRead)>,
    logs: BTreeMap<Partition, FinalLog>,
    /// Whether a transaction never ended, so that the final logs or positions are incomplete.
    is_hanging: bool,
}

#[derive(Debug, Default)]
struct Transaction {
    /// Its node in the graph.
    node: u32,
    lines: Vec<u64>,
    records: u64,
    /// The partition that it copies, and the group's position there before and after it.
    input: Option<(Partition, u64, u64)>,
    is_committing: bool,
    is_acked: bool,
    is_aborted: bool,
    is_fenced: bool,
    /// The first line with a read of its records after it had ended.
    read: Option<u64>,
    /// The indexes of its records in the final logs.
    stored: BTreeSet<u64>,
}

#[derive(Debug)]
struct FinalLog {
    line: u64,
    records: Vec<(u64, u64, u64)>,
    position: Option<u64>,
}

impl Family for Transactions {
    fn observed(&mut self, seen: &Seen<'_>, _run: &mut Run, out: &mut Findings) {
        let (Event::Service(ServiceSeen { note, .. }), line) = (seen.event, seen.now.line) else {
            return;
        };
        match note {
            Note::Transaction { number, step } => self.step(*number, step, line, out),
            Note::Read { by, read } => {
                self.read(*by, read, line, out);
                self.reads.push((line, read.clone()));
            }
            Note::FinalLog { read, end, position } => {
                self.read(None, read, line, out);
                self.store(read, line, out);
                if read.next < *end || position.is_none() {
                    self.is_hanging = true;
                    out.report(Anomaly::Hanging, &read.partition, &[read.next], &[line], || {
                        let staged = position.map_or(", and a position stays staged", |_| "");
                        format!("committed reads reach offset {} of {end}{staged}", read.next)
                    });
                }
                let log = FinalLog { line, records: read.records.clone(), position: *position };
                self.logs.insert(read.partition.clone(), log);
            }
            _ => {}
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        run.transactions = self.all.values().filter(|it| it.is_acked).count() as u64;
        let is_complete = run.course.began(Phase::FinalReads).is_some() && !self.is_hanging;
        for (number, transaction) in &self.all {
            if let Some((anomaly, why)) = transaction.judge(is_complete) {
                let lines = [&transaction.lines, transaction.read.as_slice()].concat();
                out.report(anomaly, &format!("transaction {number}"), &[], &lines, || why);
            }
        }
        for cycle in self.graph.cycles() {
            let members = self.all.iter().filter(|(_, it)| cycle.contains(&it.node));
            let (numbers, lines): (Vec<u64>, Vec<&[u64]>) =
                members.map(|(number, it)| (*number, &it.lines[..])).unzip();
            out.report(Anomaly::CycleReads, &"transactions", &[], &lines.concat(), || {
                format!("each of {numbers:?} read a record of another")
            });
        }
        if is_complete {
            self.check_skips(out);
            self.logs.iter().for_each(|(source, log)| self.check_copies(source, log, out));
        }
    }
}

impl Transactions {
    fn step(&mut self, number: u64, step: &TransactionStep, line: u64, out: &mut Findings) {
        let new = || Transaction { node: self.graph.node(), ..Transaction::default() };
        let transaction = self.all.entry(number).or_insert_with(new);
        transaction.lines.push(line);
        let counter = match step {
            TransactionStep::Began { records, source, from, next } => {
                transaction.records = *records;
                transaction.input = Some((source.clone(), *from, *next));
                "transactions"
            }
            TransactionStep::LateRequest { .. } => "transactions_with_late_requests",
            TransactionStep::Fenced => {
                transaction.is_fenced = !transaction.is_committing;
                "transactions_fenced"
            }
            TransactionStep::Committing => {
                transaction.is_committing = true;
                return;
            }
            TransactionStep::Committed => {
                transaction.is_acked = true;
                "transactions_committed"
            }
            TransactionStep::Aborted => {
                transaction.is_aborted = true;
                "transactions_aborted"
            }
        };
        out.note(counter, 1);
    }

    fn read(&mut self, by: Option<u64>, read: &CommittedRead, line: u64, out: &mut Findings) {
        let reader = by.and_then(|by| self.all.get(&by)).map(|it| it.node);
        for &(offset, number, index) in &read.records {
            let Some(writer) = self.all.get_mut(&number).filter(|it| index < it.records) else {
                out.report(Anomaly::Phantom, &read.partition, &[offset], &[line], || {
                    format!("transaction {number} has no record {index}")
                });
                continue;
            };
            if writer.is_committing || writer.is_aborted {
                writer.read.get_or_insert(line);
            } else {
                let lines = [writer.lines[0], line];
                out.report(Anomaly::OpenRead, &read.partition, &[offset], &lines, || {
                    format!("a record was read before transaction {number} requested its commit")
                });
            }
            if let Some(reader) = reader {
                self.graph.precede(writer.node, reader, 1);
            }
        }
    }

    fn store(&mut self, log: &CommittedRead, line: u64, out: &mut Findings) {
        for &(offset, number, index) in &log.records {
            if self.all.get_mut(&number).is_some_and(|it| !it.stored.insert(index)) {
                out.report(Anomaly::Duplicate, &log.partition, &[offset], &[line], || {
                    format!("record {index} of transaction {number} is stored twice")
                });
            }
        }
    }

    /// A read must have returned every committed record among the offsets that it passed.
    fn check_skips(&self, out: &mut Findings) {
        for (line, read) in &self.reads {
            let Some(log) = self.logs.get(&read.partition) else { continue };
            let rest = &log.records[log.records.partition_point(|it| it.0 < read.from)..];
            let mut passed = rest.iter().take_while(|it| it.0 < read.next);
            if let Some(missed) = passed.find(|it| read.records.binary_search(it).is_err()) {
                let lines = [*line, log.line];
                out.report(Anomaly::IntPollSkip, &read.partition, &[missed.0], &lines, || {
                    format!("a read skipped a committed record of transaction {}", missed.1)
                });
            }
        }
    }

    /// The inputs of the committed transactions must cover a partition exactly once, from its start
    /// to the group's position.
    fn check_copies(&self, source: &Partition, log: &FinalLog, out: &mut Findings) {
        let committed = self.all.values().filter(|it| it.may_commit() && !it.stored.is_empty());
        let mut inputs: Vec<(u64, u64, u64)> = committed
            .filter_map(|it| {
                let (_, from, next) = it.input.as_ref().filter(|input| input.0 == *source)?;
                Some((*from, *next, it.lines[0]))
            })
            .collect();
        inputs.sort_unstable();
        let (mut copied, mut last_line) = (0, 0);
        for (from, next, line) in inputs {
            if from != copied {
                let anomaly = if from < copied { Anomaly::CopiedTwice } else { Anomaly::Torn };
                out.report(anomaly, source, &[copied, from], &[last_line, line], || {
                    format!("the copies ended at offset {copied}, but continued at {from}")
                });
            }
            (copied, last_line) = (copied.max(next), line);
        }
        if let Some(position) = log.position.filter(|position| *position != copied) {
            out.report(Anomaly::Torn, source, &[copied, position], &[last_line, log.line], || {
                format!("the copies end at offset {copied}, but the position is {position}")
            });
        }
    }
}

impl Transaction {
    const fn may_commit(&self) -> bool {
        self.is_committing && !self.is_aborted && !self.is_fenced
    }

    /// A commit without a response may have taken effect or not, but only as a whole.
    fn judge(&self, is_complete: bool) -> Option<(Anomaly, String)> {
        let (stored, all) = (self.stored.len() as u64, self.records);
        if !self.is_acked && self.read.is_none() {
            None
        } else if self.is_fenced {
            Some((Anomaly::FencedCommit, "it committed after a new instance had started".into()))
        } else if self.is_aborted {
            Some((Anomaly::AbortedRead, "it was aborted, but a record of it was read".into()))
        } else if is_complete && stored < all {
            let anomaly = if stored == 0 { Anomaly::CommitLost } else { Anomaly::Torn };
            Some((anomaly, format!("the final logs have {stored} of its {all} records")))
        } else {
            None
        }
    }
}
