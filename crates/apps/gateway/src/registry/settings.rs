//! `/config` and `/mode`, for the whole registry or for one subject.

use axum::extract::Path;
use axum::{Extension, Json};
use quipu_client::schemas::{DescribedSettings, SchemaSettingKey, SchemaSettings, SettingsChange};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::call::{Call, Reply, parse_value};
use crate::error_map::{ApiError, codes};

/// `None` means the whole registry.
type Subject = Option<Path<String>>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigBody {
    compatibility: Option<String>,
    /// The name in responses. Some tools send a response back as it is.
    compatibility_level: Option<String>,
    compatibility_policy: Option<String>,
    alias: Option<IgnoredAny>,
    compatibility_group: Option<IgnoredAny>,
    default_metadata: Option<IgnoredAny>,
    override_metadata: Option<IgnoredAny>,
    default_rule_set: Option<IgnoredAny>,
    override_rule_set: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct ModeBody {
    mode: String,
}

fn name(subject: &Subject) -> Option<&str> {
    subject.as_ref().map(|Path(name)| name.as_str())
}

fn has_config(settings: &SchemaSettings) -> bool {
    settings.compatibility.is_some() || settings.policy.is_some()
}

fn has_mode(settings: &SchemaSettings) -> bool {
    settings.mode.is_some()
}

/// Reads the settings of a subject or of the registry. `is_set` checks for the setting that the
/// request is about. If the subject only inherits that setting, this fails with `code`, unless the
/// query has `defaultToGlobal`.
async fn read(
    call: &Call,
    subject: &Subject,
    is_set: fn(&SchemaSettings) -> bool,
    code: u32,
) -> Result<DescribedSettings, ApiError> {
    let settings = call.schemas().settings(name(subject)).await?;
    if let Some(name) = name(subject)
        && !is_set(&settings.own)
        && !call.query.flag("defaultToGlobal")
    {
        let message =
            format!("subject {name:?} inherits this setting: add ?defaultToGlobal=true to read it");
        return Err(ApiError::new(code, message));
    }
    Ok(settings)
}

async fn change(call: &Call, subject: &Subject, change: SettingsChange) -> Result<(), ApiError> {
    call.schemas().change_settings(name(subject), change).await?;
    Ok(())
}

fn config_json(DescribedSettings { effective, .. }: DescribedSettings) -> Json<Value> {
    let level = effective.compatibility;
    let policy = effective.policy;
    Json(json!({ "compatibilityLevel": level, "compatibilityPolicy": policy }))
}

pub(super) async fn config(Extension(call): Extension<Call>, subject: Subject) -> Reply {
    read(&call, &subject, has_config, codes::COMPATIBILITY_NOT_CONFIGURED).await.map(config_json)
}

pub(super) async fn set_config(Extension(call): Extension<Call>, subject: Subject) -> Reply {
    let body: ConfigBody = call.body(codes::INVALID_COMPATIBILITY)?;
    let unsupported = [
        ("alias", body.alias),
        ("compatibilityGroup", body.compatibility_group),
        ("defaultMetadata", body.default_metadata),
        ("overrideMetadata", body.override_metadata),
        ("defaultRuleSet", body.default_rule_set),
        ("overrideRuleSet", body.override_rule_set),
    ];
    if let Some((field, _)) = unsupported.iter().find(|(_, value)| value.is_some()) {
        return Err(ApiError::new(
            codes::NOT_PERMITTED,
            format!("{field} is not supported: remove it"),
        ));
    }

    let level = body.compatibility.or(body.compatibility_level);
    let set = SchemaSettings {
        compatibility: level
            .map(|text| parse_value(&text, codes::INVALID_COMPATIBILITY))
            .transpose()?,
        policy: body
            .compatibility_policy
            .map(|text| parse_value(&text, codes::INVALID_COMPATIBILITY))
            .transpose()?,
        ..SchemaSettings::default()
    };
    if set.is_empty() {
        let message = "the body sets nothing: send compatibility or compatibilityPolicy";
        return Err(ApiError::new(codes::INVALID_COMPATIBILITY, message));
    }

    change(&call, &subject, SettingsChange { set, ..SettingsChange::default() }).await?;

    let mut response = json!({});
    if let Some(level) = set.compatibility {
        response["compatibility"] = level.name().into();
    }
    if let Some(policy) = set.policy {
        response["compatibilityPolicy"] = policy.name().into();
    }
    Ok(Json(response))
}

/// Responds with the settings before the change.
pub(super) async fn reset_config(Extension(call): Extension<Call>, subject: Subject) -> Reply {
    let old_settings = read(&call, &subject, has_config, codes::SUBJECT_NOT_FOUND).await?;
    let reset = vec![SchemaSettingKey::Compatibility, SchemaSettingKey::Policy];
    change(&call, &subject, SettingsChange { reset, ..SettingsChange::default() }).await?;
    Ok(config_json(old_settings))
}

pub(super) async fn mode(Extension(call): Extension<Call>, subject: Subject) -> Reply {
    let settings = read(&call, &subject, has_mode, codes::MODE_NOT_CONFIGURED).await?;
    Ok(Json(json!({ "mode": settings.effective.mode })))
}

pub(super) async fn set_mode(Extension(call): Extension<Call>, subject: Subject) -> Reply {
    let body: ModeBody = call.body(codes::INVALID_MODE)?;
    let mode = parse_value(&body.mode, codes::INVALID_MODE)?;
    let set = SchemaSettings { mode: Some(mode), ..SchemaSettings::default() };
    let force = call.query.flag("force");
    change(&call, &subject, SettingsChange { set, reset: Vec::new(), force }).await?;
    Ok(Json(json!({ "mode": mode })))
}

/// Responds with the mode before the change.
pub(super) async fn reset_mode(Extension(call): Extension<Call>, subject: Subject) -> Reply {
    let old_settings = read(&call, &subject, has_mode, codes::SUBJECT_NOT_FOUND).await?;
    let reset = vec![SchemaSettingKey::Mode];
    change(&call, &subject, SettingsChange { reset, ..SettingsChange::default() }).await?;
    Ok(Json(json!({ "mode": old_settings.effective.mode })))
}
