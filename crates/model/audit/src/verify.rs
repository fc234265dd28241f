//! Verifies chains while their records stream past. Chains may be interleaved.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;

use quipu_types::TimestampMs;

use crate::chain::{Anchor, ChainId, Hash, Head};
use crate::line::Line;
use crate::record::{Kind, Record};
use crate::report::{ChainSummary, Finding, Problem, Report};

/// Number of recent records whose hashes are kept, to recognize a record that was stored twice. A
/// node stores again at most the records in its local file, which at the default size of 64 MiB are
/// fewer than 300,000.
const RECENT_MAX: usize = 1 << 20;
/// Maximum number of chains in one verification, which bounds its memory. A genuine log has far
/// fewer, because a node begins at most one chain each time it starts.
const CHAINS_MAX: usize = 100_000;
const FINDINGS_MAX: usize = 100;

/// Checks records against each other and against heads. Give it the heads first.
#[derive(Debug)]
pub struct Verifier {
    deletable_before: TimestampMs,
    /// The heads whose records have not been seen yet.
    heads: BTreeSet<Anchor>,
    head_times: BTreeMap<ChainId, TimestampMs>,
    chains: BTreeMap<ChainId, ChainState>,
    recent: RecentHashes,
    report: Report,
}

#[derive(Debug)]
struct ChainState {
    summary: ChainSummary,
    /// The end of a run of records whose numbers are below that of the chain's first record read.
    /// The run may have been stored again after retention deleted its originals. That is accepted
    /// only if the run continues with a repeat of the first record. Otherwise it is reported as out
    /// of order.
    early_run_end: Option<Anchor>,
    /// Whether the node is known to be running, so that another start counts as an unclean stop. A
    /// start record sets it. Any other record of `Kind::Node` clears it, and so does a record whose
    /// content an export omits, because that may have been a stop.
    is_running: bool,
}

/// Whether a record has been seen before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occurrence {
    First,
    Repeat,
}

