//! The announcements of services, which are part of `quipu.v1.Schemas`.

use std::sync::Arc;

use quipu_broker::caller::AnnounceError;
use quipu_proto::v1;
use quipu_types::announcement::Announcement;

use super::call::{Call, Handled};

/// Records announcements.
pub(super) async fn announce(
    call: Call,
    request: v1::AnnounceRequest,
) -> Handled<v1::AnnounceResponse> {
    call.caller.announce(parse(request.announcements)?, call.deadline).await?;
    Ok(v1::AnnounceResponse::default())
}

/// Lists the announcements that the caller may see.
pub(super) async fn list(
    call: Call,
    _: v1::ListAnnouncementsRequest,
) -> Handled<v1::ListAnnouncementsResponse> {
    let stored = call.caller.announcements(call.deadline).await?.into_iter();
    let announcements = stored.map(|(announcement, last_day)| v1::StoredAnnouncement {
        announcement: Some(Arc::unwrap_or_clone(announcement).into()),
        last_day,
    });
    Ok(v1::ListAnnouncementsResponse { announcements: announcements.collect() })
}

fn parse(announcements: Vec<v1::Announcement>) -> Result<Vec<Announcement>, AnnounceError> {
    Ok(announcements.into_iter().map(Announcement::try_from).collect::<Result<_, _>>()?)
}
