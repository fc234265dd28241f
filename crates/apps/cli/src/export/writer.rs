//! Writes the records of any source as an export.

use std::collections::HashSet;
use std::io::{self, BufWriter, Write};

use anyhow::Context;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_client::Record;
use quipu_insight::decode::{SchemaKey, schemas_of};
use quipu_insight::document::Document;
use serde::Serialize;

use super::file::{Control, Schema, VERSION};
use crate::{output, subscribe};

/// Bounds the cache of failed lookups, because arbitrary bytes can look like schema ids.
const UNKNOWN_SCHEMAS_MAX: usize = 100_000;

pub(super) struct Writer<'a> {
    out: BufWriter<&'a mut dyn Write>,
    written_schemas: HashSet<SchemaKey>,
    unknown_schemas: HashSet<SchemaKey>,
    bar: ProgressBar,
    counts: Counts,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) records: u64,
    pub(super) undecodable: u64,
    /// The parts of a backup that `--skip-damaged` has skipped.
    pub(super) losses: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn start(
        out: &'a mut dyn Write,
        topic: &str,
        partitions: u32,
    ) -> anyhow::Result<Self> {
        let style =
            ProgressStyle::with_template("{bar:30} {human_pos}/{human_len} records  {eta}")?;
        let mut writer = Self {
            out: BufWriter::with_capacity(1 << 16, out),
            written_schemas: HashSet::new(),
            unknown_schemas: HashSet::new(),
            bar: ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear),
            counts: Counts::default(),
        };
        writer.write_line(&Control::Export {
            version: VERSION,
            topic: topic.to_owned(),
            partitions,
        })?;
        Ok(writer)
    }

    /// Adds an estimate of the coming records to the progress bar.
    pub(super) fn expect_records(&self, records: u64) {
        self.bar.inc_length(records);
    }

    /// Writes a record, after the schemas that it is the first to name.
    pub(super) async fn write_record(
        &mut self,
        record: &Record,
        find_schema: impl AsyncFn(SchemaKey) -> anyhow::Result<Option<Schema>>,
    ) -> anyhow::Result<()> {
        for key in schemas_of(record) {
            if self.written_schemas.contains(&key) || self.unknown_schemas.contains(&key) {
                continue;
            }
            if let Some(schema) = find_schema(key).await? {
                let id = match key {
                    SchemaKey::Id(_) => schema.id,
                    SchemaKey::Guid(_) => None,
                };
                self.write_line(&Control::Schema(Schema { id, ..schema }))?;
                self.written_schemas.insert(key);
            } else {
                self.unknown_schemas.insert(key);
                if self.unknown_schemas.len() > UNKNOWN_SCHEMAS_MAX {
                    self.unknown_schemas.clear();
                }
            }
        }

        self.counts.records += 1;
        self.bar.inc(1);
        // Lets Ctrl-C interrupt a source that always has a record ready.
        tokio::task::coop::consume_budget().await;
        self.write_line(&Document::exact(record))
    }

    /// Reports a batch that cannot be decoded.
    pub(super) fn skip_batch(&mut self, why: &str) {
        self.bar.suspend(|| subscribe::report_skipped(why));
        self.counts.undecodable += 1;
    }

    pub(super) fn finish(mut self) -> anyhow::Result<Counts> {
        self.write_line(&Control::End { records: self.counts.records })?;
        check_write(self.out.flush())?;
        Ok(self.counts)
    }

    fn write_line(&mut self, line: &impl Serialize) -> anyhow::Result<()> {
        check_write(serde_json::to_writer(&mut self.out, line).map_err(io::Error::from))?;
        check_write(self.out.write_all(b"\n"))
    }
}

pub(super) fn check_write(outcome: io::Result<()>) -> anyhow::Result<()> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(output::ReaderGone.into()),
        outcome => outcome.context("cannot write the export; check the disk and its free space"),
    }
}
