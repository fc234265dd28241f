//! The command line: subcommands, flags and their help.

mod archive;
mod audit;
mod backup;
mod catalog;
mod cluster;
mod component;
mod dlq;
mod doctor;
mod erase;
mod events;
mod export;
mod flow;
mod group;
pub mod help;
mod issuer;
mod kubernetes;
mod local;
mod node;
mod outbox;
mod queue;
mod quota;
mod recover;
mod rules;
mod schema;
mod security;
mod sink;
mod slips;
mod stream;
mod top;
mod topic;
mod trace;
mod transaction;
mod unused;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use quipu_types::{LogIndex, ShardId};

pub use archive::ArchiveVerb;
pub use audit::{AuditExportArgs, AuditPeriod, AuditTailArgs, AuditVerb, AuditVerifyArgs};
pub use backup::{BackupKey, BackupLocation, BackupVerb, KeepArgs, RestoreArgs};
pub use catalog::CatalogVerb;
pub use cluster::{
    ApplyArgs, ClusterVerb, ExportArgs, FinalizeArgs, LeaderRacksVerb, NameRuleVerb, ScaleArgs,
    UpgradeVerb,
};
pub use component::ComponentArgs;
pub use dlq::{DeadLetterArgs, DlqVerb};
pub use doctor::DoctorArgs;
pub use erase::{EraseArgs, EraseVerb, SaveErasureArgs};
pub use events::{BenchArgs, PubArgs, RangeArgs, ReplayArgs, SubArgs};
pub use export::{ImportArgs, TopicExportArgs};
pub use flow::{FlowVerb, InstanceFilter, InstanceId, InstanceTargets, InstancesArgs, StartArgs};
pub use group::{GroupVerb, ResetArgs};
pub use issuer::{IssuerArgs, IssuerVerb, UserGroupVerb};
pub use kubernetes::{InitPodArgs, KubernetesVerb};
pub use local::{DevArgs, LocalNode, LocalVerb};
pub use node::{DecommissionArgs, DrainArgs, HealthArgs, LogLevelArgs, NodeLeave, NodeVerb};
pub use outbox::OutboxVerb;
pub use queue::{
    QueueConsent, QueueName, QueueRecordState, QueueRecords, QueueRemoval, QueueSettingArgs,
    QueueVerb,
};
pub use quota::{QuotaLimitArgs, QuotaTargetArgs, QuotaVerb};
pub use recover::RecoverArgs;
pub use rules::{RulesRunArgs, RulesVerb};
pub use schema::{SchemaFile, SchemaScope, SchemaVerb};
pub use security::{
    AccessVerb, CaDir, CertVerb, Credentials, Deletion, IssueArgs, RoleVerb, Roles, TokenVerb,
    UserVerb,
};
pub use sink::SinkVerb;
pub use stream::{AppendArgs, ListPage, StreamFilter, StreamName, StreamVerb};
pub use top::TopArgs;
pub use topic::{PartitionVerb, PolicyVerb, ShardVerb, TopicVerb};
pub use trace::{FindArgs, SearchArgs, TraceArgs};
pub use transaction::TransactionVerb;

/// The default directory for local clusters.
pub const LOCAL_DIR: &str = ".quipu";

/// Quipu: a replicated event log.
#[derive(Debug, Parser)]
#[command(name = "quipu", version, max_term_width = 100)]
#[command(after_help = "Quick start:
  quipu dev                          run one node; its data is deleted on exit
  quipu topic create fees            in another terminal: create a topic
  quipu pub fees '{\"amount\":120}'    publish an event
  quipu sub fees --from start        follow the topic from its first event")]
pub struct Invocation {
    /// Flags that apply to every subcommand.
    #[command(flatten)]
    pub global: Global,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

impl Invocation {
    /// Parses a command line, together with the environment variables of this process.
    ///
    /// # Errors
    /// A usage error, or the help text that was requested.
    pub fn of<W>(arguments: impl IntoIterator<Item = W>) -> Result<Self, clap::Error>
    where
        W: Into<OsString> + Clone,
    {
        Self::with_version(env!("CARGO_PKG_VERSION"), arguments)
    }

