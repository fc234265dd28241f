use quipu_types::limits::{REGISTRY_BYTES_MAX, SCHEMA_TEXT_BYTES_MAX, SUBJECT_VERSIONS_MAX};
use quipu_types::schema::{Compatibility, NUMBER_MAX, SchemaMode, SchemaSettingKey};
use quipu_types::{ErrorCode, MetadataVersion, OperationError};

use super::*;
use crate::command::Command;
use crate::recover::Recovery;
use crate::state_machine::{self, State};

pub(crate) fn subject(name: &str) -> Subject {
    Subject::new(name).unwrap()
}

/// A registration of the schema number `content`, checked against the registry as it is now.
pub(crate) fn checked(registry: &Registry, name: &str, content: u16) -> Registration {
    referring(registry, name, content, &[])
}

fn referring(registry: &Registry, name: &str, content: u16, to: &[(&str, u32)]) -> Registration {
    let reference = |(name, version): &(&str, u32)| SchemaReference {
        name: (*name).to_owned(),
        subject: subject(name),
        version: *version,
    };
    let references: Vec<_> = to.iter().map(reference).collect();
    let basis = registry.basis(&subject(name), &references);
    let guid = SchemaGuid::from_bytes(u128::from(content).to_be_bytes());
    let (format, text) = (SchemaFormat::Avro, content.to_string());
    let schema = Arc::new(SchemaRecord { guid, format, name: None, text, references });
    let initial = SchemaSettings::default();
    Registration { subject: subject(name), schema, id: None, version: None, initial, basis }
}

/// Applies a change twice, as a retry does. Checks that the second time changes nothing, and that a
/// refusal changes nothing.
fn apply(registry: &mut Registry, change: SchemaChange) -> Result<Option<Registered>, ErrorCode> {
    let before = registry.clone();
    let result = registry.apply(change.clone());
    let after = if result.is_ok() { registry.clone() } else { before };
    assert_eq!(registry.apply(change).is_ok(), result.is_ok());
    assert!(*registry == after, "the registry changed");
    result.map_err(|refusal| refusal.code())
}

/// Returns the version's number and id.
fn submit(registry: &mut Registry, new: Registration) -> Result<(u32, u32), ErrorCode> {
    let Registered { version, .. } = apply(registry, SchemaChange::Register(new))?.unwrap();
    Ok((version.number, version.id.get()))
}

fn register(registry: &mut Registry, name: &str, content: u16) -> Result<(u32, u32), ErrorCode> {
    submit(registry, checked(registry, name, content))
}

fn import(
    registry: &mut Registry,
    name: &str,
    content: u16,
    version: u32,
    id: u32,
) -> Result<(u32, u32), ErrorCode> {
    let (id, version) = (Some(SchemaId::new(id)), Some(version));
    submit(registry, Registration { id, version, ..checked(registry, name, content) })
}

fn delete(
    registry: &mut Registry,
    name: &str,
    number: Option<u32>,
    is_permanent: bool,
) -> Result<Vec<u32>, ErrorCode> {
    let subject = subject(name);
    let versions = registry.to_delete(&subject, number.map(VersionAt::Number), is_permanent);
    let versions = versions.map_err(|refusal| refusal.code())?;
    apply(registry, SchemaChange::Delete { subject, versions: versions.clone(), is_permanent })?;
    Ok(versions)
}

fn configure(
    registry: &mut Registry,
    name: Option<&str>,
    set: SchemaSettings,
    force: bool,
) -> Result<(), ErrorCode> {
    let subject = name.map(subject);
    apply(registry, SchemaChange::Configure { subject, set, reset: Vec::new(), force }).map(drop)
}

fn level(compatibility: Compatibility) -> SchemaSettings {
    SchemaSettings { compatibility: Some(compatibility), ..SchemaSettings::default() }
}

fn mode(mode: SchemaMode) -> SchemaSettings {
    SchemaSettings { mode: Some(mode), ..SchemaSettings::default() }
}

