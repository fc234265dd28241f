//! The arguments of `quipu schema`.

use std::path::PathBuf;

use clap::{ArgAction, Args, Subcommand};
use quipu_client::schemas::{
    Compatibility, CompatibilityPolicy, SchemaFormat, SchemaReference, VersionAt,
};

/// `quipu schema …`.
#[derive(Debug, Subcommand)]
pub enum SchemaVerb {
    /// Lists the subjects. A subject is a named sequence of schema versions.
    #[command(alias = "ls")]
    List {
        /// List only the subjects that start with this text.
        prefix: Option<String>,
        /// Also list the subjects whose versions are all deleted, but not permanently.
        #[arg(long)]
        deleted: bool,
    },
    /// Prints a schema. Its id and versions go to standard error.
    #[command(after_help = "Examples:\n  quipu schema show fees-value\n  \
        quipu schema show fees-value 2 > fees-value.avsc\n  quipu schema show --id 42")]
    Show {
        /// The subject.
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// The number of the version, or latest.
        #[arg(value_name = "VERSION", default_value = "latest")]
        at: VersionAt,
        /// Print the schema with this id instead.
        #[arg(long, conflicts_with = "subject")]
        id: Option<u32>,
    },
    /// Registers a schema as the next version of a subject.
    ///
    /// Exits with code 6 if it is incompatible.
    #[command(after_help = "Examples:\n  quipu schema register fees-value.avsc\n  \
        quipu schema register fee.proto --subject fees-value --reference money.proto=money:1")]
    Register(SchemaFile),
    /// Checks a schema and changes nothing. Exits with code 6 if it is incompatible.
    #[command(after_help = "Example:\n  quipu schema check fees-value.avsc --against latest")]
    Check {
        /// The schema.
        #[command(flatten)]
        file: SchemaFile,
        /// Compare only with this version: a number, or latest. Default: the versions with which a
        /// registration is compared.
        #[arg(long, value_name = "VERSION")]
        against: Option<VersionAt>,
        /// Check this level instead of the subject's.
        #[arg(long, value_name = "LEVEL")]
        compatibility: Option<Compatibility>,
    },
    /// Shows what changed between two versions, and which readers the changes affect.
    #[command(
        after_help = "Examples:\n  quipu schema diff fees-value\n  quipu schema diff fees-value 1 3"
    )]
    Diff {
        /// The subject.
        subject: String,
        /// The older version. Default: the one before the latest.
        old: Option<VersionAt>,
        /// The newer version.
        #[arg(default_value = "latest")]
        new: VersionAt,
    },
    /// Sets which changes a new version may have.
    #[command(
        after_help = "Examples:\n  quipu schema set-compatibility full --subject fees-value\n  \
        quipu schema set-compatibility backward --policy lenient --default\n  \
        quipu schema set-compatibility --reset --subject fees-value"
    )]
    SetCompatibility {
        /// none, backward, forward or full; the last three also with -transitive.
        #[arg(required_unless_present_any = ["policy", "reset"])]
        level: Option<Compatibility>,
        /// How JSON Schemas are compared: strict, or lenient, which also allows optional properties
        /// to be added and removed.
        #[arg(long)]
        policy: Option<CompatibilityPolicy>,
        /// Unset the level and the policy, so that the defaults apply.
        #[arg(long, conflicts_with_all = ["level", "policy"])]
        reset: bool,
        /// What to change.
        #[command(flatten)]
        scope: SchemaScope,
    },
    /// Sets whether services register their schemas, or only look them up.
    #[command(after_help = "Example:\n  quipu schema set-auto-register false --default")]
    SetAutoRegister {
        /// Whether services register their schemas.
        #[arg(action = ArgAction::Set)]
        enabled: bool,
        /// What to change.
        #[command(flatten)]
        scope: SchemaScope,
    },
    /// Deletes one version or all versions of a subject.
    ///
    /// Their schemas can still be read by id until they are also deleted with --permanent.
    #[command(after_help = "Examples:\n  quipu schema delete fees-value 2\n  \
        quipu schema delete fees-value 2 --permanent")]
    Delete {
        /// The subject.
        subject: String,
        /// The number of the version, or latest. Default: all versions.
        #[arg(value_name = "VERSION")]
        at: Option<VersionAt>,
        /// Remove versions that are already deleted. Records that use their schemas may become
        /// unreadable.
        #[arg(long)]
        permanent: bool,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// A schema in a file, and its subject.
#[derive(Debug, Args)]
pub struct SchemaFile {
    /// The file with the schema.
    pub file: PathBuf,
    /// The subject. Default: the file's name without its extension.
    #[arg(long)]
    pub subject: Option<String>,
    /// avro, json or protobuf. Default: by the extension, which is .avsc, .json or .proto.
    #[arg(long)]
    pub format: Option<SchemaFormat>,
    /// A registered schema that this one uses under NAME: a type (Avro), a $ref (JSON) or an import
    /// (Protobuf). Without a version, the latest is used. May be repeated.
    #[arg(long = "reference", value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    pub references: Vec<SchemaReference>,
}

/// One subject, or the defaults of all subjects.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct SchemaScope {
    /// Change this subject, which need not exist yet.
    #[arg(long)]
    pub subject: Option<String>,
    /// Change the default for all subjects that have no setting of their own.
    #[arg(long)]
    pub default: bool,
}

fn reference(text: &str) -> Result<SchemaReference, String> {
    let (name, target) = text
        .split_once('=')
        .ok_or("expected NAME=SUBJECT[:VERSION], such as money.proto=money:1")?;
    let (subject, at) = match target.rsplit_once(':') {
        Some((subject, at)) => (subject, at.parse().map_err(|invalid| format!("{invalid}"))?),
        None => (target, VersionAt::Latest),
    };
    let version = match at {
        // In a reference, 0 stands for the latest version.
        VersionAt::Latest => 0,
        VersionAt::Number(number) => number,
    };
    Ok(SchemaReference { name: name.to_owned(), subject: subject.to_owned(), version })
}