/// The first halves of the most recent hashes. A hash covers the chain and the number of its record.
#[derive(Debug, Default)]
struct RecentHashes {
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
            recent: RecentHashes::default(),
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
                self.report_unreadable(format_args!("{position}: {error}"));
                return None;
            }
        };
        if !line.is_intact() {
            self.add_finding_at(Problem::Changed, line.head().anchor(), &position);
            return None;
        }

        match self.link(line.prev, line.head().anchor(), Some(&line.record), &position) {
            Occurrence::First => Some(line),
            Occurrence::Repeat => None,
        }
    }

    /// Reports stored data that could not be read.
    pub fn report_unreadable(&mut self, detail: impl Display) {
        self.add_finding(Finding::without_chain(Problem::Unreadable, detail));
    }

    /// Ends the verification of a whole log: every chain must reach its heads.
    #[must_use]
    pub fn finish(mut self) -> Report {
        // The heads are sorted, so the last head of each chain replaces the earlier ones.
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
            if let Some(Anchor { chain, seq, .. }) = state.early_run_end {
                self.add_finding(Finding::of(Problem::OutOfOrder, chain, seq, seq));
            }
            self.report.chains.push(state.summary);
        }

        // A changed record is not added to its chain, so it is also reported as missing. Keep only
        // the finding `Changed`.
        let place = |it: &Finding| (it.chain, it.first, it.last);
        let findings = &mut self.report.findings;
        let changed_places: Vec<_> =
            findings.iter().filter(|it| it.problem == Problem::Changed).map(place).collect();
        findings
            .retain(|it| it.problem == Problem::Changed || !changed_places.contains(&place(it)));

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
            None => self.add_finding(Finding::of(Problem::ChainMissing, chain, 1, seq)),
            Some(head) if head.seq < seq => {
                self.add_finding(Finding::of(Problem::TailCut, chain, head.seq + 1, seq));
            }
            Some(_) => {}
        }
    }

    /// Adds the record at `anchor`, whose hash is known to follow from `prev` and its body. `record`
    /// is its content, unless an export omits it.
    pub(crate) fn link(
        &mut self,
        prev: Hash,
        anchor: Anchor,
        record: Option<&Record>,
        position: &dyn Display,
    ) -> Occurrence {
        let is_new = self.recent.insert(anchor.hash);
        if !is_new {
            self.count_repeat(prev, anchor);
            return Occurrence::Repeat;
        }

        if self.has_records_of(anchor.chain) {
            self.continue_chain(prev, anchor, position);
        } else if self.chains.len() < CHAINS_MAX {
            self.start_chain(prev, anchor, position);
        } else {
            self.report_unreadable(format_args!(
                "{position}: there are more than {CHAINS_MAX} chains"
            ));
        }

        let is_confirmed = self.consume_heads(anchor, position);
        if let Some(ChainState { summary, is_running, .. }) = self.chains.get_mut(&anchor.chain) {
            if record.is_none_or(|record| record.kind == Kind::Node) {
                let is_start = record.and_then(|it| it.operation.as_deref()) == Some(Record::START);
                if is_start && *is_running {
                    self.report.unclean_stops += 1;
                }
                *is_running = is_start;
            }
            if is_confirmed {
                summary.confirmed = summary.confirmed.max(anchor.seq);
            }
            if let Some(record) = record {
                summary.records += 1;
                summary.last_record = summary.last_record.max(anchor.seq);
                summary.first_time.get_or_insert(record.time);
            }
        }

        if let Some(Record { kind: Kind::Lost, count, .. }) = record {
            self.report.lost = self.report.lost.saturating_add(count.unwrap_or(1));
        }
        Occurrence::First
    }

    fn count_repeat(&mut self, prev: Hash, anchor: Anchor) {
        self.report.repeats += 1;

        // If this repeats the chain's first record and directly follows `early_run_end`, that run
        // was stored again too, and is not out of order.
        if let Some(state) = self.chains.get_mut(&anchor.chain)
            && anchor.seq == state.summary.first
            && state.early_run_end.is_some_and(|run_end| run_end.hash == prev)
        {
            state.early_run_end = None;
        }
    }

    fn start_chain(&mut self, prev: Hash, anchor: Anchor, position: &dyn Display) {
        let Anchor { chain, seq, .. } = anchor;
        if seq == 1 && prev != Hash::ZERO {
            self.add_finding_at(Problem::Unlinked, anchor, position);
        } else if seq > 1 && chain.started >= self.deletable_before {
            self.add_finding(Finding::of(Problem::StartMissing, chain, 1, seq - 1));
        }

        let summary = ChainSummary {
            chain,
            first: seq,
            first_time: None,
            head: anchor,
            records: 0,
            last_record: 0,
            confirmed: 0,
        };
        self.chains.insert(chain, ChainState { summary, early_run_end: None, is_running: false });
    }

    fn continue_chain(&mut self, prev: Hash, anchor: Anchor, position: &dyn Display) {
        let state = self.chains.get_mut(&anchor.chain).expect("the caller has checked the chain");
        let ChainSummary { first, head, .. } = state.summary;
        if anchor.seq > head.seq {
            state.summary.head = anchor;
            if anchor.seq - 1 > head.seq {
                self.add_finding(Finding::of(
                    Problem::Missing,
                    anchor.chain,
                    head.seq + 1,
                    anchor.seq - 1,
                ));
            } else if prev != head.hash {
                self.add_finding_at(Problem::Unlinked, anchor, position);
            }
        } else if anchor.seq < first && anchor.chain.started < self.deletable_before {
            let run_end = state.early_run_end.replace(anchor);
            if let Some(run_end) = run_end
                && run_end.hash != prev
            {
                self.add_finding(Finding::of(
                    Problem::OutOfOrder,
                    anchor.chain,
                    run_end.seq,
                    run_end.seq,
                ));
            }
        } else if let Some(gap_index) = self.find_gap(anchor) {
            self.remove_from_gap(gap_index, anchor);
            self.add_finding_at(Problem::OutOfOrder, anchor, position);
        } else {
            self.add_finding_at(Problem::Conflict, anchor, position);
        }
    }

    /// The index of the finding that reported this record as missing.
    fn find_gap(&self, Anchor { chain, seq, .. }: Anchor) -> Option<usize> {
        self.report.findings.iter().position(|finding| {
            matches!(finding.problem, Problem::Missing | Problem::StartMissing)
                && finding.chain == Some(chain)
                && (finding.first..=finding.last).contains(&seq)
        })
    }

    /// Replaces the finding of a gap with the gaps before and after a record that was stored late.
    fn remove_from_gap(&mut self, gap_index: usize, Anchor { chain, seq, .. }: Anchor) {
        let gap = self.report.findings.remove(gap_index);
        if gap.first < seq {
            self.add_finding(Finding::of(gap.problem, chain, gap.first, seq - 1));
        }
        if seq < gap.last {
            self.add_finding(Finding::of(Problem::Missing, chain, seq + 1, gap.last));
        }
    }

    /// Removes the heads that have the record's number, and reports if one has another hash. Returns
    /// whether a head confirms the record.
    fn consume_heads(&mut self, anchor: Anchor, position: &dyn Display) -> bool {
        let is_confirmed = self.heads.remove(&anchor);
        if is_confirmed {
            self.report.heads_matched += 1;
        }

        let same_number = Anchor { hash: Hash::ZERO, ..anchor }..=Anchor {
            hash: Hash::from_bytes([0xff; 32]),
            ..anchor
        };
        let mismatch_count = self.heads.extract_if(same_number, |_| true).count();
        if mismatch_count > 0 {
            self.add_finding_at(Problem::HeadMismatch, anchor, position);
        }
        is_confirmed
    }

    pub(crate) fn add_finding_at(
        &mut self,
        problem: Problem,
        anchor: Anchor,
        position: &dyn Display,
    ) {
        let detail = Some(position.to_string());
        self.add_finding(Finding {
            detail,
            ..Finding::of(problem, anchor.chain, anchor.seq, anchor.seq)
        });
    }

    pub(crate) fn add_finding(&mut self, finding: Finding) {
        if self.report.findings.len() < FINDINGS_MAX {
            self.report.findings.push(finding);
        } else {
            self.report.findings_omitted += 1;
        }
    }
}

impl RecentHashes {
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