#[test]
fn a_schema_has_one_id_in_all_subjects_and_ids_are_not_assigned_again() {
    let registry = &mut Registry::default();
    assert_eq!(register(registry, "a", 7), Ok((1, 1)));
    assert_eq!(register(registry, "a", 8), Ok((2, 2)));
    assert_eq!(register(registry, "a", 7), Ok((1, 1)));
    assert_eq!(register(registry, "b", 8), Ok((1, 2)));
    assert_eq!(delete(registry, "a", None, false), Ok(vec![1, 2]));
    assert_eq!(register(registry, "a", 7), Ok((3, 1)), "a soft-deleted schema keeps its id");
    assert_eq!(delete(registry, "a", None, false), Ok(vec![3]));
    assert_eq!(delete(registry, "a", None, true), Ok(vec![1, 2, 3]));
    assert_eq!(registry.schemas().keys().map(|id| id.get()).collect::<Vec<_>>(), [2]);
    assert_eq!((registry.subjects().len(), registry.versions, registry.bytes), (1, 1, 1));
    assert_eq!(register(registry, "a", 7), Ok((1, 3)));
}

#[test]
fn a_registration_is_rejected_if_anything_that_its_check_used_has_changed() {
    let changes: [fn(&mut Registry) -> bool; 4] = [
        |registry| register(registry, "a", 3).is_ok(),
        |registry| delete(registry, "a", Some(1), false).is_ok(),
        |registry| configure(registry, None, level(Compatibility::Full), false).is_ok(),
        |registry| {
            [false, true].iter().all(|hard| delete(registry, "part", None, *hard).is_ok())
                && register(registry, "part", 10).is_ok()
        },
    ];
    for change in changes {
        let registry = &mut Registry::default();
        register(registry, "a", 1).unwrap();
        register(registry, "part", 9).unwrap();
        let early = referring(registry, "a", 2, &[("part", 1)]);
        register(registry, "unrelated", 4).unwrap();
        assert!(registry.preview(&early).is_ok());
        assert!(change(registry));
        assert_eq!(registry.preview(&early), Err(SchemaRefusal::Stale { subject: subject("a") }));
    }
}

#[test]
fn the_level_selects_the_versions_to_compare() {
    let registry = &mut Registry::default();
    for content in 1..=4 {
        register(registry, "a", content).unwrap();
    }
    delete(registry, "a", Some(4), false).unwrap();
    let numbers = |level| -> Vec<u32> {
        registry.compared(&subject("a"), level).iter().map(|it| it.number).collect()
    };
    assert!(numbers(Compatibility::None).is_empty());
    assert_eq!(numbers(Compatibility::Full), [3]);
    assert_eq!(numbers(Compatibility::ForwardTransitive), [3, 2, 1]);
}

#[test]
fn initial_settings_apply_only_to_a_subject_without_versions_that_does_not_set_them() {
    let registry = &mut Registry::default();
    register(registry, "used", 1).unwrap();
    configure(registry, Some("set"), level(Compatibility::Forward), false).unwrap();
    let expected = [Some(Compatibility::Full), None, Some(Compatibility::Forward)];
    for (name, expected) in ["new", "used", "set"].into_iter().zip(expected) {
        let initial = level(Compatibility::Full);
        submit(registry, Registration { initial, ..checked(registry, name, 2) }).unwrap();
        assert_eq!(registry.own_settings(Some(&subject(name))).compatibility, expected, "{name}");
    }
    delete(registry, "set", None, false).unwrap();
    assert!(registry.own_settings(Some(&subject("set"))).is_empty());
}

