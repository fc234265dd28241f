//! Arguments of `quipu outbox`.

use clap::Subcommand;

use super::component::ComponentArgs;

/// `quipu outbox`.
#[derive(Debug, Subcommand)]
pub enum OutboxVerb {
    /// Prints the SQL that creates the table quipu_outbox and the relay's own tables.
    #[command(after_help = "Example:\n  quipu outbox schema | psql shop")]
    Schema,
    /// Publishes the rows of the table quipu_outbox, until it is stopped.
    ///
    /// Each published row moves to the table quipu_outbox_published. If several relays run, one is
    /// active and the others stand by.
    #[command(after_help = "Example:\n  quipu outbox run --postgres postgres://relay@db/shop")]
    Run {
        /// The database, as postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full. Other users can
        /// see a command line, so put a password into the variable or into $PGPASSWORD.
        #[arg(long, value_name = "URL", env = "QUIPU_POSTGRES", hide_env_values = true)]
        postgres: String,
        /// Reconnect if PostgreSQL does not respond for this long, and let a standby take over if
        /// this relay is silent for this long: 3s to 1h.
        #[arg(long, value_name = "DURATION", default_value = "20s")]
        timeout: String,
        /// Keep each published row for this long, for `quipu outbox republish`. It must exceed the
        /// age of any backup that you may restore.
        #[arg(long, value_name = "DURATION", default_value = "3d")]
        keep: String,
        #[command(flatten)]
        component: ComponentArgs,
    },
    /// Publishes rows again, after a restore or a recovery has lost their events.
    ///
    /// Stop the relays first. The command moves the rows back to quipu_outbox, with their ids and
    /// in their order, and the next relay publishes them. It exits with code 7 if some rows of that
    /// time are no longer kept.
    #[command(after_help = "Example:\n  \
        quipu outbox republish --postgres postgres://relay@db/shop --since 2026-12-28T14:00Z")]
    Republish {
        /// The database, as for `quipu outbox run`.
        #[arg(long, value_name = "URL", env = "QUIPU_POSTGRES", hide_env_values = true)]
        postgres: String,
        /// The rows that were published from this time on: a time with a zone, an age (2h), or all.
        #[arg(long, allow_hyphen_values = true, value_name = "TIME")]
        since: String,
        /// Only the rows that name this topic or alias; may be repeated.
        #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',')]
        topics: Vec<String>,
        /// Fail if PostgreSQL has not moved all rows within this time: 3s to 1h.
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        timeout: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}
