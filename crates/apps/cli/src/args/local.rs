//! `quipu dev` and `quipu local …`: clusters on this machine.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::LOCAL_DIR;

/// `quipu dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Keep the data in this directory instead of a temporary one.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Run a sample shop on the node, so that every page of the console has something to show.
    #[arg(long)]
    pub sample: bool,
    /// Require TLS and logins. Creates a CA, the certificates and a context for the user admin.
    #[arg(long)]
    pub secure: bool,
    /// A setting; may be repeated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    pub set: Vec<String>,
}

/// `quipu local …`.
#[derive(Debug, Subcommand)]
pub enum LocalVerb {
    /// Starts a cluster and makes it the current context.
    #[command(
        after_help = "Examples:\n  quipu local up\n  quipu local up --nodes 5 --secure --dir ./five"
    )]
    Up {
        /// Number of nodes.
        #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
        nodes: u64,
        /// Directory of the local cluster.
        #[arg(long, default_value = LOCAL_DIR, value_name = "DIR")]
        dir: PathBuf,
        /// First port. Node n uses six ports, starting at PORT + 10 × (n - 1); the last three are
        /// for Kafka clients, the schema registry and the console. Default: any free ports, and for
        /// those three the first free ones from 9092, 8081 and 8080.
        #[arg(long, value_name = "PORT")]
        port: Option<u16>,
        /// Require TLS and logins. Creates a CA and the certificates in DIR/certs, and the context
        /// logs in as the user admin.
        #[arg(long)]
        secure: bool,
        /// A setting for every node; may be repeated.
        #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
        set: Vec<String>,
    },
    /// Stops all nodes. The data is kept unless --purge is given.
    Down {
        /// Directory of the local cluster.
        #[arg(long, default_value = LOCAL_DIR, value_name = "DIR")]
        dir: PathBuf,
        /// Delete the data as well.
        #[arg(long)]
        purge: bool,
    },
    /// Shows the nodes and their processes.
    Status {
        /// Directory of the local cluster.
        #[arg(long, default_value = LOCAL_DIR, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Adds a node to the cluster and starts it.
    ///
    /// Its ports follow the --port of `local up`.
    Add {
        /// Directory of the local cluster.
        #[arg(long, default_value = LOCAL_DIR, value_name = "DIR")]
        dir: PathBuf,
        /// A setting for the new node; may be repeated.
        #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
        set: Vec<String>,
    },
    /// Starts a stopped node.
    Start(LocalNode),
    /// Stops a node in an orderly way (SIGTERM), and waits until it has exited.
    Stop(LocalNode),
    /// Kills a node immediately (SIGKILL).
    #[command(after_help = "Example:\n  quipu local kill 2 && quipu cluster health")]
    Kill(LocalNode),
    /// Pauses a node (SIGSTOP).
    Pause(LocalNode),
    /// Resumes a paused node (SIGCONT).
    Resume(LocalNode),
}

/// A node of a local cluster.
#[derive(Debug, Args)]
pub struct LocalNode {
    /// Node id.
    pub node: u64,
    /// Directory of the local cluster.
    #[arg(long, default_value = LOCAL_DIR, value_name = "DIR")]
    pub dir: PathBuf,
}