#[test]
fn a_deletion_is_soft_before_it_is_permanent() {
    let registry = &mut Registry::default();
    register(registry, "a", 1).unwrap();
    register(registry, "a", 2).unwrap();
    for (name, number, is_permanent, expected) in [
        ("b", None, false, Err(ErrorCode::UnknownSubject)),
        ("a", Some(3), false, Err(ErrorCode::UnknownSchemaVersion)),
        ("a", Some(1), true, Err(ErrorCode::SchemaVersionNotDeleted)),
        ("a", Some(1), false, Ok(vec![1])),
        ("a", Some(1), false, Err(ErrorCode::SchemaVersionDeleted)),
        ("a", None, true, Err(ErrorCode::SubjectNotDeleted)),
        ("a", None, false, Ok(vec![2])),
        ("a", None, false, Err(ErrorCode::SubjectDeleted)),
        ("a", Some(1), true, Ok(vec![1])),
        ("a", None, true, Ok(vec![2])),
        ("a", None, true, Err(ErrorCode::UnknownSubject)),
    ] {
        assert_eq!(delete(registry, name, number, is_permanent), expected, "{number:?}");
    }
    assert_eq!(*registry, Registry { last_id: 2, ..Registry::default() });
}

#[test]
fn a_version_is_kept_as_long_as_a_schema_that_refers_to_it() {
    let registry = &mut Registry::default();
    let to_part =
        |registry: &Registry, name, content| referring(registry, name, content, &[("part", 1)]);
    assert_eq!(submit(registry, to_part(registry, "whole", 2)), Err(ErrorCode::InvalidSchema));
    register(registry, "part", 1).unwrap();
    submit(registry, to_part(registry, "whole", 2)).unwrap();
    // A reference within the subject does not prevent the subject's deletion.
    submit(registry, to_part(registry, "part", 3)).unwrap();
    for is_permanent in [false, true] {
        assert_eq!(delete(registry, "part", None, is_permanent), Err(ErrorCode::SchemaReferenced));
        delete(registry, "whole", None, is_permanent).unwrap();
        assert_eq!(delete(registry, "part", None, is_permanent), Ok(vec![1, 2]));
    }
}

#[test]
fn an_import_keeps_ids_and_versions_and_overwrites_nothing() {
    let (registry, forbidden) = (&mut Registry::default(), ErrorCode::SchemaChangeForbidden);
    register(registry, "old", 1).unwrap();
    assert_eq!(import(registry, "a", 2, 5, 100), Err(forbidden));
    assert_eq!(configure(registry, None, mode(SchemaMode::Import), false), Err(forbidden));
    configure(registry, Some("a"), mode(SchemaMode::Import), false).unwrap();
    assert_eq!(register(registry, "a", 2), Err(forbidden));
    assert_eq!(import(registry, "a", 2, 5, 100), Ok((5, 100)));
    assert_eq!(import(registry, "a", 1, 3, 50), Ok((3, 50)), "a second id of one schema");
    assert_eq!(import(registry, "a", 3, 6, 100), Err(forbidden));
    assert_eq!(import(registry, "a", 3, 5, 101), Err(forbidden));
    assert_eq!(import(registry, "a", 3, 0, 101), Err(ErrorCode::InvalidSchemaVersion));
    assert_eq!(import(registry, "a", 3, 6, 0), Err(ErrorCode::InvalidSchema));
    assert_eq!(
        registry.versions("a", SoftDeleted::Excluded).map(|it| it.number).collect::<Vec<_>>(),
        [3, 5]
    );
    assert_eq!(register(registry, "old", 4), Ok((2, 101)));
    assert_eq!(import(registry, "a", 5, 6, NUMBER_MAX), Err(ErrorCode::InvalidSchema));
    import(registry, "a", 5, 6, 2_000_000_000).unwrap();
    assert_eq!(register(registry, "old", 6), Ok((3, 2_000_000_001)));
    registry.last_id = NUMBER_MAX;
    assert_eq!(register(registry, "old", 7), Err(ErrorCode::RegistryFull));
}

