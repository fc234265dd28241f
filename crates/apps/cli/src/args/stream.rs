//! `quipu stream …`.

use std::num::NonZeroUsize;

use clap::{Args, Subcommand};
use quipu_types::stream::{Expected, Phase};

/// `quipu stream …`.
#[derive(Debug, Subcommand)]
pub enum StreamVerb {
    /// Appends up to 1,000 events to a stream, all or none.
    ///
    /// Exits with code 6 if --expect does not hold. With -o raw, only the last revision is printed.
    #[command(after_help = "Examples:\n  quipu topic create patients --config streams=on\n  \
        quipu stream append patients 7f3a '{\"ward\":3}' --type PatientAdmitted --expect no-stream\n  \
        quipu stream append patients 7f3a --type VitalsTaken --id import-1 < vitals.jsonl")]
    Append(AppendArgs),
    /// Prints the events of a stream in order, with their revisions and authors.
    ///
    /// Exits with code 3 if the stream does not exist or is deleted.
    #[command(after_help = "Examples:\n  quipu stream read patients 7f3a\n  \
        quipu stream read patients 7f3a --from last -o json")]
    Read {
        #[command(flatten)]
        name: StreamName,
        /// The first revision to print, `start` or `last`.
        #[arg(long, allow_hyphen_values = true, value_name = "REVISION", default_value = "start")]
        from: String,
        /// Stop after this many events.
        #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
    },
    /// Lists the streams that have a label, the oldest first.
    #[command(
        alias = "ls",
        after_help = "Examples:\n  quipu stream list patients --phase open,stuck --older 30d\n  \
        quipu stream list patients --word ward=3 -o json"
    )]
    List {
        #[command(flatten)]
        filter: StreamFilter,
        #[command(flatten)]
        page: ListPage,
    },
    /// Counts the streams that have a label, by its phase and text.
    ///
    /// With -o raw, only the total is printed.
    #[command(after_help = "Example:\n  quipu stream count patients --tenant north")]
    Count(StreamFilter),
    /// Ends a stream permanently.
    ///
    /// Its name cannot be used again, and its events stay in the topic.
    #[command(after_help = "Example:\n  quipu stream delete patients 7f3a --expect 12")]
    Delete {
        #[command(flatten)]
        name: StreamName,
        /// The condition: any, no-stream, exists, or the revision of the stream's last event.
        #[arg(long, value_name = "HEAD", default_value = "exists")]
        expect: Expected,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// A stream of a store.
#[derive(Debug, Args)]
pub struct StreamName {
    /// A topic with streams=on.
    pub store: String,
    /// Name of the stream, which is the key of its events.
    pub stream: String,
}

/// The conditions that a stream must meet.
#[derive(Debug, Args)]
pub struct StreamFilter {
    /// A topic with streams=on.
    pub store: String,
    /// Only streams in one of these phases: open, stuck, closed.
    #[arg(long = "phase", value_name = "PHASE", value_delimiter = ',', value_parser = phase)]
    pub phases: Vec<Phase>,
    /// Only streams whose label has this word; may be repeated.
    #[arg(long = "word", value_name = "WORD")]
    pub words: Vec<String>,
    /// Only streams whose name starts with this.
    #[arg(long)]
    pub prefix: Option<String>,
    /// Only streams whose first event has this tenant.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Only streams whose first event is at least this old, such as 30m or 7d.
    #[arg(long, value_name = "DURATION")]
    pub older: Option<String>,
    /// Only streams whose next event is more than 5 minutes late.
    #[arg(long)]
    pub overdue: bool,
}

fn phase(text: &str) -> Result<Phase, &'static str> {
    Phase::named(text).ok_or("expected open, stuck or closed")
}

/// One page of a list of streams or instances.
#[derive(Debug, Args)]
pub struct ListPage {
    /// List at most this many; 100 by default.
    #[arg(short = 'n', long, value_name = "N")]
    pub count: Option<NonZeroUsize>,
    /// Continue the list that printed this cursor. Pass the same filters.
    #[arg(long, allow_hyphen_values = true)]
    pub cursor: Option<String>,
}

impl ListPage {
    pub(crate) fn limit(&self) -> usize {
        self.count.map_or(100, NonZeroUsize::get)
    }
}

/// `quipu stream append`.
#[derive(Debug, Args)]
pub struct AppendArgs {
    #[command(flatten)]
    pub name: StreamName,
    /// The events. If there is none, or only `-`, one is read per line from standard input.
    pub events: Vec<String>,
    /// Type of every event, as for `quipu pub`.
    #[arg(long = "type", value_name = "TYPE")]
    pub event_type: Option<String>,
    /// The condition: any, no-stream, exists, or the revision of the stream's last event.
    #[arg(long, value_name = "HEAD", default_value = "any")]
    pub expect: Expected,
    /// Id of the first event; the next get ID.2, ID.3 and so on. Repeating the command then stores
    /// nothing twice. Default: new ids.
    #[arg(long)]
    pub id: Option<String>,
    /// Tenant of every event.
    #[arg(long)]
    pub tenant: Option<String>,
    /// A header, name=value; may be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    pub headers: Vec<String>,
    /// Store the bytes as they are, even if the store has a schema.
    #[arg(long)]
    pub no_encode: bool,
}
