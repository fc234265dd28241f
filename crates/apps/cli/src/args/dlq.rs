//! `quipu dlq …`.

use clap::{Args, Subcommand};

/// `quipu dlq …`.
#[derive(Debug, Subcommand)]
pub enum DlqVerb {
    /// Lists dead-letter topics and the number of open dead letters in each.
    #[command(alias = "ls")]
    List,
    /// Shows the open dead letters of a topic, with their origin and their error.
    #[command(after_help = "Examples:\n  quipu dlq show fees.dlq\n  \
        quipu dlq show fees.dlq --error-type Timeout -n 5 -o json")]
    Show(DeadLetterArgs),
    /// Republishes open dead letters as their original events.
    ///
    /// They are then settled: they no longer count as open.
    #[command(after_help = "Examples:\n  quipu dlq redrive fees.dlq\n  \
        quipu dlq redrive fees.dlq --letter 0@17\n  \
        quipu dlq redrive fees.dlq --group sms-service-2\n  \
        quipu dlq redrive fees.dlq --to-topic fees.checked\n  \
        quipu dlq redrive failures --source fees --source fines")]
    Redrive {
        /// Selects the dead letters.
        #[command(flatten)]
        letters: DeadLetterArgs,
        /// Accept this original topic; may be repeated. Any writer of a dead letter can forge its
        /// origin, so without this flag only T is accepted, and only in the topic T.dlq. With
        /// access control, T must then also still have the same event.
        #[arg(long = "source", value_name = "TOPIC")]
        sources: Vec<String>,
        /// Send the events to this topic instead of their original one, for all of its consumers.
        #[arg(long, value_name = "TOPIC")]
        to_topic: Option<String>,
        /// Send the events for this group or queue instead of the one that dead-lettered them.
        #[arg(long, conflicts_with = "to_topic")]
        group: Option<String>,
        /// Send the events for all groups and queues that read the topic.
        #[arg(long, conflicts_with_all = ["to_topic", "group"])]
        for_all: bool,
        /// Include dead letters that have already been redriven three times.
        #[arg(long)]
        again: bool,
        /// Show the selected dead letters, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Settles open dead letters without sending them.
    ///
    /// They no longer count as open, but stay in the topic until retention removes them.
    #[command(after_help = "Example:\n  quipu dlq discard fees.dlq --error-type ParseIntError")]
    Discard {
        /// Selects the dead letters.
        #[command(flatten)]
        letters: DeadLetterArgs,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// A selection of dead letters.
#[derive(Debug, Args)]
pub struct DeadLetterArgs {
    /// The dead-letter topic.
    pub topic: String,
    /// Only this dead letter; may be repeated.
    #[arg(long = "letter", value_name = "PARTITION@OFFSET")]
    pub letters: Vec<String>,
    /// Only dead letters whose error type contains this text.
    #[arg(long, value_name = "TEXT")]
    pub error_type: Option<String>,
    /// At most this many dead letters, oldest first.
    #[arg(short = 'n', long, value_name = "N")]
    pub count: Option<usize>,
}