    /// Like [`Self::of`], with the text that `--version` prints.
    pub fn with_version<W>(
        version: &'static str,
        arguments: impl IntoIterator<Item = W>,
    ) -> Result<Self, clap::Error>
    where
        W: Into<OsString> + Clone,
    {
        let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
        let program = || help::program().version(version);
        let matches = match program().try_get_matches_from(&arguments) {
            // clap prints the help only if there are no arguments, and counts an environment
            // variable as an argument. Parse again without the variables to get the help.
            Err(error) if error.kind() == ErrorKind::MissingSubcommand => {
                program().mut_args(|arg| arg.env(None)).try_get_matches_from(&arguments)
            }
            parsed => parsed.map_err(|error| slips::with_tip(error, &program(), &arguments)),
        }?;
        if matches.subcommand_name() == Some(help::CONNECTION) {
            return Self::of(["quipu", "help", help::CONNECTION]);
        }

        let mut invocation = Self::from_arg_matches(&matches)?;
        invocation.global.select_cluster(&matches)?;
        unused::reject(&matches, invocation.global.output)?;
        Ok(invocation)
    }
}

/// Flags that apply to every subcommand.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// Nodes to connect to, as host:port,host:port, or quipus://host:port,… for TLS. Default: the
    /// current context, else 127.0.0.1:9192.
    #[arg(long, global = true, env = "QUIPU_SERVERS", value_name = "ADDRESSES")]
    pub servers: Option<String>,
    /// Context to use. Overrides the current context and $QUIPU_SERVERS.
    #[arg(long, global = true, env = "QUIPU_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// table, json, or raw (only names or values).
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    #[arg(value_name = "FORMAT", hide_possible_values = true, display_order = 100)]
    pub output: Format,
    /// `--servers …` or `--context …`, if one was given on the command line.
    #[arg(skip)]
    cluster_flag: Option<String>,
    /// TLS and login.
    #[command(flatten)]
    pub credentials: Credentials,
}

/// Subcommands that appear in hints and connect to a cluster.
const HINTED_COMMANDS: [&str; 10] = [
    "cluster",
    "dlq",
    "doctor",
    "flow",
    "group",
    "node",
    "queue",
    "schema",
    "topic",
    "transaction",
];

impl Global {
    /// Resolves `--servers` and `--context`, which both select a cluster. A flag on the command
    /// line takes precedence over an environment variable.
    fn select_cluster(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let explicit_flag = |name| {
            if matches.value_source(name) != Some(ValueSource::CommandLine) {
                return None;
            }
            let value = matches.get_one::<String>(name)?;
            Some(format!("--{name} {}", quoted(value)))
        };

        self.cluster_flag = match (explicit_flag("servers"), explicit_flag("context")) {
            (Some(_), Some(_)) => {
                let why = "--servers and --context both select a cluster: give only one";
                return Err(Invocation::command().error(ErrorKind::ArgumentConflict, why));
            }
            (None, Some(context)) => {
                self.servers = None;
                Some(context)
            }
            (servers, None) => servers,
        };
        Ok(())
    }

    /// Adds this invocation's cluster flag to the commands in a hint, so that they address the same
    /// cluster when they are copied.
    #[must_use]
    pub fn hint(&self, text: &str) -> String {
        let mut hint = text.to_owned();
        if let Some(flag) = &self.cluster_flag {
            for command in HINTED_COMMANDS {
                hint =
                    hint.replace(&format!("quipu {command}"), &format!("quipu {flag} {command}"));
            }
        }
        hint
    }
}

