//! The announcements of services, which are part of `quipu.v1.Schemas`.

use std::sync::Arc;

use quipu_broker::caller::AnnounceError;
use quipu_proto::v1;
use quipu_types::announcement::Announcement;

use super::context::Context;
use super::error_map;
use super::refusal::Refusal;

/// Records announcements.
pub(super) async fn announce(
    context: Context,
    request: v1::AnnounceRequest,
) -> Result<v1::AnnounceResponse, Refusal> {
    let error = match parse(request.announcements) {
        Ok(announcements) => {
            let stored = context.caller.announce(announcements, context.deadline(0)).await;
            stored.err().map(|error| error_map::error(&error))
        }
        Err(error) => Some(error_map::error(&error)),
    };
    Ok(v1::AnnounceResponse { error })
}

/// Lists the announcements that the caller may see.
pub(super) async fn list(
    context: Context,
    _: v1::ListAnnouncementsRequest,
) -> Result<v1::ListAnnouncementsResponse, Refusal> {
    let stored = context.caller.announcements(context.deadline(0)).await?.into_iter();
    let announcements = stored.map(|(announcement, last_day)| v1::StoredAnnouncement {
        announcement: Some(Arc::unwrap_or_clone(announcement).into()),
        last_day,
    });
    Ok(v1::ListAnnouncementsResponse { announcements: announcements.collect() })
}

fn parse(announcements: Vec<v1::Announcement>) -> Result<Vec<Announcement>, AnnounceError> {
    Ok(announcements.into_iter().map(Announcement::try_from).collect::<Result<_, _>>()?)
}
