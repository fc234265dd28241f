//! `quipu queue …`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand, ValueEnum};
use quipu_types::queue::EntryState;

/// `quipu queue …`.
#[derive(Debug, Subcommand)]
pub enum QueueVerb {
    /// Creates a queue on a topic. It may already exist, if it has the given settings.
    #[command(after_help = "Examples:\n  quipu queue create reviews --topic permits\n  \
        quipu queue create billing --topic fees --order key --lock 2m --from end")]
    Create {
        /// Name of the queue.
        name: String,
        /// The topic whose records it delivers.
        #[arg(long)]
        topic: String,
        /// Where to start in each partition: start, end, an offset (42), its last n records (-10),
        /// a time (@2026-01-01T00:00Z) or a relative time (@-1h). Default: start. It is required to
        /// create a deleted queue again.
        #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
        from: Option<String>,
        /// With `key`, a record waits until the earlier records of its key are settled. It cannot
        /// be changed later. Default: none.
        #[arg(long, value_parser = ["none", "key"])]
        order: Option<String>,
        /// Deliver only events of this type; may be repeated. It cannot be changed later. Default:
        /// all records.
        #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
        types: Vec<String>,
        #[command(flatten)]
        settings: QueueSettingArgs,
        /// Validate the queue and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Changes the given settings of a queue.
    #[command(after_help = "Example:\n  quipu queue set reviews --lock 5m --max-deliveries 10")]
    Set {
        #[command(flatten)]
        queue: QueueName,
        #[command(flatten)]
        settings: QueueSettingArgs,
        /// Validate the settings and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Lists queues, with the number of records in each state.
    #[command(alias = "ls", after_help = "Example:\n  quipu queue list --topic permits")]
    List {
        /// Only the queues of this topic.
        #[arg(long)]
        topic: Option<String>,
    },
    /// Shows why the records of a queue wait, its oldest records, and its settings.
    ///
    /// With -o raw, only the number of unsettled records is printed. Exits with code 5 if a
    /// partition was not reported.
    #[command(after_help = "Example:\n  quipu queue describe reviews")]
    Describe(QueueName),
    /// Lists the unsettled records of a queue, by partition and offset.
    ///
    /// With -o raw, only their positions are printed.
    #[command(after_help = "Examples:\n  quipu queue records mail --key north --state blocked\n  \
        quipu queue records mail 0@100.. -n 1000 -o json")]
    Records {
        #[command(flatten)]
        records: QueueRecords,
        /// Stop after this many records; 100 by default.
        #[arg(long, short = 'n', value_name = "N")]
        count: Option<usize>,
    },
    /// Removes records from a queue without handling them. They stay in the topic.
    ///
    /// A reset does not deliver them again. Exits with code 6 if records stay because they are
    /// locked.
    #[command(after_help = "Examples:\n  quipu queue drop mail 0@42\n  \
        quipu queue drop mail 0@100..9000 --key north --dry-run")]
    Drop(QueueRemoval),
    /// Moves records from a queue to its dead-letter topic. No receiver needs to run.
    ///
    /// An interruption loses no record. Exits with code 6 if records stay because they are locked.
    #[command(after_help = "Examples:\n  quipu queue dead-letter mail 0@42 --locked\n  \
        quipu queue dead-letter mail --state retrying --reason 'the tenant has left'")]
    DeadLetter {
        #[command(flatten)]
        removal: QueueRemoval,
        /// The error message of the dead letters.
        #[arg(long, default_value = quipu_insight::queues::revise::DEFAULT_REASON)]
        reason: String,
    },
    /// Ends the delay or the pause of records, so that they are delivered now.
    ///
    /// A record never overtakes an earlier one of its key, and a later cancel does not recall it.
    #[command(after_help = "Examples:\n  quipu queue run reminders 0@42\n  \
        quipu queue run mail --state retrying    retry now, after an outage")]
    Run {
        #[command(flatten)]
        records: QueueRecords,
        #[command(flatten)]
        consent: QueueConsent,
    },
    /// Drops all records of a queue that are due. They stay in the topic.
    ///
    /// This includes locked records, but not those that are published after the counts are shown.
    #[command(after_help = "Examples:\n  quipu queue purge mail --dry-run\n  \
        quipu queue purge reminders --delayed")]
    Purge {
        #[command(flatten)]
        queue: QueueName,
        /// Also drop the records that are not due yet.
        #[arg(long)]
        delayed: bool,
        #[command(flatten)]
        consent: QueueConsent,
    },
    /// Delivers the settled records from a position on again.
    ///
    /// It discards nothing, and does not deliver records that were cancelled or dropped.
    #[command(after_help = "Examples:\n  quipu queue reset reviews --to @-1h --dry-run\n  \
        quipu queue reset reviews --to start")]
    Reset {
        #[command(flatten)]
        queue: QueueName,
        /// The first record to replay in each partition: start, an offset (42), its last n records
        /// (-10), a time (@2026-01-01T00:00Z) or a relative time (@-1h).
        #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
        to: String,
        #[command(flatten)]
        consent: QueueConsent,
    },
    /// Deletes a queue. Its records stay in the topic.
    ///
    /// Its services stop, and do not start until `quipu queue create --from` creates it again.
    #[command(after_help = "Example:\n  quipu queue delete reviews --topic permits")]
    Delete {
        #[command(flatten)]
        queue: QueueName,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Withdraws a delayed event from every queue of its topic.
    ///
    /// Exits with code 6 if it is too late.
    #[command(after_help = "Example:\n  ticket=$(quipu pub reminders '{}' --after 72h -o raw)\n  \
        quipu queue cancel $ticket")]
    Cancel {
        /// The ticket that `quipu pub` printed for --after or --at. With the permission delete, also
        /// a position such as fees/0@42, or a range such as fees/0@100..9000, which excludes its end.
        ticket: String,
        /// Do not ask for confirmation of a range.
        #[arg(long, short)]
        yes: bool,
    },
}

/// An existing queue.
#[derive(Debug, Args)]
pub struct QueueName {
    /// Name of the queue.
    pub name: String,
    /// Its topic. Required only if several topics have a queue with this name.
    #[arg(long)]
    pub topic: Option<String>,
}

/// The unsettled records of a queue that match all of the given conditions.
#[derive(Debug, Args)]
pub struct QueueRecords {
    #[command(flatten)]
    pub queue: QueueName,
    /// Only these records, by partition and offset: 0@42, 0@100..9000 (without 9000) or 0@100..
    /// (to the end).
    #[arg(value_name = "POSITION")]
    pub positions: Vec<String>,
    /// Only the records with this key.
    #[arg(long, short)]
    pub key: Option<String>,
    /// Only the records in this state.
    #[arg(long, value_enum)]
    pub state: Option<QueueRecordState>,
}

/// The values of `--state`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum QueueRecordState {
    /// In the log, behind the ready records.
    Backlog,
    /// Waiting for a receiver.
    Ready,
    /// Held by a receiver.
    Locked,
    /// Not due yet.
    Delayed,
    /// Waiting for the end of a pause.
    Retrying,
    /// Behind an earlier record with the same key.
    Blocked,
}

impl From<QueueRecordState> for EntryState {
    fn from(state: QueueRecordState) -> Self {
        match state {
            QueueRecordState::Backlog => Self::Backlog,
            QueueRecordState::Ready => Self::Ready,
            QueueRecordState::Locked => Self::Locked,
            QueueRecordState::Delayed => Self::Delayed,
            QueueRecordState::Retrying => Self::Retrying,
            QueueRecordState::Blocked => Self::Blocked,
        }
    }
}

/// The records to drop or to dead-letter.
#[derive(Debug, Args)]
pub struct QueueRemoval {
    #[command(flatten)]
    pub records: QueueRecords,
    /// Also remove the records that a receiver holds. Their handlers are not stopped.
    #[arg(long)]
    pub locked: bool,
    #[command(flatten)]
    pub consent: QueueConsent,
}

/// Whether to change the records of a queue after the counts are shown.
#[derive(Clone, Copy, Debug, Args)]
pub struct QueueConsent {
    /// Show the effect and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

/// The settings that can change.
#[derive(Debug, Args)]
pub struct QueueSettingArgs {
    /// How long a received record is hidden from other receivers: 1s to 12h. Initially 30s.
    #[arg(long, value_name = "DURATION")]
    lock: Option<String>,
    /// Deliveries until a record becomes a dead letter: 1 to 1000, or unlimited. Initially 5.
    #[arg(long, value_name = "N")]
    max_deliveries: Option<String>,
    /// The pause after a record's first failure. It doubles with each further one. Initially 1s.
    #[arg(long, value_name = "DURATION")]
    first_pause: Option<String>,
    /// The limit of that pause. Initially 1m.
    #[arg(long, value_name = "DURATION")]
    longest_pause: Option<String>,
    /// The topic for dead letters. Initially {topic}.dlq.
    #[arg(long, value_name = "TEMPLATE")]
    dead_letters: Option<String>,
}

impl QueueSettingArgs {
    /// The settings that were given, by key.
    pub(crate) fn into_map(self) -> BTreeMap<String, String> {
        let settings = [
            ("lock", self.lock),
            ("max-deliveries", self.max_deliveries),
            ("first-pause", self.first_pause),
            ("longest-pause", self.longest_pause),
            ("dead-letters", self.dead_letters),
        ];
        settings.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }
}
