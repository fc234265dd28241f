//! `quipu queue …`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};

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
    /// Starts a queue again at another position.
    ///
    /// It forgets its locks, acks and cancellations.
    #[command(after_help = "Examples:\n  quipu queue reset reviews --to @-1h --dry-run\n  \
        quipu queue reset reviews --to end    skip all unsettled records")]
    Reset {
        #[command(flatten)]
        queue: QueueName,
        /// The new start in each partition: start, end, an offset (42), its last n records (-10), a
        /// time (@2026-01-01T00:00Z) or a relative time (@-1h).
        #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
        to: String,
        /// Show the effect and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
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
        /// The ticket that `quipu pub` printed for --after or --at, or the event's position
        /// TOPIC/PARTITION@OFFSET.
        ticket: String,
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
