use super::*;
use crate::stream::Origin;
use crate::{ErrorCode, Offset};

fn request(subject: &str, value_bytes: usize) -> NewRequest {
    let value = Some(vec![7_u8; value_bytes].into());
    let event = Record { value, headers: vec![header(ID_HEADER, "1")], ..Record::default() };
    NewRequest { stream: "s".into(), expected: Expected::Any, subject: subject.into(), event }
}

fn open_stream(tenant: Option<&str>) -> Labelled {
    let headers = Vec::from_iter(tenant.map(|tenant| header(TENANT_HEADER, tenant)));
    let first = Record { headers, ..Record::default() };
    Labelled {
        label: "open - RUNNING".parse().unwrap(),
        ..Labelled::new(Offset::ZERO, Origin::of(&first))
    }
}

#[test]
fn a_login_with_a_tenant_does_not_reach_the_stream_of_another() {
    for (login, owner, code) in [
        (Some("north"), Some("south"), Some(ErrorCode::InvalidAppend)),
        (Some("north"), Some("north"), None),
        (Some("north"), None, None),
        (None, Some("south"), None),
    ] {
        let write = request("cancel", 0).check("ana", login).unwrap();
        let result = write.admit_request(1, Some(&open_stream(owner)), 0, TimestampMs::new(1));
        assert_eq!(result.err().map(|it| it.code()), code, "{login:?} {owner:?}");
    }
}

#[test]
fn a_login_with_a_tenant_sends_requests_only_for_that_tenant() {
    let stored_tenant = |claimed: Option<&str>| {
        let mut start = request(START, 0);
        start.event.headers.extend(claimed.map(|tenant| header(TENANT_HEADER, tenant)));
        let write = start.check("ana", Some("north")).ok()?;
        let batch = write.batch(0, TimestampMs::new(1)).unwrap();
        let (_, record) = batch.records().unwrap().next().unwrap().unwrap();
        Some(text(&record, TENANT_HEADER).unwrap().to_owned())
    };
    assert_eq!(stored_tenant(None).as_deref(), Some("north"));
    assert_eq!(stored_tenant(Some("north")).as_deref(), Some("north"));
    assert_eq!(stored_tenant(Some("south")), None);
}

#[test]
fn an_allowance_belongs_to_one_author_and_one_kind_of_subject() {
    assert_eq!(allowance("ana", "signal.a"), allowance("ana", "signal.b.c"));
    assert_ne!(allowance("ana", "signal.a"), allowance("ana", "cancel"));
    assert_ne!(allowance("ana", "cancel"), allowance("bob", "cancel"));
    assert_ne!(allowance("ana", START), allowance("ana", "start.a"));
}

#[test]
fn a_request_uses_its_allowance_by_its_size() {
    let open = open_stream(None);
    for (value_bytes, units) in [(0, 1), (4_096, 1), (4_097, 2), (VALUE_BYTES_MAX, 16)] {
        let write = request("cancel", value_bytes).check("ana", None).unwrap();
        let admit = |used| write.admit_request(1, Some(&open), used, TimestampMs::new(1));
        assert_eq!(admit(UNITS_MAX - units).unwrap()[0], header(REQUEST_HEADER, "1024"));
        assert_eq!(admit(UNITS_MAX - units + 1).unwrap_err().code(), ErrorCode::RequestLimit);
    }
}
