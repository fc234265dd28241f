//! The headers of requests and responses.

use bytes::Bytes;

use crate::field::Field;
use crate::reader::Reader;
use crate::writer::Writer;
use crate::{ApiKey, DecodeError, Frame};

/// The header of a request. It also determines the header and the version of the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    pub api: ApiKey,
    /// The version of the request and its response. After decoding, it is in [`ApiKey::versions`].
    pub version: i16,
    /// Chosen by the client, and repeated in the response.
    pub correlation_id: i32,
    /// The client's `client.id`: untrusted text of up to 32,767 bytes.
    pub client_id: Option<String>,
}

impl RequestHeader {
    /// Reads the header, and leaves `reader` ready for the body.
    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let key = i16::read(reader)?;
        let version = i16::read(reader)?;
        let correlation_id = i32::read(reader)?;
        let api = ApiKey::from_key(key).ok_or(DecodeError::UnknownApi { key })?;
        if !api.versions().contains(&version) {
            return Err(DecodeError::UnsupportedVersion { api, version, correlation_id });
        }

        // The client id keeps its old encoding in flexible versions.
        reader.field = "client_id";
        let client_id = Field::read(reader)?;
        reader.version = version;
        reader.is_flexible = api.is_flexible(version);
        reader.skip_tagged_fields()?;
        Ok(Self { api, version, correlation_id, client_id })
    }

    pub(crate) fn encode_request(&self, body: &impl Field) -> Frame {
        let mut writer = Writer::new(self.version);
        self.api.key().write(&mut writer);
        self.version.write(&mut writer);
        self.correlation_id.write(&mut writer);
        self.client_id.write(&mut writer);

        writer.is_flexible = self.api.is_flexible(self.version);
        writer.write_tagged_fields(&[]);
        body.write(&mut writer);
        writer.finish()
    }

    pub(crate) fn encode_response(&self, body: &impl Field) -> Frame {
        let mut writer = Writer::new(self.version);
        self.correlation_id.write(&mut writer);
        writer.is_flexible = self.api.is_flexible(self.version);
        if response_header_has_tags(self.api) {
            writer.write_tagged_fields(&[]);
        }
        body.write(&mut writer);
        writer.finish()
    }
}

/// The correlation id and the body of a response.
pub(crate) fn decode_response<T: Field>(
    api: ApiKey,
    version: i16,
    frame: Bytes,
) -> Result<(i32, T), DecodeError> {
    let mut reader = Reader::new(frame);
    let correlation_id = i32::read(&mut reader)?;
    reader.version = version;
    reader.is_flexible = api.is_flexible(version);
    if response_header_has_tags(api) {
        reader.skip_tagged_fields()?;
    }
    Ok((correlation_id, T::read(&mut reader)?))
}

/// A client must find the error code of ApiVersions before it knows the version of the response, so
/// that header is the same in all versions (KIP-511).
fn response_header_has_tags(api: ApiKey) -> bool {
    api != ApiKey::ApiVersions
}