/// Quotes an argument for a shell.
pub fn quoted(word: &str) -> String {
    let is_plain = |it: char| it.is_alphanumeric() || "-_./:,@%+=".contains(it);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable table.
    Table,
    /// For scripts: one JSON document, or one JSON object per line for records.
    Json,
    /// Only names or values, one per line.
    #[value(alias = "name")]
    Raw,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs a node.
    #[command(after_help = "Example:\n  quipu serve --config quipu.toml --set node.id=2")]
    Serve(ServeCommand),
    /// Runs a development node with temporary data and no configuration.
    #[command(after_help = "Example:\n  quipu dev --dir ./data")]
    Dev(DevArgs),
    /// Runs clusters of real processes on this machine.
    #[command(subcommand)]
    Local(LocalVerb),
    /// Creates, shows, changes and deletes topics.
    #[command(subcommand)]
    Topic(TopicVerb),
    /// Shows the replicas of a partition, and moves partitions between shards.
    #[command(subcommand)]
    Partition(PartitionVerb),
    /// Manages retention policies, which topics inherit based on their names.
    #[command(subcommand)]
    Policy(PolicyVerb),
    /// Registers, shows, compares and deletes the schemas of events.
    #[command(subcommand)]
    Schema(SchemaVerb),
    /// Documents event types, with their schemas, publishers and handlers.
    #[command(subcommand)]
    Catalog(CatalogVerb),
    /// Shows consumer groups and their lag, and resets their positions.
    #[command(subcommand)]
    Group(GroupVerb),
    /// Lists unfinished transactions, and aborts one that delays readers.
    #[command(subcommand)]
    Transaction(TransactionVerb),
    /// Manages queues, which lock, retry and acknowledge each record separately.
    #[command(subcommand)]
    Queue(QueueVerb),
    /// Appends to, reads and deletes the streams of an event store.
    #[command(subcommand)]
    Stream(StreamVerb),
    /// Manages flows (sagas), whose steps are undone in reverse order if one fails.
    #[command(subcommand)]
    Flow(FlowVerb),
    /// Shows dead letters (events that services failed to process) and sends them again.
    #[command(subcommand)]
    Dlq(DlqVerb),
    /// Verifies and claims the archive of older events (tiered storage).
    #[command(subcommand)]
    Archive(ArchiveVerb),
    /// Erases the events of a key, such as a customer, from every replica.
    #[command(subcommand)]
    Erase(EraseVerb),
    /// Publishes the events that services write to an outbox table in PostgreSQL.
    #[command(subcommand)]
    Outbox(OutboxVerb),
    /// Turns events into further events and flows, by the rules in a YAML file.
    #[command(subcommand)]
    Rules(RulesVerb),
    /// Delivers events to webhooks, files, Elasticsearch or other topics.
    #[command(subcommand)]
    Sink(SinkVerb),
    /// Shows, scales and upgrades the cluster, and applies a file of topics and users.
    #[command(subcommand)]
    Cluster(ClusterVerb),
    /// Backs up a cluster to a directory or S3, and restores clusters and topics.
    #[command(subcommand)]
    Backup(BackupVerb),
    /// Diagnoses a cluster, or a stopped node's data directory, and suggests fixes.
    ///
    /// Exits with code 1 if it finds a problem.
    #[command(
        after_help = "Examples:\n  quipu doctor\n  quipu doctor --dir /var/lib/quipu -o json"
    )]
    Doctor(DoctorArgs),
    /// Rebuilds a cluster from its remaining nodes, which must be stopped.
    ///
    /// This is the last resort for a cluster that cannot start because a majority of its disks is
    /// permanently lost, or because the journal of its only node is damaged. The command first
    /// shows, for each shard, what the nodes hold and what may be missing, and changes nothing
    /// until you confirm. It refuses to run if a majority remains or a node is running.
    ///
    /// The data directories of all remaining nodes must be on this machine. Mount them, or copy
    /// them here while their nodes are stopped and copy them back afterwards. Run the command as
    /// the user that runs the nodes.
    #[command(after_help = "Examples:\n  \
        quipu recover --dir /var/lib/quipu --dry-run\n  \
        quipu recover --dir /var/lib/quipu\n  \
        quipu recover --dir /mnt/node1 --dir /mnt/node4 --yes")]
    Recover(RecoverArgs),
    /// Shows a live view of nodes, topics, groups and queues, with throughput and lag.
    #[command(after_help = "Examples:\n  quipu top\n  quipu top --once -o json")]
    Top(TopArgs),
    /// Lists, drains and decommissions nodes.
    #[command(subcommand)]
    Node(NodeVerb),
    /// Moves shards between nodes manually.
    #[command(subcommand)]
    Shard(ShardVerb),
    /// Publishes events.
    ///
    /// By default, each event is on a quorum of disks by the time its line is printed.
    #[command(after_help = "Examples:\n  quipu pub fees '{\"amount\":120}'\n  \
        quipu pub fees --file events.jsonl --key-field permit\n  \
        seq 1000 | quipu pub numbers\n\n\
        For a topic with a queue:\n  \
        quipu pub reminders '{\"permit\":7}' --after 72h\n  \
        quipu pub fees '{\"amount\":120}' --handled-by billing --wait 5s\n\n\
        Deleting keys of a compacted topic:\n  \
        quipu pub people --key anna --tombstone\n  \
        echo '{\"key\":\"anna\",\"value\":null}' | \
        quipu pub people --key-field key --value-field value")]
    Pub(PubArgs),
    /// Prints the events of a topic as they arrive.
    #[command(after_help = "Examples:\n  quipu sub fees --from start\n  \
        quipu sub fees --from -10 --until end -o json\n  \
        quipu sub fees --from @-1h -n 100\n  \
        quipu sub fees --group nightly --until end    what the group has not read yet\n  \
        quipu sub jobs --queue workers -n 1           take one job")]
    Sub(SubArgs),
    /// Prints a range of past events and stops at its end.
    #[command(
        after_help = "Examples:\n  quipu replay fees --from @2026-01-01T00:00Z --until @2026-02-01T00:00Z\n  quipu replay patients --tenant north --type PatientAdmitted\n  quipu replay fees --from @-1d --to-topic fees.north --filter office=north --dry-run"
    )]
    Replay(ReplayArgs),
    /// Writes the records of a topic to a file, from a cluster or a backup.
    ///
    /// Each line is one JSON object.
    #[command(after_help = "Examples:\n  quipu export fees -f fees.jsonl\n  \
        quipu export fees --from @-1d | gzip > fees.jsonl.gz\n  \
        quipu export fees -f fees.jsonl --backup s3://acme/quipu")]
    Export(TopicExportArgs),
    /// Publishes the records of an export, with their keys, headers and timestamps.
    ///
    /// The records get new offsets.
    #[command(after_help = "Examples:\n  quipu import fees -f fees.jsonl --dry-run\n  \
        quipu import fees -f fees.jsonl")]
    Import(ImportArgs),
    /// Shows the events with a correlation id as a tree of causes.
    ///
    /// It also shows what each group and queue did with them. Exits with code 3 if there is no such
    /// event, with code 5 if a partition or a group could not be read, and with code 7 if the search
    /// stopped early or an open transaction hides records. Ctrl-C prints what has been found so far.
    #[command(after_help = "Examples:\n  quipu trace C-991\n  \
        quipu trace C-991 --since 7d --topic court.case.filed --topic court.risk.scored\n  \
        quipu trace C-991 -o json")]
    Trace(TraceArgs),
    /// Finds an event by its id, and shows what each group and queue did with it.
    ///
    /// The exit codes are those of `quipu trace`.
    #[command(after_help = "Examples:\n  quipu find --id 019b5c3e-7a10-7c52-9d41-6f0e8a2b7c11\n  \
        quipu find --id E-17 --since all --topic fees")]
    Find(FindArgs),
    /// Measures throughput and latency, at a fixed rate or as fast as possible.
    #[command(
        after_help = "Example:\n  quipu bench --partitions 12 --rate 50000 --record-bytes 1KiB --duration 30s"
    )]
    Bench(BenchArgs),
    /// Inspects a node's journal files.
    #[command(subcommand)]
    Journal(JournalVerb),
    /// Checks and explains the settings of a node.
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Manages contexts, which save a cluster's addresses and credentials under a name.
    #[command(subcommand)]
    Context(ContextVerb),
    /// Creates a CA, and issues, revokes and checks the certificates of nodes and users.
    #[command(subcommand)]
    Cert(CertVerb),
    /// Manages roles, which are named sets of rules that allow or deny actions.
    #[command(subcommand)]
    Role(RoleVerb),
    /// Manages users and their roles.
    #[command(subcommand)]
    User(UserVerb),
    /// Manages the identity providers whose JWTs the cluster accepts.
    #[command(subcommand)]
    Issuer(IssuerVerb),
    /// Gives roles to the user groups of an identity provider.
    #[command(subcommand)]
    UserGroup(UserGroupVerb),
    /// Manages API tokens.
    #[command(subcommand)]
    Token(TokenVerb),
    /// Limits the traffic and the connections of users and tenants.
    #[command(subcommand)]
    Quota(QuotaVerb),
    /// Shows the caller's identity, tests permissions, and lists what was denied.
    #[command(subcommand)]
    Access(AccessVerb),
    /// Shows, verifies and exports the audit log.
    #[command(subcommand)]
    Audit(AuditVerb),
    /// Runs the steps of the Helm chart that need the Kubernetes API.
    #[command(subcommand, hide = true)]
    Kubernetes(KubernetesVerb),
    /// Prints the reference of error codes as Markdown.
    Errors,
    /// Prints the command reference as Markdown, or writes man pages.
    #[command(hide = true)]
    Manual {
        /// Write a man page for each subcommand into this directory instead.
        #[arg(long, value_name = "DIR")]
        pages: Option<PathBuf>,
    },
    /// Prints the reference of metrics as Markdown.
    Metrics,
    /// Prints the reference of the Kafka port as Markdown.
    #[command(hide = true)]
    KafkaReference,
    /// Prints a completion script for a shell.
    #[command(
        after_help = "Example:\n  quipu completion bash > ~/.local/share/bash-completion/completions/quipu"
    )]
    Completion {
        /// The shell to generate the script for.
        shell: clap_complete::Shell,
    },
}

