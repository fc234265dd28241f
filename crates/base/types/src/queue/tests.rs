use super::*;
use crate::ErrorCode;

const FEES: QueueTopic<'_> = QueueTopic { name: "fees", partitions: 10_000, is_compacted: false };

fn texts(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn declare(id: u64, settings: &str) -> QueueChange {
    QueueChange::Declare {
        id: QueueId::new(id),
        settings: texts(settings),
        starts: Vec::new(),
        may_recreate: false,
    }
}

fn starting_at(starts: impl IntoIterator<Item = (u32, u64)>) -> QueueChange {
    let starts = starts.into_iter().collect();
    QueueChange::Declare { id: QueueId::new(9), settings: texts(""), starts, may_recreate: false }
}

fn refusal(change: &QueueChange, queues: &Queues, name: &str) -> ErrorCode {
    let mut after = queues.clone();
    let error = change.apply(FEES, &mut after, &mut Vec::new(), name).err();
    assert_eq!(after, *queues, "{change:?}");
    error.expect("refused").code()
}

#[test]
fn settings_at_their_bounds_are_accepted_and_printed_as_given() {
    let valid = "lock=1s;lock=12h;max-deliveries=1;max-deliveries=1000;max-deliveries=unlimited;\
                 first-pause=365d;longest-pause=0ms;order=key;types=A,B;dead-letters={1}.dead";
    for given in valid.split(';').map(texts) {
        let settings = QueueSettings::parse(&given).expect("valid");
        let printed = settings.to_map();
        assert!(given.iter().all(|(key, value)| printed[key] == *value), "{printed:?}");
        assert_eq!(QueueSettings::parse(&printed), Ok(settings));
    }
}

#[test]
fn invalid_names_and_settings_create_nothing() {
    let invalid = "lock=999ms lock=12h1ms lock=30 max-deliveries=0 max-deliveries=1001 locks=1s \
                   first-pause=366d first-pause=2s;longest-pause=1s order=fifo types=A,,B \
                   dead-letters= dead-letters={topic} dead-letters={2} dead-letters=__audit";
    let long = format!("types={}", "x".repeat(4_097));
    for settings in invalid.split(' ').chain([long.as_str()]) {
        assert_eq!(refusal(&declare(1, settings), &Queues::new(), "q"), ErrorCode::InvalidQueue);
    }
    for name in ["", "..", "a\nb", &"x".repeat(256)] {
        assert_eq!(refusal(&declare(1, ""), &Queues::new(), name), ErrorCode::InvalidQueue);
    }
}

#[test]
fn only_alter_changes_settings_and_nothing_changes_the_order_or_the_types() {
    let mut queues = Queues::new();
    let alter = |settings| QueueChange::Alter { settings: texts(settings) };
    assert_eq!(refusal(&alter(""), &queues, "q"), ErrorCode::UnknownQueue);
    for change in
        [declare(1, "order=key;types=A,B"), alter("lock=5s"), declare(2, "types=B, A;lock=9s")]
    {
        change.apply(FEES, &mut queues, &mut Vec::new(), "q").expect("valid");
    }
    assert_eq!((queues["q"].id.get(), queues["q"].settings.lock.as_secs()), (1, 5));
    for change in [declare(3, "order=none"), declare(3, "types="), alter("types=A")] {
        assert_eq!(refusal(&change, &queues, "q"), ErrorCode::QueueConflict);
    }
    assert_eq!(refusal(&alter("dead-letters=fees"), &queues, "q"), ErrorCode::InvalidQueue);
}

#[test]
fn a_queue_is_found_by_its_id_and_keeps_its_start_offsets() {
    let mut queues = Queues::new();
    for change in [starting_at([(2, 7), (0, 3)]), starting_at([(1, 4)])] {
        change.apply(FEES, &mut queues, &mut Vec::new(), "q").expect("valid");
    }
    assert!(find("fees", &queues, "q", QueueId::new(1)).is_err());
    let queue = find("fees", &queues, "q", QueueId::new(9)).expect("its id");
    assert_eq!([0, 1, 2].map(|index| queue.start(PartitionIndex::new(index)).get()), [3, 0, 7]);
    assert_eq!(refusal(&starting_at([(10_000, 0)]), &queues, "r"), ErrorCode::UnknownPartition);
}

#[test]
fn the_queues_and_the_start_offsets_of_a_topic_are_limited() {
    let mut queues = Queues::new();
    for name in (0..100).chain([0]) {
        declare(1, "")
            .apply(FEES, &mut queues, &mut Vec::new(), &name.to_string())
            .expect("within the limit");
    }
    assert_eq!(refusal(&declare(1, ""), &queues, "100"), ErrorCode::InvalidQueue);
    queues.clear();
    for name in ["0", "1", "2", "3", "4", "4"] {
        starting_at((0..10_000).map(|index| (index, 1)))
            .apply(FEES, &mut queues, &mut Vec::new(), name)
            .expect("fits");
    }
    assert_eq!(refusal(&starting_at([(0, 1)]), &queues, "5"), ErrorCode::InvalidQueue);
}

#[test]
fn a_topic_remembers_its_last_deleted_queues() {
    let mut queues = Queues::new();
    let mut deleted = Vec::new();
    let mut apply = |change: QueueChange, name: &str| {
        change.apply(FEES, &mut queues, &mut deleted, name).map_err(|error| error.code())
    };
    for name in 0..=TOPIC_DELETED_QUEUES_MAX {
        apply(declare(1, ""), &name.to_string()).expect("a new name");
        apply(QueueChange::Delete, &name.to_string()).expect("it exists");
    }

    assert_eq!(apply(declare(1, ""), "0"), Ok(()));
    assert_eq!(apply(declare(1, ""), "1"), Err(ErrorCode::QueueDeleted));
}
