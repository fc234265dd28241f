//! Verifies chains while their records stream past. Chains may be interleaved.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;

use quipu_types::TimestampMs;

use crate::chain::{Anchor, ChainId, Hash, Head};
use crate::line::Line;
use crate::record::{Kind, Record};
use crate::report::{ChainSummary, Finding, Problem, Report};

/// A repeat is recognized among this many most recent records. A node repeats at most the records in
/// its local file, of which the default of 64 MiB holds fewer than 300,000.
const RECENT_MAX: usize = 1 << 20;
/// A node starts at most one chain per start.
const CHAINS_MAX: usize = 100_000;
const FINDINGS_MAX: usize = 100;

/// Checks records against each other and against heads. Give it the heads first.
#[derive(Debug)]
pub struct Verifier {
    deletable_before: TimestampMs,
    /// The heads whose records have not been seen yet.
    heads: BTreeSet<Anchor>,
    head_times: BTreeMap<ChainId, TimestampMs>,
    chains: BTreeMap<ChainId, State>,
    recent: Recent,
    report: Report,
}

#[derive(Debug)]
struct State {
    summary: ChainSummary,
    /// The last record of a run that is numbered below the first record. That is a repeat whose
    /// original was deleted by retention, but only if it leads to a repeat of the first record.
    earlier: Option<Anchor>,
    /// Whether the node has started, and none of the later records is a stop or lacks its content.
    is_running: bool,
}

/// The first halves of the most recent hashes. A hash covers the chain and the number of its record.
#[derive(Debug, Default)]
struct Recent {
    order: VecDeque<u128>,
    set: BTreeSet<u128>,
}

impl Verifier {
    /// Retention may have deleted records from before `deletable_before`; all later ones must be
    /// present. Pass `i64::MIN` if nothing was deleted, and `i64::MAX` if it is not known.
    #[must_use]
    pub fn new(deletable_before: TimestampMs) -> Self {
        Self {
            deletable_before,
            heads: BTreeSet::new(),
            head_times: BTreeMap::new(),
            chains: BTreeMap::new(),
            recent: Recent::default(),
            report: Report::default(),
        }
    }

    /// Requires that a chain contains this record, unless retention may have deleted it.
    pub fn expect_anchor(&mut self, anchor: Anchor) {
        self.heads.insert(anchor);
    }

    /// As [`Self::expect_anchor`]. The time shows whether the whole chain may have been deleted.
    pub fn expect_head(&mut self, head: Head) {
        self.expect_anchor(head.anchor());
        let time = self.head_times.entry(head.chain).or_insert(head.time);
        *time = head.time.max(*time);
    }

    /// Checks the next stored line. `position` says where it is stored. Returns the line unless it
    /// is unreadable, changed or a repeat.
    pub fn push(&mut self, bytes: &[u8], position: impl Display) -> Option<Line> {
        let line = match Line::parse(bytes) {
            Ok(line) => line,
            Err(error) => {
                self.unreadable(format_args!("{position}: {error}"));
                return None;
            }
        };
        if !line.is_intact() {
            self.add_at(Problem::Changed, line.head().anchor(), &position);
            return None;
        }

        let is_new = self.link(line.prev, line.head().anchor(), Some(&line.record), &position);
        is_new.then_some(line)
    }

    /// Reports stored data that could not be read.
    pub fn unreadable(&mut self, detail: impl Display) {
        self.add(Finding::without_chain(Problem::Unreadable, detail));
    }

    /// Ends the verification of a whole log: every chain must reach its heads.
    #[must_use]
    pub fn finish(mut self) -> Report {
        let last_heads: BTreeMap<_, _> = self.heads.iter().map(|it| (it.chain, it.seq)).collect();
        for (chain, seq) in last_heads {
            let time = self.head_times.get(&chain).copied().unwrap_or(chain.started);
            if self.chains.contains_key(&chain) || time >= self.deletable_before {
                self.require_up_to(chain, seq);
            }
        }
        self.finish_excerpt()
    }

    /// Ends the verification of a part of the log, which need not reach the heads.
    pub(crate) fn finish_excerpt(mut self) -> Report {
        for state in std::mem::take(&mut self.chains).into_values() {
            if let Some(Anchor { chain, seq, .. }) = state.earlier {
                self.add(Finding::of(Problem::OutOfOrder, chain, seq, seq));
            }
            self.report.chains.push(state.summary);
        }

        // A changed record also leaves a gap, which would be a second finding for one defect.
        let place = |it: &Finding| (it.chain, it.first, it.last);
        let findings = &mut self.report.findings;
        let changed = findings.iter().filter(|it| it.problem == Problem::Changed);
        let changed: Vec<_> = changed.map(place).collect();
        findings.retain(|it| it.problem == Problem::Changed || !changed.contains(&place(it)));

        Report { heads_not_compared: self.heads.into_iter().collect(), ..self.report }
    }

    pub(crate) fn summaries(&self) -> impl Iterator<Item = &ChainSummary> {
        self.chains.values().map(|state| &state.summary)
    }

    pub(crate) const fn repeats(&self) -> u64 {
        self.report.repeats
    }

    fn head_of(&self, chain: ChainId) -> Option<Anchor> {
        self.chains.get(&chain).map(|state| state.summary.head)
    }

    pub(crate) fn has_records_of(&self, chain: ChainId) -> bool {
        self.chains.contains_key(&chain)
    }

    /// Reports the records between the end of a chain and the number `seq` as missing.
    pub(crate) fn require_up_to(&mut self, chain: ChainId, seq: u64) {
        match self.head_of(chain) {
            None => self.add(Finding::of(Problem::ChainMissing, chain, 1, seq)),
            Some(head) if head.seq < seq => {
                self.add(Finding::of(Problem::TailCut, chain, head.seq + 1, seq));
            }
            Some(_) => {}
        }
    }