/// `quipu serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Configuration file.
    #[arg(long, env = "QUIPU_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// A setting that overrides the file and the environment; may be repeated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    pub set: Vec<String>,
}

/// `quipu serve`.
#[derive(Debug, Args)]
pub struct ServeCommand {
    /// The sources of the settings.
    #[command(flatten)]
    pub settings: ServeArgs,
    /// For `quipu local`: take free Kafka and HTTP ports if the configured ones are in use, and
    /// write each address to a file in this directory when the node is ready.
    #[arg(long, hide = true, value_name = "DIR")]
    pub address_dir: Option<PathBuf>,
    /// Skip this entry of a shard's log if it cannot be decoded. Use this for a shard that stopped
    /// at such an entry; `quipu doctor` shows which entry it is. Pass the flag on every node that
    /// has a replica of the shard. May be repeated.
    #[arg(long, value_name = "SHARD:INDEX", value_parser = parse_skipped_entry)]
    pub skip_entry: Vec<(ShardId, LogIndex)>,
}

fn parse_skipped_entry(text: &str) -> Result<(ShardId, LogIndex), String> {
    let (shard, index) = text.split_once(':').ok_or("expected SHARD:INDEX, such as 3:1234")?;
    let shard = shard.parse::<ShardId>().map_err(|error| format!("shard {shard:?}: {error}"))?;
    let index = index.parse::<u64>().map_err(|error| format!("index {index:?}: {error}"))?;
    Ok((shard, LogIndex::new(index)))
}

