//! `quipu audit verify`. Its notes say what a successful verification shows, and what it does not.

use std::collections::BTreeSet;
use std::path::Path;

use quipu_audit::export::Header;
use quipu_audit::{Anchor, ChainSummary, FileVerifier, Finding, Hash, Problem, Report};
use serde::Serialize;

use super::acts::{self, Act, Acts};
use super::file;
use super::log::{self, Verified};
use crate::args::{AuditVerifyArgs, Format, Global};
use crate::escape::escaped;
use crate::exit::{FAILED, Failure};
use crate::{connect, output, start_point};

/// The result of a verification. Field names are those of `-o json`.
#[derive(Default, Serialize)]
struct Verdict {
    is_intact: bool,
    /// Whether every record is covered by a head that was stored apart from the records. For the
    /// cluster, the heads in its metadata count.
    is_confirmed: bool,
    #[serde(flatten)]
    report: Report,
    export: Option<Header>,
    checksum: Option<Hash>,
    acts: Vec<Act>,
    notes: Vec<String>,
}

pub(super) fn run(global: &Global, args: &AuditVerifyArgs) -> anyhow::Result<()> {
    let heads = file::heads(&args.heads)?;
    let mut verdict = match &args.file {
        Some(path) => verify_file(path, heads)?,
        None => cluster_verdict(verify_cluster(global, heads)?, !args.heads.is_empty()),
    };
    if args.against_cluster && verdict.report.findings.is_empty() {
        verdict.compare_with_cluster(global)?;
    }

    verdict.is_intact = verdict.report.findings.is_empty();
    if !verdict.is_intact {
        verdict.acts.clear();
        verdict.is_confirmed = false;
        if verdict.report.findings.iter().any(|it| it.problem == Problem::Unconfirmed) {
            let text = "records that no head covers may be genuine or forged. A head confirms \
                        them only if it was saved after them and before the export. Use the heads \
                        in the nodes' logs, or ask for an export with --until and the time at \
                        which your last heads were saved";
            verdict.notes.push(text.to_owned());
        }
    } else if args.file.is_some() {
        verdict.explain_file();
    }

    if verdict.report.lost > 0 {
        let lost = verdict.report.lost;
        verdict
            .notes
            .push(format!("the nodes reported that they could not store {lost} record(s)"));
    }
    if verdict.report.unclean_stops > 0 {
        verdict.notes.push(format!(
            "the log shows {} unclean stop(s) of a node, such as a crash; the last records before \
             each may be missing: see `quipu audit tail --kind node`",
            verdict.report.unclean_stops
        ));
    }

    // The exit code must not depend on whether the output was read.
    if let Err(error) = verdict.print(global.output)
        && !error.is::<output::ReaderGone>()
    {
        return Err(error);
    }
    verdict.conclude()
}

fn verify_cluster(global: &Global, heads: BTreeSet<Anchor>) -> anyhow::Result<Verified> {
    connect::block_on(async {
        let client = connect::client(global).await?;
        log::verify(&client, heads, |_| {}).await
    })
}

fn cluster_verdict(verified: Verified, has_heads: bool) -> Verdict {
    let mut notes = verified.remarks();
    let report = verified.report;
    if report.findings.is_empty() {
        let trimmed_chains = report.chains.iter().filter(|chain| chain.first > 1).count();
        if trimmed_chains > 0 {
            notes.push(format!(
                "{trimmed_chains} chain(s) start after record 1; retention can explain that, but \
                 a removal of further records at their start would look the same: check the \
                 column SINCE"
            ));
        }
        if !report.heads_not_compared.is_empty() {
            let count = report.heads_not_compared.len();
            notes.push(format!("{count} head(s) were not compared: their records are deleted"));
        }
        if !has_heads {
            let text = "records that were rewritten together with the metadata are detected only \
                        with --heads";
            notes.push(text.to_owned());
        }
    }
    Verdict { is_confirmed: is_covered(&report), report, notes, ..Verdict::default() }
}

fn verify_file(path: &Path, heads: BTreeSet<Anchor>) -> anyhow::Result<Verdict> {
    let mut verifier = FileVerifier::new(heads);
    let mut acts = Acts::default();
    file::for_each_line(path, |bytes| {
        if let Some(line) = verifier.push(bytes) {
            acts.add(verifier.events(), &line.record);
        }
        Ok(())
    })?;

    let export = verifier.header().cloned();
    let checksum = verifier.checksum();
    let report = verifier.finish();
    if export.is_none() && report.chains.is_empty() && report.findings.is_empty() {
        return Err(Failure::with_code(FAILED, format!("{} is empty", path.display())));
    }

    let remarks = export.iter().flat_map(|header| &header.remarks);
    Ok(Verdict {
        notes: remarks.map(|remark| format!("the exporter remarked: {remark}")).collect(),
        is_confirmed: is_covered(&report),
        acts: acts.into_list(),
        report,
        export,
        checksum,
        is_intact: false,
    })
}