#[test]
fn a_read_only_subject_accepts_only_a_change_of_its_mode() {
    let (registry, forbidden) = (&mut Registry::default(), ErrorCode::SchemaChangeForbidden);
    register(registry, "a", 1).unwrap();
    configure(registry, Some("a"), mode(SchemaMode::ReadOnly), false).unwrap();
    assert_eq!(register(registry, "a", 1), Ok((1, 1)));
    assert_eq!(register(registry, "a", 2), Err(forbidden));
    assert_eq!(delete(registry, "a", None, false), Err(forbidden));
    assert_eq!(configure(registry, Some("a"), level(Compatibility::None), false), Err(forbidden));
    let (subject, set, reset) = (Some(subject("a")), <_>::default(), vec![SchemaSettingKey::Mode]);
    apply(registry, SchemaChange::Configure { subject, set, reset, force: false }).unwrap();
    assert_eq!(register(registry, "a", 2), Ok((2, 2)));
}

#[test]
fn the_size_of_a_schema_of_the_registry_and_of_a_subject_is_limited() {
    let sized = |registry: &Registry, content, bytes| {
        let mut new = checked(registry, "a", content);
        Arc::make_mut(&mut new.schema).text = "\u{1}".repeat(bytes);
        new
    };
    let registry = &mut Registry::default();
    let (largest, too_large) = (SCHEMA_TEXT_BYTES_MAX, SCHEMA_TEXT_BYTES_MAX + 1);
    let command = Command::ChangeSchemas(SchemaChange::Register(sized(registry, 1, largest)));
    assert!(command.encode().len() < quipu_consensus::COMMAND_BYTES_MAX);
    assert_eq!(submit(registry, sized(registry, 1, too_large)), Err(ErrorCode::SchemaTooLarge));

    let full = &mut Registry { bytes: REGISTRY_BYTES_MAX - 10, ..Registry::default() };
    assert_eq!(submit(full, sized(full, 1, 11)), Err(ErrorCode::RegistryFull));
    assert_eq!(submit(full, sized(full, 1, 10)), Ok((1, 1)));
    assert_eq!(register(full, "b", 1), Ok((1, 1)), "the schema is stored once");

    let id = SchemaId::new(register(registry, "a", 1).unwrap().1);
    let versions = (1..).map(|number| Version { number, id, is_deleted: true });
    let versions = versions.take(SUBJECT_VERSIONS_MAX - 1).collect();
    registry.put_subject(subject("a"), Arc::new(SubjectRecord { versions, ..<_>::default() }));
    assert_eq!(register(registry, "a", 2), Ok((1_000, 2)));
    assert_eq!(register(registry, "a", 3), Err(ErrorCode::RegistryFull));
}

#[test]
fn a_recovery_skips_ids() {
    let (mut state, version) = (State::default(), MetadataVersion::new(9));
    let recovery = Recovery { cluster: <_>::default(), survivors: vec![], holders: [].into() };
    let command =
        Command::ChangeSchemas(SchemaChange::Register(checked(&state.image.schemas, "a", 1)));
    state_machine::apply(&mut state, version, command).unwrap();
    let registry = &mut Registry::clone(&recovery.apply(&state, version).image.schemas);
    assert_eq!(register(registry, "a", 2), Ok((2, 100_002)));
}

/// Pins the bytes stored in the journal. Any change here requires a new format level.
#[test]
fn the_replicated_form_is_the_documented_one() {
    let registry = &mut Registry::default();
    register(registry, "fees", 1).unwrap();
    let changes = [
        SchemaChange::Register(checked(registry, "fees", 2)),
        SchemaChange::Delete { subject: subject("fees"), versions: vec![1], is_permanent: false },
        SchemaChange::Configure {
            subject: None,
            set: level(Compatibility::Full),
            reset: vec![SchemaSettingKey::Mode],
            force: false,
        },
    ];
    let page = include_str!("../../../../../docs/formats/schemas.md");
    for command in changes.map(Command::ChangeSchemas) {
        let bytes = command.encode();
        let text = String::from_utf8_lossy(&bytes);
        assert!(page.contains(&*text), "{text}");
        assert_eq!(Command::decode(&bytes).unwrap(), command);
    }
}
