//! ListGroups and DescribeGroups. Unlike in Kafka, DescribeGroups also describes groups of the type
//! `consumer`, so that older tools show their members and their lag.

use std::collections::BTreeSet;

use bytes::Bytes;
use quipu_groups::classic::{Description, Phase};
use quipu_groups::{GroupState, GroupSummary};
use quipu_kafka_wire::api::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
    ListGroupsRequest, ListGroupsResponse, ListedGroup,
};
use quipu_types::ErrorCode;

use super::error_code;
use crate::kafka::call::{Call, run_concurrently};

/// The state of a group that does not exist.
const DEAD: &str = "Dead";

pub(in crate::kafka) fn list_groups(
    call: &Call<'_>,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    if call.caller.is_listing_incomplete() {
        let error_code = call.record_code(ErrorCode::PartitionNotReady);
        return ListGroupsResponse { error_code, ..Default::default() };
    }

    let states = Filter::new(&request.states_filter);
    let types = Filter::new(&request.types_filter);
    let (groups, _) = match call.caller.list_groups() {
        Ok(listed) => listed,
        Err(error) => {
            let error_code = call.record_error(&error);
            return ListGroupsResponse { error_code, ..Default::default() };
        }
    };

    let groups = groups
        .into_iter()
        .map(encode_summary)
        .filter(|group| types.accepts(&group.group_type) && states.accepts(&group.group_state));
    ListGroupsResponse { groups: groups.collect(), ..Default::default() }
}

fn encode_summary(group: GroupSummary) -> ListedGroup {
    let (group_type, group_state) = if group.is_classic {
        ("classic", phase_name(group.phase))
    } else {
        ("consumer", state_name(group.state))
    };
    ListedGroup {
        group_id: group.name.into(),
        protocol_type: group.protocol_type,
        group_state: group_state.to_owned(),
        group_type: group_type.to_owned(),
    }
}

/// A set of names that are compared without regard to case. An empty set accepts every name.
struct Filter(BTreeSet<String>);

impl Filter {
    fn new(names: &[String]) -> Self {
        Self(names.iter().map(|name| name.to_ascii_lowercase()).collect())
    }

    fn accepts(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.contains(&name.to_ascii_lowercase())
    }
}

/// The groups to describe. A group that is named twice is described once, so that a small request
/// cannot cause a huge response.
pub(super) fn distinct(mut names: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

pub(in crate::kafka) async fn describe_groups(
    call: &Call<'_>,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let groups = distinct(request.groups).into_iter().map(async |group_id| {
        let group = match call.caller.describe_as_classic(&group_id).await {
            Ok(Some(group)) => encode_group(group),
            Ok(None) => DescribedGroup { group_state: DEAD.to_owned(), ..Default::default() },
            Err(error) => {
                DescribedGroup { error_code: error_code(call, &error), ..Default::default() }
            }
        };
        DescribedGroup { group_id, ..group }
    });
    DescribeGroupsResponse { groups: run_concurrently(groups).await, ..Default::default() }
}

fn encode_group(group: Description) -> DescribedGroup {
    // As in Kafka, only a stable group reports its protocol, subscriptions and assignments.
    let is_stable = group.phase == Phase::Stable;
    let if_stable = |bytes| if is_stable { bytes } else { Bytes::new() };
    let members = group.members.into_iter().map(|member| DescribedGroupMember {
        member_id: member.id.into(),
        group_instance_id: member.instance,
        client_id: member.client,
        client_host: member.host,
        member_metadata: if_stable(member.metadata),
        member_assignment: if_stable(member.assignment),
    });

    DescribedGroup {
        group_state: phase_name(group.phase).to_owned(),
        protocol_type: group.protocol_type,
        protocol_data: if is_stable { group.protocol } else { String::new() },
        members: members.collect(),
        ..Default::default()
    }
}

/// The state of a group of the type `consumer`.
pub(super) const fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "Empty",
        GroupState::Reconciling => "Reconciling",
        GroupState::Stable => "Stable",
    }
}

/// The state of a group of the type `classic`.
const fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Empty => "Empty",
        Phase::Preparing => "PreparingRebalance",
        Phase::Completing => "CompletingRebalance",
        Phase::Stable => "Stable",
    }
}
