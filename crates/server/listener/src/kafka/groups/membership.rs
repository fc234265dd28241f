//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::time::Duration;

use quipu_groups::GroupError;
use quipu_groups::classic::{
    self, Generation, Identity, Join, Joined, MemberId, MemberIds, Protocol, Rejection,
    SyncRequest, Synced,
};
use quipu_kafka_wire::api::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
    JoinGroupResponseMember, LeaveGroupRequest, LeaveGroupResponse, MemberResponse,
    SyncGroupRequest, SyncGroupResponse,
};
use quipu_runtime::Rng;
use quipu_types::limits;

use super::{error_code, member_ids, result_code};
use crate::kafka::call::Call;

/// The first version of JoinGroup whose clients repeat the request with a new id (KIP-394).
const JOIN_WITH_RESERVED_ID: i16 = 4;
/// The first version of JoinGroup that can tell a leader not to assign (KIP-814).
const JOIN_WITH_SKIP: i16 = 9;
/// The first version of LeaveGroup with a list of members.
const LEAVE_BATCHED: i16 = 3;
/// The length of a generated id's suffix: a hyphen and 128 bits in hexadecimal.
const ID_SUFFIX_BYTES: usize = "-".len() + 2 * size_of::<u128>();

pub(in crate::kafka) async fn join_group(
    call: &Call<'_>,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let requested_id = request.member_id.clone();
    match join(call, request).await {
        Ok(joined) => {
            let members = joined.members.into_iter().map(|member| JoinGroupResponseMember {
                member_id: member.id.into(),
                group_instance_id: member.instance,
                metadata: member.metadata,
            });
            JoinGroupResponse {
                generation_id: joined.generation.get(),
                protocol_type: Some(joined.protocol_type),
                protocol_name: Some(joined.protocol),
                skip_assignment: joined.skip_assignment,
                leader: joined.leader.into(),
                member_id: joined.member.into(),
                members: members.collect(),
                ..Default::default()
            }
        }
        Err(error) => {
            let error_code = error_code(call, &error);
            let member_id =
                if let GroupError::Classic(Rejection::MemberIdRequired { member }) = error {
                    member.into()
                } else {
                    requested_id
                };
            JoinGroupResponse { error_code, member_id, ..Default::default() }
        }
    }
}

async fn join(call: &Call<'_>, request: JoinGroupRequest) -> Result<Joined, GroupError> {
    let MemberIds { member, instance } = member_ids(request.member_id, request.group_instance_id);
    let prefix = instance.as_deref().unwrap_or(call.client_id);
    let new_id = || generate_id(prefix, &mut Rng::from_entropy());
    let identity = match member.as_str() {
        "" if call.version >= JOIN_WITH_RESERVED_ID => Identity::Reserve(new_id()),
        "" => Identity::New(new_id()),
        id => Identity::Known(classic::member_id(id)?),
    };

    let positive_duration =
        |ms: i32| u64::try_from(ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
    let session_timeout = positive_duration(request.session_timeout_ms).unwrap_or_default();
    let join = Join {
        identity,
        instance,
        can_skip_assignment: call.version >= JOIN_WITH_SKIP,
        client: call.client_id.to_owned(),
        host: call.peer.ip().to_string(),
        session_timeout,
        // Version 0 has no rebalance timeout.
        rebalance_timeout: positive_duration(request.rebalance_timeout_ms)
            .unwrap_or(session_timeout),
        initial_delay: call.config.group_initial_delay,
        protocol_type: request.protocol_type,
        protocols: request
            .protocols
            .into_iter()
            .map(|protocol| Protocol { name: protocol.name, metadata: protocol.metadata })
            .collect(),
    };
    call.caller.join_classic(&request.group_id, join).await
}

/// A new member id. It starts with the instance id or the client id, so that operators recognize
/// the member.
pub(super) fn generate_id(name: &str, rng: &mut Rng) -> MemberId {
    let allowed_chars = name.chars().filter(|it| it.is_ascii_alphanumeric() || "._-".contains(*it));
    let prefix: String =
        allowed_chars.take(limits::MEMBER_ID_BYTES_MAX - ID_SUFFIX_BYTES).collect();
    let id = format!("{prefix}-{:016x}{:016x}", rng.next_u64(), rng.next_u64());
    MemberId::new(&id).expect("the id has only allowed characters and is not too long")
}

pub(in crate::kafka) async fn sync_group(
    call: &Call<'_>,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    match sync(call, request).await {
        Ok(Synced { protocol_type, protocol, assignment }) => SyncGroupResponse {
            protocol_type: Some(protocol_type),
            protocol_name: Some(protocol),
            assignment,
            ..Default::default()
        },
        Err(error) => {
            SyncGroupResponse { error_code: error_code(call, &error), ..Default::default() }
        }
    }
}

