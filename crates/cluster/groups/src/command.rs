//! Encodes the commands for a shard's groups, and decodes their results.

use bytes::Bytes;
use quipu_group_state::{Answer, Command, Outcome, Refusal};
use quipu_types::{Term, limits};

use crate::GroupError;

/// Encodes a command and checks that it fits into one log entry.
pub(crate) fn encode_command(command: &Command) -> Result<Bytes, GroupError> {
    let bytes = command.encode();
    let limit = limits::GROUP_COMMAND_BYTES_MAX;
    if bytes.len() > limit {
        return Err(GroupError::TooLarge { actual: bytes.len(), limit });
    }
    Ok(bytes)
}

/// Decodes the response of the groups' state machine.
pub(crate) fn decode_outcome(response: &[u8]) -> Result<Outcome, GroupError> {
    let Answer(result) = Answer::decode(response)
        .map_err(|_| GroupError::Control(quipu_shard::ControlError::Reply))?;
    match result {
        Err(Refusal::OtherTerm) => Err(GroupError::NotCoordinator { leader: None }),
        result => result.map_err(GroupError::Refused),
    }
}

/// Encodes a command that was checked against the classic members that this node has in `term`.
/// A shard's queue can outlive a term, and another node may have changed the members in between.
pub(crate) fn encode_in_term(term: Term, command: Command) -> Result<Bytes, GroupError> {
    encode_command(&Command::InTerm { term, command: Box::new(command) })
}
