//! Build digests: that of this command for `quipu --version`, and those of a cluster's nodes.

use std::collections::BTreeMap;

use anyhow::Context;
use clap::Parser;
use clap::error::ErrorKind;
use quipu_client::{Admin, NodeDescription, NodeId};

use crate::args::Format;
use crate::doctor::finding::named;
use crate::doctor::views::NODE_WAIT;
use crate::output;

/// The number of digits of a digest that tables and messages show.
const SHOWN_DIGITS: usize = 16;

/// `quipu --version -o FORMAT`. The main parser stops at `--version` and ignores the format.
#[derive(Parser)]
struct VersionArgs {
    #[arg(short = 'V', long, required = true)]
    version: bool,
    #[arg(short, long, value_enum)]
    output: Format,
}

/// Prints the version for scripts. Returns `None` unless the command line asks for that. An
/// invalid format ends the process.
pub(crate) fn version(words: &[std::ffi::OsString]) -> Option<anyhow::Result<()>> {
    let args = match VersionArgs::try_parse_from(words) {
        Err(error) if error.kind() == ErrorKind::InvalidValue => error.exit(),
        args => args.ok()?,
    };
    match args.output {
        Format::Table => None,
        Format::Raw => Some(output::line(env!("CARGO_PKG_VERSION"))),
        Format::Json => {
            let digest = quipu_server::build_digest().context("read the file of this command");
            Some(digest.and_then(|digest| {
                output::json(&serde_json::json!({
                    "version": env!("CARGO_PKG_VERSION"),
                    "build_digest": digest,
                    "has_failpoints": crate::failpoints::ARE_ENABLED,
                }))
            }))
        }
    }
}

/// The digests that nodes reported, by node id.
#[derive(Debug, Default)]
pub(crate) struct Builds(BTreeMap<u64, String>);

impl Builds {
    /// Queries the nodes that are alive. A node that reports no digest in time is left out.
    pub(crate) async fn collect<'a>(
        admin: &Admin,
        nodes: impl IntoIterator<Item = &'a NodeDescription>,
    ) -> Self {
        let ask = async |node: u64| {
            let asked = tokio::time::timeout(NODE_WAIT, admin.build_digest(NodeId::new(node)));
            Some((node, asked.await.ok()?.ok()??))
        };
        let asked = nodes.into_iter().filter(|node| node.is_alive).map(|node| ask(node.node_id));
        Self(futures::future::join_all(asked).await.into_iter().flatten().collect())
    }

    pub(crate) fn of(&self, node: u64) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// A sentence that says which nodes run which build, unless all run the same.
    pub(crate) fn mismatch(&self) -> Option<String> {
        let mut by_digest: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (node, digest) in &self.0 {
            by_digest.entry(digest).or_default().push(*node);
        }
        let builds = by_digest.iter();
        let builds: Vec<String> = builds
            .map(|(it, nodes)| format!("{} on {}", short(it), named("node", nodes)))
            .collect();
        (builds.len() > 1).then(|| format!("nodes run different builds: {}", builds.join("; ")))
    }
}

/// The beginning of a digest.
pub(crate) fn short(digest: &str) -> &str {
    digest.get(..SHOWN_DIGITS).unwrap_or(digest)
}