/// `quipu journal …`.
#[derive(Debug, Subcommand)]
pub enum JournalVerb {
    /// Prints the frames of a journal directory; the node must be stopped.
    #[command(after_help = "Example:\n  quipu journal dump /var/lib/quipu/journal")]
    Dump {
        /// The `journal` directory of a node's data directory.
        dir: PathBuf,
    },
}

/// `quipu config …`.
#[derive(Debug, Subcommand)]
pub enum ConfigVerb {
    /// Validates a configuration file together with the environment and flags.
    #[command(after_help = "Example:\n  quipu config check --config quipu.toml")]
    Check(ServeArgs),
    /// Prints every setting with its value and origin.
    #[command(after_help = "Example:\n  quipu config show --config quipu.toml --set node.id=2")]
    Show(ServeArgs),
    /// Prints the reference page as Markdown.
    Reference,
}

/// `quipu context …`.
#[derive(Debug, Subcommand)]
pub enum ContextVerb {
    /// Saves a cluster as a context and makes it the current one.
    ///
    /// The flags for TLS and login are saved with it. If the cluster uses TLS and responds, its id is
    /// saved too, and later commands refuse to work with another cluster at the same addresses.
    #[command(
        after_help = "Example:\n  quipu context add prod quipus://n1,n2,n3 --tls-ca ca.crt --token-file ana.token"
    )]
    Add {
        /// Name of the context.
        name: String,
        /// The cluster's nodes, as host:port,host:port.
        servers: String,
    },
    /// Makes a saved context the current one.
    Use {
        /// Name of the context.
        name: String,
    },
    /// Lists the saved contexts.
    #[command(alias = "ls")]
    List,
    /// Removes a context.
    Remove {
        /// Name of the context.
        name: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        help::program().debug_assert();
    }

    #[test]
    fn a_flag_has_the_same_short_form_and_kind_of_value_in_every_command() {
        // Each command makes the meaning of these clear, as in `shard move --to`.
        let varying = ["config", "file", "from", "reset", "to", "until", "wait"];
        let mut program = help::program();
        program.build();
        let mut forms = std::collections::BTreeMap::new();
        for command in help::descendants(&program) {
            for arg in command.get_arguments() {
                let Some(long) = arg.get_long().filter(|it| !varying.contains(it)) else {
                    continue;
                };
                let value = arg.get_value_names().filter(|_| arg.get_action().takes_values());
                let form = (arg.get_short(), value);
                assert_eq!(form, *forms.entry(long).or_insert(form), "{command} --{long}");
            }
        }
    }

    #[test]
    fn servers_and_context_are_mutually_exclusive() {
        let of = |flags: &[&str]| Invocation::of([&["quipu", "topic", "list"], flags].concat());
        let named = of(&["--context", "staging"]).expect("the flags are valid").global;
        assert_eq!((named.servers, named.context.as_deref()), (None, Some("staging")));
        let told = of(&["--servers", "a:1"]).expect("the flags are valid").global;
        assert_eq!(told.servers.as_deref(), Some("a:1"));
        let both = of(&["--servers", "a:1", "--context", "staging"]).unwrap_err();
        assert_eq!(both.kind(), ErrorKind::ArgumentConflict);
    }

    #[test]
    fn commands_in_hints_are_about_the_same_cluster() {
        let hint = |flags: &[&str]| {
            let invocation = Invocation::of([&["quipu", "doctor"], flags].concat());
            let text = "the quipu command: quipu group stuck sms, or `quipu serve`";
            invocation.expect("the flags are valid").global.hint(text)
        };
        assert_eq!(hint(&[]), "the quipu command: quipu group stuck sms, or `quipu serve`");
        assert_eq!(
            hint(&["--context", "my own"]),
            "the quipu command: quipu --context 'my own' group stuck sms, or `quipu serve`"
        );
        assert!(hint(&["--servers", "a:1,b:2"]).contains("quipu --servers a:1,b:2 group"));
        assert_eq!(quoted("it's"), r"'it'\''s'");
    }

    #[test]
    fn a_tombstone_needs_a_key_and_has_no_value() {
        let of = |flags: &[&str]| Invocation::of([&["quipu", "pub", "people"], flags].concat());
        assert!(of(&["--key", "anna", "--tombstone"]).is_ok());
        let keyless = of(&["--tombstone"]).unwrap_err();
        assert!(keyless.to_string().contains("--key <KEY>"), "{keyless}");
        let both = of(&["{}", "--key", "anna", "--tombstone"]).unwrap_err();
        assert_eq!(both.kind(), ErrorKind::ArgumentConflict);
    }

    #[test]
    fn negative_starts_are_values_not_flags() {
        let parsed = Invocation::try_parse_from(["quipu", "sub", "fees", "--from", "-10"]);
        let Ok(Invocation { command: Command::Sub(args), .. }) = parsed else {
            panic!("{parsed:?}");
        };
        assert_eq!(args.range.from.as_deref(), Some("-10"));
    }
}