    /// Adds the record `at`, whose hash is known to follow from `prev` and its body. `record` is its
    /// content, unless an export omits it. Returns false for a repeat.
    pub(crate) fn link(
        &mut self,
        prev: Hash,
        at: Anchor,
        record: Option<&Record>,
        position: &dyn Display,
    ) -> bool {
        if !self.recent.insert(at.hash) {
            self.report.repeats += 1;
            if let Some(state) = self.chains.get_mut(&at.chain) {
                state.earlier.take_if(|it| at.seq == state.summary.first && it.hash == prev);
            }
            return false;
        }

        if self.has_records_of(at.chain) {
            self.continue_chain(prev, at, position);
        } else if self.chains.len() < CHAINS_MAX {
            self.start_chain(prev, at, position);
        } else {
            self.unreadable(format_args!("{position}: there are more than {CHAINS_MAX} chains"));
        }

        let is_confirmed = self.compare_with_heads(at, position);
        if let Some(State { summary, is_running, .. }) = self.chains.get_mut(&at.chain) {
            if record.is_none_or(|record| record.kind == Kind::Node) {
                let is_start = record.and_then(|it| it.operation.as_deref()) == Some(Record::START);
                if is_start && *is_running {
                    self.report.unclean_stops += 1;
                }
                *is_running = is_start;
            }
            if is_confirmed {
                summary.confirmed = summary.confirmed.max(at.seq);
            }
            if let Some(record) = record {
                summary.records += 1;
                summary.last_record = summary.last_record.max(at.seq);
                summary.first_time.get_or_insert(record.time);
            }
        }

        if let Some(Record { kind: Kind::Lost, count, .. }) = record {
            self.report.lost = self.report.lost.saturating_add(count.unwrap_or(1));
        }
        true
    }

    fn start_chain(&mut self, prev: Hash, at: Anchor, position: &dyn Display) {
        let Anchor { chain, seq, .. } = at;
        if seq == 1 && prev != Hash::ZERO {
            self.add_at(Problem::Unlinked, at, position);
        } else if seq > 1 && chain.started >= self.deletable_before {
            self.add(Finding::of(Problem::StartMissing, chain, 1, seq - 1));
        }

        let summary = ChainSummary {
            chain,
            first: seq,
            first_time: None,
            head: at,
            records: 0,
            last_record: 0,
            confirmed: 0,
        };
        self.chains.insert(chain, State { summary, earlier: None, is_running: false });
    }

    fn continue_chain(&mut self, prev: Hash, at: Anchor, position: &dyn Display) {
        let state = self.chains.get_mut(&at.chain).expect("the caller has checked the chain");
        let ChainSummary { first, head, .. } = state.summary;
        if at.seq > head.seq {
            state.summary.head = at;
            if at.seq - 1 > head.seq {
                self.add(Finding::of(Problem::Missing, at.chain, head.seq + 1, at.seq - 1));
            } else if prev != head.hash {
                self.add_at(Problem::Unlinked, at, position);
            }
        } else if at.seq < first && at.chain.started < self.deletable_before {
            if let Some(earlier) = state.earlier.replace(at).filter(|it| it.hash != prev) {
                self.add(Finding::of(Problem::OutOfOrder, at.chain, earlier.seq, earlier.seq));
            }
        } else if self.remove_from_gap(at) {
            self.add_at(Problem::OutOfOrder, at, position);
        } else {
            self.add_at(Problem::Conflict, at, position);
        }
    }

    /// Corrects the finding that reported this record as missing. Returns false if there is none.
    fn remove_from_gap(&mut self, Anchor { chain, seq, .. }: Anchor) -> bool {
        let contains = |it: &Finding| {
            matches!(it.problem, Problem::Missing | Problem::StartMissing)
                && it.chain == Some(chain)
                && (it.first..=it.last).contains(&seq)
        };
        let Some(index) = self.report.findings.iter().position(contains) else { return false };

        let gap = self.report.findings.remove(index);
        if gap.first < seq {
            self.add(Finding::of(gap.problem, chain, gap.first, seq - 1));
        }
        if seq < gap.last {
            self.add(Finding::of(Problem::Missing, chain, seq + 1, gap.last));
        }
        true
    }

    /// Returns whether a head confirms the record.
    fn compare_with_heads(&mut self, at: Anchor, position: &dyn Display) -> bool {
        let is_confirmed = self.heads.remove(&at);
        if is_confirmed {
            self.report.heads_matched += 1;
        }

        let same_number =
            Anchor { hash: Hash::ZERO, ..at }..=Anchor { hash: Hash::from_bytes([0xff; 32]), ..at };
        if self.heads.extract_if(same_number, |_| true).count() > 0 {
            self.add_at(Problem::HeadMismatch, at, position);
        }
        is_confirmed
    }

    pub(crate) fn add_at(&mut self, problem: Problem, at: Anchor, position: &dyn Display) {
        let detail = Some(position.to_string());
        self.add(Finding { detail, ..Finding::of(problem, at.chain, at.seq, at.seq) });
    }

    pub(crate) fn add(&mut self, finding: Finding) {
        if self.report.findings.len() < FINDINGS_MAX {
            self.report.findings.push(finding);
        } else {
            self.report.findings_omitted += 1;
        }
    }
}

impl Recent {
    /// Returns false if the hash is already present.
    fn insert(&mut self, hash: Hash) -> bool {
        let half = *hash.to_bytes().first_chunk().expect("a hash has 32 bytes");
        let half = u128::from_be_bytes(half);
        if !self.set.insert(half) {
            return false;
        }

        if self.order.len() == RECENT_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.set.remove(&oldest);
        }
        self.order.push_back(half);
        true
    }
}
