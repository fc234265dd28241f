//! Exposes the decoders of stored and transmitted data to fuzz targets.
//!
//! Each function decodes its input and re-encodes it as this release would write it. It returns
//! `None` if the input is rejected.

use bytes::Bytes;
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_types::EntryId;

use crate::exchange::codec;
use crate::rejection::{self, Rejection};
use crate::type_config::log_id;
use crate::{entry, membership, vote, wire};

/// A vote in the journal.
#[must_use]
pub fn stored_vote(bytes: &Bytes) -> Option<Bytes> {
    vote::decode(bytes).ok().map(|vote| vote::encode(&vote))
}

/// A committed mark in the journal.
#[must_use]
pub fn stored_committed(bytes: &Bytes) -> Option<Bytes> {
    vote::decode_committed(bytes).ok().map(vote::encode_committed)
}

/// An entry as it is stored in the journal and sent to peers.
#[must_use]
pub fn stored_entry(bytes: Bytes) -> Option<Bytes> {
    let entry = entry::decode(log_id(EntryId::default()), bytes.into()).ok()?;
    // Every apply derives the state machine's payload from the entry, so exercise that too.
    let _ = entry::payload(&entry.payload);
    Some(entry::encode(&entry.payload).into_bytes())
}

/// The membership of a checkpoint or a snapshot.
#[must_use]
pub fn stored_membership(bytes: Bytes) -> Option<Bytes> {
    membership::decode_stored(bytes).ok().map(|stored| membership::encode_stored(&stored))
}

/// Decodes a frame received from a peer.
#[must_use]
pub fn exchanged(bytes: Bytes) -> Option<proto::Frame> {
    codec::read_whole(bytes)
}

/// Encodes a frame for sending.
#[must_use]
pub fn sent(frame: proto::Frame) -> Bytes {
    codec::write_whole(frame)
}

/// A peer message. Responses are decoded and returned unchanged.
#[must_use]
pub fn message(message: &proto::Message) -> Option<proto::Message> {
    let body = match message.body.clone()? {
        Body::Hello(hello) => Body::Hello(wire::to_hello(&wire::from_hello(Some(&hello))?)),
        Body::Welcome(identity) => {
            Body::Welcome(wire::to_identity(&wire::from_identity(&identity)?))
        }
        Body::Append(append) => append_request(append)?,
        Body::Appended(response) => {
            let _ = wire::from_outcome(response.result.clone()).ok()?;
            Body::Appended(response)
        }
        Body::Vote(vote) => {
            let target = vote.target.unwrap_or_default();
            let request = wire::from_vote(&vote)?;
            Body::Vote(wire::to_vote(&request, target, vote.request, vote.is_pre_vote))
        }
        Body::Voted(voted) => {
            Body::Voted(wire::to_voted(&wire::from_voted(&voted)?, voted.request))
        }
        Body::Transfer(transfer) => {
            let leader = transfer.leader.as_ref().map(wire::from_ballot)?;
            let last = transfer.last.as_ref().map(wire::from_id);
            Body::Transfer(proto::Transfer {
                leader: Some(wire::to_ballot(&leader)),
                last: last.as_ref().map(wire::to_id),
                ..transfer
            })
        }
        Body::Refused(why) => {
            let status = Rejection::from(why).into();
            Body::Refused(rejection::in_status(&status)?)
        }
        plain @ (Body::Transferred(_) | Body::Beat(_)) => plain,
    };
    Some(proto::Message { body: Some(body) })
}

fn append_request(append: proto::Append) -> Option<Body> {
    let session = append.session;
    let number = append.number;
    let target = append.target.unwrap_or_default();
    let request = wire::from_append(append).ok()?;
    let (append, _entry_bytes) = wire::to_append(&request, target, session, number);
    Some(Body::Append(append))
}
