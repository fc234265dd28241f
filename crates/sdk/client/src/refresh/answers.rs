//! Finds a responsive node even while other nodes hang.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_proto::v1;
use tokio::time::{Instant, timeout_at};

use super::OTHERS_WAIT;
use crate::clock::FOREVER;
use crate::shared::Shared;
use crate::{Error, Result};

/// If an address does not respond within this time, the next one is tried concurrently (RFC 8305,
/// "Connection Attempt Delay"). A paused process still accepts connections.
const NEXT_AFTER: Duration = Duration::from_millis(250);

/// An address and its response.
type Answer = (String, Result<v1::MetadataResponse>);

/// The responses to one metadata request. The addresses are tried in order, and the responses are
/// returned as they arrive.
pub(crate) struct HedgedMetadataRequest<'a> {
    client: &'a Shared,
    /// The requested topics.
    names: Vec<String>,
    /// The addresses that have not been tried yet.
    addresses: VecDeque<String>,
    asked: FuturesUnordered<BoxFuture<'a, Answer>>,
}

impl<'a> HedgedMetadataRequest<'a> {
    pub(crate) fn new(client: &'a Shared, names: Vec<String>, addresses: Vec<String>) -> Self {
        let addresses = addresses.into();
        Self { client, names, addresses, asked: FuturesUnordered::new() }
    }

    /// Returns the next response or error, or `None` once every address has produced a result. A
    /// further call means that the previous result was not sufficient, so each call immediately
    /// sends the request to one more address.
    pub(crate) async fn next(&mut self) -> Option<Answer> {
        let mut last = self.ask_next();
        loop {
            tokio::select! {
                biased;
                Some(answer) = self.asked.next() => return Some(answer),
                () = tokio::time::sleep(NEXT_AFTER), if !self.addresses.is_empty() => {
                    if let Some(silent) = last {
                        self.client.view.failed(&silent);
                    }
                    last = self.ask_next();
                }
                else => return None,
            }
        }
    }

    /// The first successful response and its address; if there is none, the error of each address.
    /// The response of an isolated node is returned only if no other node responds soon after it.
    pub(crate) async fn first_good(
        mut self,
    ) -> Result<(String, v1::MetadataResponse), Vec<(String, Error)>> {
        let mut failed = Vec::new();
        let mut isolated = None;
        let mut until = Instant::now() + FOREVER;
        while let Ok(Some((address, answer))) = timeout_at(until, self.next()).await {
            match answer {
                Ok(answer) if answer.is_isolated => {
                    until = until.min(Instant::now() + OTHERS_WAIT);
                    isolated.get_or_insert((address, answer));
                }
                Ok(answer) => {
                    self.client.view.note_source(&address, false);
                    return Ok((address, answer));
                }
                Err(error) => failed.push((address, error)),
            }
        }

        isolated.ok_or(failed).inspect(|(address, _)| self.client.view.note_source(address, true))
    }

    fn ask_next(&mut self) -> Option<String> {
        let address = self.addresses.pop_front()?;
        let client = self.client;
        let asked = address.clone();
        let request = v1::MetadataRequest { names: self.names.clone(), ..Default::default() };
        self.asked.push(Box::pin(async move {
            let answer = client.at(&asked, client.attempt_timeout(true), request).await;
            // An open channel reconnects by itself, possibly to another cluster.
            let answer =
                answer.and_then(|it| client.channels.check_id(&asked, &it.cluster_id).map(|()| it));
            (asked, answer)
        }));
        Some(address)
    }
}
