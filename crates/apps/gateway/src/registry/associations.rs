//! `/associations/…`: the subject of a topic.
//!
//! Recent serializers send this request before all others, and use the subject `TOPIC-value` only
//! if the response is an empty list or 404. Any other error stops the producer.

use axum::extract::Path;
use axum::{Extension, Json};
use serde_json::json;

use super::call::{Call, Reply};

/// Responds with the topic's setting `schema-subject`, which applies to values. The namespace is
/// the id of a Kafka cluster, and is ignored because the registry serves only its own cluster.
pub(super) async fn of_topic(
    Extension(call): Extension<Call>,
    Path((namespace, name)): Path<(String, String)>,
) -> Reply {
    let selects = |parameter, value| {
        call.query.values(parameter).next().is_none() || call.query.has(parameter, value)
    };
    if !(selects("resourceType", "topic") && selects("associationType", "value")) {
        return Ok(Json(json!([])));
    }

    let topic = match call.client.admin().describe_topic(&name).await {
        Ok(topic) => topic,
        // An empty list would make the serializer use the wrong subject until it restarts.
        Err(error) if error.is_unavailable() => return Err(error.into()),
        // The topic does not exist yet, or the caller may not see it.
        Err(_) => return Ok(Json(json!([]))),
    };

    let subject = topic.config.iter().find(|it| it.key == "schema-subject" && !it.value.is_empty());
    let association = subject.map(|subject| {
        json!({
            "subject": subject.value,
            "resourceName": topic.name,
            "resourceNamespace": namespace,
            "resourceId": topic.topic_id,
            "resourceType": "topic",
            "associationType": "value",
            "frozen": false,
        })
    });
    Ok(Json(call.query.page(association)?.into()))
}
