//! The calls that need neither `publish` nor `subscribe` on a store.

use bytes::Bytes;
use quipu_proto::v1;
use quipu_types::stream::Label;
use quipu_types::stream::request::check_size;

use super::{Appended, Expected, Streams, encode};
use crate::Result;
use crate::error::rejected;
use crate::record::NewRecord;

/// The end of a stream, and its label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Labelled {
    /// The stream's last revision, or 0 if the stream does not exist.
    pub head: u64,
    /// `None` if the stream has no label, or has expired.
    pub label: Option<Label>,
}

impl Streams {
    /// Stores one event of the type `Request`, if the stream is as expected. It needs the
    /// permission `request:STORE/SUBJECT`. The subject `start` creates the stream, and any other
    /// needs an open one.
    ///
    /// The event has up to 64 KiB, and only the headers for its id, source, tenant and trace. If
    /// this login has already sent the subject with this id, the call stores nothing and succeeds.
    ///
    /// # Errors
    /// `STREAM_CONFLICT` and `STREAM_NOT_OPEN`, both with [`crate::Error::actual_revision`];
    /// `INVALID_APPEND`; `REQUEST_LIMIT`.
    pub async fn request(
        &self,
        store: &str,
        stream: &str,
        subject: &str,
        expected: Expected,
        event: NewRecord,
    ) -> Result<Appended> {
        check_size(event.value.as_ref().map_or(0, Bytes::len)).map_err(rejected)?;
        let event = encode(stream, event)?;
        let request = |stream| v1::RequestStreamRequest {
            stream,
            expected: Some(expected.into()),
            subject: subject.to_owned(),
            event: Some(event.clone()),
            timeout_ms: 0,
        };
        let (response, partition) = self.call("send a request to", store, stream, request).await?;
        Ok(self.appended(store, partition, &response))
    }

    /// Reads the label of a stream. It sees every acknowledged write.
    ///
    /// # Errors
    /// `DENIED` without `subscribe`, unless this login has started the stream with a request.
    pub async fn label(&self, store: &str, stream: &str) -> Result<Labelled> {
        let request = |stream| v1::GetLabelRequest { stream, timeout_ms: 0 };
        let (response, _) = self.call("read a label of", store, stream, request).await?;
        let label = response.label.map(|text| text.parse::<Label>()).transpose();
        Ok(Labelled { head: response.head, label: label.map_err(rejected)? })
    }
}
