//! The routes of the registry. `docs/reference/schema-registry.md` describes each.

mod associations;
mod call;
mod schemas;
mod settings;
mod subjects;

use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::json;

pub(crate) use call::Call;

pub(crate) fn routes() -> Router {
    let config = get(settings::config).put(settings::set_config).delete(settings::reset_config);
    let mode = get(settings::mode).put(settings::set_mode).delete(settings::reset_mode);
    Router::new()
        .route("/", get(async || Json(json!({}))))
        .route("/schemas", get(schemas::list))
        .route("/schemas/types", get(async || Json(json!(["AVRO", "JSON", "PROTOBUF"]))))
        .route("/schemas/ids/{id}", get(schemas::by_id))
        .route("/schemas/ids/{id}/schema", get(schemas::text))
        .route("/schemas/ids/{id}/subjects", get(schemas::subjects))
        .route("/schemas/ids/{id}/versions", get(schemas::versions))
        .route("/schemas/guids/{guid}", get(schemas::by_guid))
        .route("/subjects", get(subjects::list))
        .route("/subjects/{subject}", post(subjects::look_up).delete(subjects::delete))
        .route("/subjects/{subject}/versions", get(subjects::versions).post(subjects::register))
        .route(
            "/subjects/{subject}/versions/{version}",
            get(subjects::version).delete(subjects::delete_version),
        )
        .route("/subjects/{subject}/versions/{version}/schema", get(subjects::text))
        .route("/subjects/{subject}/versions/{version}/referencedby", get(subjects::referenced_by))
        .route("/compatibility/subjects/{subject}/versions", post(subjects::check))
        .route("/compatibility/subjects/{subject}/versions/{version}", post(subjects::check_one))
        .route("/config", config.clone())
        .route("/config/{subject}", config)
        .route("/mode", mode.clone())
        .route("/mode/{subject}", mode)
        .route("/associations/resources/{namespace}/{topic}", get(associations::of_topic))
}
