//! Finds a responsive node even while other nodes hang.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_proto::v1;
use tokio::time::{Instant, timeout_at};

use super::BETTER_RESPONSE_TIMEOUT;
use crate::clock::FOREVER;
use crate::shared::Shared;
use crate::{Error, Result};

/// If an address does not respond within this time, the next one is tried concurrently (RFC 8305,
/// "Connection Attempt Delay"). A paused process still accepts connections.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// An address and its response.
type AddressResult = (String, Result<v1::MetadataResponse>);

/// The responses to one metadata request. The addresses are tried in order, and the responses are
/// returned as they arrive.
pub(crate) struct HedgedMetadataRequest<'a> {
    client: &'a Shared,
    /// The requested topics.
    names: Vec<String>,
    /// The addresses that have not been tried yet.
    addresses: VecDeque<String>,
    in_flight: FuturesUnordered<BoxFuture<'a, AddressResult>>,
}

impl<'a> HedgedMetadataRequest<'a> {
    pub(crate) fn new(client: &'a Shared, names: Vec<String>, addresses: Vec<String>) -> Self {
        let addresses = addresses.into();
        Self { client, names, addresses, in_flight: FuturesUnordered::new() }
    }

    /// Returns the next response or error, or `None` once every address has produced a result. A
    /// further call means that the previous result was not sufficient, so each call immediately
    /// sends the request to one more address.
    pub(crate) async fn next(&mut self) -> Option<AddressResult> {
        let mut last_address = self.send_to_next();
        loop {
            tokio::select! {
                biased;
                Some(response) = self.in_flight.next() => return Some(response),
                () = tokio::time::sleep(HEDGE_DELAY), if !self.addresses.is_empty() => {
                    if let Some(address) = last_address {
                        self.client.view.mark_unresponsive(&address);
                    }
                    last_address = self.send_to_next();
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
        let mut failures = Vec::new();
        let mut isolated_response = None;
        let mut deadline = Instant::now() + FOREVER;
        while let Ok(Some((address, response))) = timeout_at(deadline, self.next()).await {
            match response {
                Ok(response) if response.is_isolated => {
                    deadline = deadline.min(Instant::now() + BETTER_RESPONSE_TIMEOUT);
                    isolated_response.get_or_insert((address, response));
                }
                Ok(response) => {
                    self.client.view.record_isolation(&address, response.is_isolated);
                    return Ok((address, response));
                }
                Err(error) => failures.push((address, error)),
            }
        }

        let Some((address, response)) = isolated_response else { return Err(failures) };
        self.client.view.record_isolation(&address, response.is_isolated);
        Ok((address, response))
    }

    /// Sends the request to one more address, and returns that address.
    fn send_to_next(&mut self) -> Option<String> {
        let address = self.addresses.pop_front()?;
        let client = self.client;
        let target = address.clone();
        let request = v1::MetadataRequest { names: self.names.clone(), ..Default::default() };
        self.in_flight.push(Box::pin(async move {
            let mut result = client.once_at(&target, client.repeatable_timeout(), request).await;
            // Check the cluster id of every response, because an open channel reconnects by itself,
            // possibly to another cluster.
            if let Ok(response) = &result
                && let Err(error) = client.channels.check_id(&target, &response.cluster_id)
            {
                result = Err(error);
            }
            (target, result)
        }));
        Some(address)
    }
}