fn is_covered(report: &Report) -> bool {
    report.heads_matched > 0 && report.chains.iter().all(|it| it.confirmed >= it.last_record)
}

impl Verdict {
    /// Checks the file against the cluster's audit log. Comparing the last record of each chain is
    /// enough, because its hash covers all earlier records.
    fn compare_with_cluster(&mut self, global: &Global) -> anyhow::Result<()> {
        let heads = self.report.chains.iter().map(|chain| chain.head).collect();
        let Report { findings, findings_omitted, heads_not_compared, .. } =
            verify_cluster(global, heads)?.report;

        self.report.findings = findings;
        for finding in &mut self.report.findings {
            finding.detail.get_or_insert_with(|| "in the cluster".to_owned());
        }
        self.report.findings_omitted = findings_omitted;

        for summary in &mut self.report.chains {
            if heads_not_compared.contains(&summary.head) {
                self.report.findings.push(Finding {
                    problem: Problem::Unconfirmed,
                    chain: Some(summary.chain),
                    first: summary.first,
                    last: summary.head.seq,
                    detail: Some("the cluster does not have the last of them".to_owned()),
                });
            } else if self.report.findings.is_empty() {
                summary.confirmed = summary.head.seq;
            }
        }
        self.is_confirmed = true;
        Ok(())
    }

    fn explain_file(&mut self) {
        let mut note = |text: &str| self.notes.push(text.to_owned());
        if !self.is_confirmed {
            note(
                "a forger can recompute all hashes of a file; to rule that out, compare it with \
                 heads from another source (--heads) or with the cluster (--against-cluster)",
            );
        }

        let Some(header) = &self.export else {
            if self.report.chains.iter().any(|chain| chain.first > 1) {
                note("the file starts after record 1; earlier records were not checked");
            }
            note("records that were removed from its end are detected only by a later head");
            return;
        };

        note(
            "an export cannot show that it is complete: the exporter chose its chains and which \
             records have content",
        );
        if header.correlation.is_some() || !self.acts.is_empty() {
            note(
                "that the listed events have the correlation id is the exporter's statement, as are \
                 their ids and types",
            );
        }
    }

    fn print(&self, format: Format) -> anyhow::Result<()> {
        let chains = &self.report.chains;
        match format {
            Format::Json => output::json(self),
            // The heads of a damaged log must not be saved for later comparisons.
            Format::Raw | Format::Table if !self.is_intact => Ok(()),
            Format::Raw => chains.iter().try_for_each(|it| output::line(&it.head.to_string())),
            Format::Table => {
                if let Some(header) = &self.export {
                    output::line(&title(header))?;
                    output::line("")?;
                }
                if !self.acts.is_empty() {
                    acts::print_table(&self.acts)?;
                    output::line("")?;
                }
                let names = ["node", "since", "first", "records", "confirmed to", "head"];
                output::table(&names, chains.iter().map(row))
            }
        }
    }

    fn conclude(&self) -> anyhow::Result<()> {
        let Report { chains, findings, findings_omitted, repeats, .. } = &self.report;
        for finding in findings {
            output::note(&escaped(&finding.to_string()));
        }
        for note in &self.notes {
            output::note(&format!("note: {}", escaped(note)));
        }

        if !self.is_intact {
            let count = u64::try_from(findings.len())? + findings_omitted;
            return Err(Failure::with_code(
                FAILED,
                format!("verification found {count} defect(s)"),
            ));
        }

        let records: u64 = chains.iter().map(|chain| chain.records).sum();
        let mut text =
            format!("{records} record(s) in {} chain(s) match their hashes", chains.len());
        if self.is_confirmed {
            text.push_str(", and are confirmed by heads");
        }
        if *repeats > 0 {
            text.push_str(&format!("; {repeats} exact repeat(s) were ignored"));
        }
        if let Some(checksum) = self.checksum {
            text.push_str(&format!("; the checksum is {checksum}"));
        }
        output::note(&text);
        Ok(())
    }
}

fn title(Header { cluster, created, correlation, since, until, .. }: &Header) -> String {
    let mut parts = vec![format!("export of cluster {cluster} at {}", start_point::time(*created))];
    if let Some(id) = correlation {
        parts.push(format!("correlation id {id}"));
    }
    if let Some(time) = since {
        parts.push(format!("since {}", start_point::time(*time)));
    }
    if let Some(time) = until {
        parts.push(format!("until {}", start_point::time(*time)));
    }
    parts.join(", ")
}

fn row(chain: &ChainSummary) -> Vec<String> {
    vec![
        chain.chain.node.to_string(),
        chain.first_time.map_or_else(|| "-".to_owned(), start_point::time),
        chain.first.to_string(),
        chain.records.to_string(),
        if chain.confirmed == 0 { "-".to_owned() } else { chain.confirmed.to_string() },
        chain.head.to_string(),
    ]
}