async fn sync(call: &Call<'_>, request: SyncGroupRequest) -> Result<Synced, GroupError> {
    // An invalid id belongs to no member, so its assignment has no receiver.
    let assignments = request
        .assignments
        .into_iter()
        .filter_map(|entry| Some((MemberId::new(&entry.member_id).ok()?, entry.assignment)));
    let MemberIds { member, instance } = member_ids(request.member_id, request.group_instance_id);
    let sync = SyncRequest {
        member: classic::member_id(&member)?,
        instance,
        generation: Generation::new(request.generation_id),
        protocol_type: request.protocol_type,
        protocol: request.protocol_name,
        assignments: assignments.collect(),
    };
    call.caller.sync_classic(&request.group_id, sync).await
}

pub(in crate::kafka) async fn heartbeat(
    call: &Call<'_>,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let member = member_ids(request.member_id, request.group_instance_id);
    let generation = Generation::new(request.generation_id);
    let result = call.caller.heartbeat_classic(&request.group_id, &member, generation).await;
    HeartbeatResponse { error_code: result_code(call, result), ..Default::default() }
}

pub(in crate::kafka) async fn leave_group(
    call: &Call<'_>,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let group = request.group_id.as_str();
    if call.version < LEAVE_BATCHED {
        let members = [member_ids(request.member_id, None)];
        // Before `LEAVE_BATCHED`, the response has a single code, which reports an error of the
        // group or else an error of the member.
        let result = call
            .caller
            .leave_classic(group, &members)
            .await
            .and_then(|member_results| member_results.into_iter().collect());
        return LeaveGroupResponse { error_code: result_code(call, result), ..Default::default() };
    }

    let members: Vec<_> = request
        .members
        .iter()
        .map(|member| member_ids(member.member_id.clone(), member.group_instance_id.clone()))
        .collect();
    match call.caller.leave_classic(group, &members).await {
        Ok(results) => {
            let members =
                request.members.into_iter().zip(results).map(|(member, result)| MemberResponse {
                    member_id: member.member_id,
                    group_instance_id: member.group_instance_id,
                    error_code: result_code(call, result),
                });
            LeaveGroupResponse { members: members.collect(), ..Default::default() }
        }
        Err(error) => {
            LeaveGroupResponse { error_code: error_code(call, &error), ..Default::default() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_client_id_gives_a_valid_and_new_member_id() {
        let mut rng = Rng::seeded(1);
        let long = "x".repeat(1_000);
        let pod = "payments-service-eu-west-1-pod-0";
        let instance = &long[..limits::CLASSIC_INSTANCE_ID_BYTES_MAX];
        for (client, prefix) in
            [(pod, pod), (instance, instance), ("", ""), ("é a/b\n", "ab"), (&long, &long[..267])]
        {
            let id = generate_id(client, &mut rng);
            assert_eq!(id.as_str().rsplit_once('-').unwrap().0, prefix);
            assert_ne!(id, generate_id(client, &mut rng));
        }
    }
}
