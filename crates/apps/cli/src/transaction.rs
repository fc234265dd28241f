//! `quipu transaction`: lists unfinished transactions, and aborts one.

use quipu_client::{
    Admin, Client, End, ErrorCode, GroupDescription, Transaction, TransactionTopic,
};
use quipu_insight::doctor::groups::STUCK_AFTER_MS;
use quipu_insight::doctor::transactions::sample;
use quipu_insight::extent;
use quipu_insight::text::duration;

use crate::args::{Global, TransactionVerb};
use crate::confirm::confirm;
use crate::escape::escaped;
use crate::exit::{Failure, NOT_FOUND};
use crate::{connect, output};

const HEADER: [&str; 6] = ["id", "state", "age", "timeout", "partitions", "groups"];

/// Runs the subcommand.
pub fn run(global: &Global, verb: TransactionVerb) -> anyhow::Result<()> {
    connect::block_on(async {
        let admin = connect::client(global).await?.admin();
        match verb {
            TransactionVerb::List => {
                output::list(global, &admin.list_transactions().await?, &HEADER, row)
            }
            TransactionVerb::Abort { id, yes } => {
                let effect = "discards the records and positions of the open transaction, which a \
                              Flink job does not write again";
                confirm(&id, yes, effect)?;
                match admin.abort_transaction(&id).await {
                    // Set the exit code here: for other commands, `UnknownProducer` does not mean
                    // that an object that the user named is missing.
                    Err(error) if error.code() == Some(ErrorCode::UnknownProducer) => {
                        let text = format!(
                            "there is no transactional id {id:?}: see `quipu transaction list`"
                        );
                        return Err(Failure::with_code(NOT_FOUND, text));
                    }
                    aborted => aborted?,
                }
                output::note(&format!("the transaction of {id} is aborted"));
                Ok(())
            }
        }
    })
}

/// Names on stderr the old transactions that include one of these topics or groups, because their
/// readers wait for them.
pub(crate) async fn note_delays(admin: &Admin, topics: &[&str], groups: &[&str]) {
    for transaction in sample(admin).await.iter().filter(|it| it.age_ms >= STUCK_AFTER_MS) {
        let mut delayed = Vec::new();
        for topic in &transaction.topics {
            if topics.contains(&topic.topic.as_str()) {
                delayed.push(format_partitions(topic));
            }
        }
        for group in &transaction.groups {
            if groups.contains(&group.as_str()) {
                delayed.push(format!("group {}", escaped(group)));
            }
        }

        if !delayed.is_empty() {
            output::note(&format!(
                "transaction {} is still {} after {}, and delays the readers of {}: see `quipu \
                 transaction list`",
                escaped(&transaction.id),
                transaction.state(),
                duration(transaction.age_ms),
                delayed.join(", ")
            ));
        }
    }
}

/// Like [`note_delays`], for some groups and the topics in which they lag.
pub(crate) async fn note_delays_of(admin: &Admin, groups: &[GroupDescription]) {
    let lagging = groups.iter().flat_map(|it| &it.partitions).filter(|it| it.lag != Some(0));
    let topics = Vec::from_iter(lagging.map(|it| it.topic.as_str()));
    let names = Vec::from_iter(groups.iter().map(|it| it.summary.group.as_str()));
    note_delays(admin, &topics, &names).await;
}

/// Says on stderr if an open transaction hides the newest records of a topic. Unlike
/// [`note_delays`], it needs no permission on the transaction.
pub(crate) async fn note_hidden_records(
    client: &Client,
    topic: &str,
    partitions: &[u32],
) -> Hidden {
    let lookup = extent::hidden_offsets(client, topic, partitions).await;
    if lookup.as_ref().is_err_and(quipu_client::Error::is_unavailable) {
        output::note(&format!(
            "warning: cannot find out whether an open transaction hides records of {topic}"
        ));
    }

    let hidden_offsets = lookup.unwrap_or(0);
    if hidden_offsets > 0 {
        output::note(&format!(
            "note: an open transaction hides the last {} of {topic}, which may include acknowledged \
             events: see `quipu transaction list`",
            output::counted(hidden_offsets, "offset")
        ));
    }
    Hidden { offsets: hidden_offsets }
}

/// What open transactions hid when a command began to read.
#[derive(Clone, Copy, Default)]
pub(crate) struct Hidden {
    offsets: u64,
}

impl Hidden {
    /// Fails if the command was to read up to the end of the topic, and could not.
    pub(crate) fn check(self, until: End) -> anyhow::Result<()> {
        if self.offsets > 0 && until == End::Latest {
            return Err(Failure::incomplete("it ends before an open transaction"));
        }
        Ok(())
    }
}

fn format_partitions(topic: &TransactionTopic) -> String {
    format!(
        "{}/{}",
        topic.topic,
        Vec::from_iter(topic.partitions.iter().map(u32::to_string)).join(",")
    )
}

fn row(transaction: &Transaction) -> Vec<String> {
    let Transaction { id, age_ms, timeout_ms, topics, groups, .. } = transaction;
    let joined = |names: &[String]| if names.is_empty() { "-".to_owned() } else { names.join(" ") };
    vec![
        id.clone(),
        transaction.state().to_string(),
        duration(*age_ms),
        duration((*timeout_ms).into()),
        joined(&Vec::from_iter(topics.iter().map(format_partitions))),
        joined(groups),
    ]
}
