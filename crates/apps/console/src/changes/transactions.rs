//! Aborts a transaction.

use axum::http::StatusCode;
use maud::html;
use quipu_client::TransactionState;
use quipu_gateway::{Problem, Result};

use super::{Change, Outcome, hidden};
use crate::pages::transactions::participants;
use crate::parts::Tone;
use crate::shown;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn abort(viewer: &Viewer) -> Result<Reply> {
    let id = &viewer.name;
    let act = async |is_confirmed: bool| {
        let transactions = viewer.admin.list_transactions().await?;
        let open =
            transactions.iter().find(|it| it.id == *id && it.state() == TransactionState::Open);
        let transaction_key = open.map(|it| format!("{} {}", it.producer_id, it.number));

        if is_confirmed {
            if transaction_key != Some(viewer.text("seen")) {
                let why = "the transaction of the preview has ended, so nothing was aborted";
                return Err(Problem::invalid("seen", why).status(StatusCode::CONFLICT));
            }
            viewer.admin.abort_transaction(id).await?;
            return Ok(Outcome::done(format!("Aborted the transaction of {id}."), None));
        }

        let Some((open, transaction_key)) = open.zip(transaction_key) else {
            let preview = html! {
                p {
                    code { (id) }
                    " has no open transaction."
                }
            };
            return Ok(Outcome::Preview(preview, None));
        };

        let warning = "This discards its records and positions, and its producer gets an error. \
                       A Flink job loses the records if it has completed their checkpoint.";
        let preview = html! {
            dl {
                dt { "Id" }
                dd.mono { (id) }
                dt { "Age" }
                dd { (shown::age(open.age_ms)) }
                dt { "Includes" }
                dd { (participants(open)) }
            }
            (Tone::Warning.notice(warning))
            (hidden("seen", transaction_key))
        };
        Ok(Outcome::Preview(preview, Some("Abort the transaction".to_owned())))
    };
    Change::new(viewer, "Abort a transaction", None).destructive().run(act).await
}
