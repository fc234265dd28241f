use super::*;
use crate::ErrorCode;

fn event(headers: &[(&str, &[u8])]) -> Record {
    let header =
        |(name, value): &(&str, &[u8])| RecordHeader::new(*name, Some(value.to_vec().into()));
    Record { headers: headers.iter().map(header).collect(), ..Record::default() }
}

fn append(name_bytes: usize, count: usize, id_bytes: usize) -> Result<Write, StreamError> {
    let events = (0..count).map(|n| event(&[(ID_HEADER, format!("{n:id_bytes$}").as_bytes())]));
    Write::append("s".repeat(name_bytes), Expected::Any, events.collect())
}

#[test]
fn an_append_is_accepted_up_to_its_limits() {
    assert!(append(200, 1_000, 512).is_ok());
    for (name, count, id) in [(0, 1, 1), (201, 1, 1), (1, 0, 1), (1, 1_001, 1), (1, 1, 513)] {
        assert!(append(name, count, id).is_err(), "{name} {count} {id}");
    }
}

#[test]
fn each_event_needs_one_id_of_its_own_and_no_reserved_header() {
    let ids = [&b""[..], b"\xFF", b"first"].map(|id| event(&[(ID_HEADER, id)]));
    let extra = RESERVED_HEADERS.into_iter().chain([ID_HEADER]);
    let extra = extra.map(|name| event(&[(ID_HEADER, b"second"), (name, b"1")]));
    for second in extra.chain(ids).chain([event(&[])]) {
        let events = vec![event(&[(ID_HEADER, b"first")]), second];
        let error = Write::append("s".into(), Expected::Any, events).expect_err("invalid");
        assert_eq!(error.fields()[0], ("index", "1".to_owned()));
    }
}

#[test]
fn only_the_last_event_may_have_a_label_and_it_must_be_well_formed() {
    let labelled = |label: &[u8]| event(&[(ID_HEADER, b"1"), (LABEL_HEADER, label)]);
    let longest = format!("stuck - {}", "x".repeat(200));
    for text in ["closed -", "open 17 RUNNING step=ship", longest.as_str()] {
        assert_eq!(Label::of(&labelled(text.as_bytes())).expect("valid").to_string(), text);
    }

    let too_long = format!("{longest}x");
    let malformed: [&[u8]; 6] =
        [b"", b"done -", b"open soon", b"open - \xFF", b"open - a\nb", too_long.as_bytes()];
    let mut appends = Vec::from(malformed.map(|label| vec![labelled(label)]));
    appends.push(vec![labelled(b"open"), event(&[(ID_HEADER, b"2")])]);
    appends.push(vec![event(&[
        (ID_HEADER, b"1"),
        (LABEL_HEADER, b"open"),
        (LABEL_HEADER, b"open"),
    ])]);
    for events in appends {
        let error = Write::append("s".into(), Expected::Any, events).expect_err("invalid");
        assert!(matches!(error, StreamError::Label { .. }), "{error}");
    }
}

#[test]
fn appends_and_deletions_are_not_duplicates_of_each_other() {
    let append = append(1, 1, 1).expect("valid");
    let delete = Write::delete("s".into(), Expected::Any, "0".into()).expect("valid");
    for (write, is_deleted, revision, expected) in [
        (&append, true, 1, Ok(true)),
        (&append, true, 2, Err(ErrorCode::StreamDeleted)),
        (&delete, true, 2, Ok(true)),
        (&delete, true, 1, Err(ErrorCode::StreamDeleted)),
        (&delete, false, 2, Err(ErrorCode::EventIdInUse)),
    ] {
        let found = [Some((revision, Offset::ZERO))];
        let decided = write.decide(Head { revision: 2, is_deleted }, &found);
        assert_eq!(decided.map(|it| it.is_some()).map_err(|it| it.code()), expected);
    }
}

#[test]
fn a_reordered_duplicate_has_the_result_of_the_original() {
    let write = append(1, 3, 1).expect("valid");
    let found = [3, 1, 2].map(|revision| Some((revision, Offset::new(revision + 6))));
    let original = Appended { is_duplicate: true, ..write.stored(0, Offset::new(7)) };
    assert_eq!(write.decide(Head { revision: 3, is_deleted: false }, &found), Ok(Some(original)));
}

#[test]
fn a_read_stays_within_the_stream_and_the_limit() {
    let read = |revision, from, max| {
        Head { revision, is_deleted: false }.to_read("s", from, max).expect("not deleted")
    };
    assert_eq!([read(9, None, 0), read(9, Some(0), 2), read(9, Some(8), 5)], [9..=9, 1..=2, 8..=9]);
    assert_eq!([0, u32::MAX].map(|max| read(5_000, Some(1), max).count()), [1_000; 2]);
    assert!(read(0, None, 0).is_empty() && read(9, Some(u64::MAX), 0).is_empty());
}
