//! Buses with different prefixes use the same types in separate topics.

use quipu_events::Service;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_prefix_applies_to_events_replies_groups_and_announcements() {
    let plain = Bus::memory("court");
    let [north, south] = ["north.", "south"].map(|prefix| plain.clone().topic_prefix(prefix));
    let _running = [&north, &south].map(|bus| Service::new(bus).on(score).start());
    north.publish(filed(1)).await.unwrap();
    let batch = south.batch(1, DEADLINE);
    batch.add(filed(2)).await.unwrap();
    assert_eq!(north.next::<Scored>().await, Scored(1));
    assert_eq!(south.next::<Scored>().await, Scored(2));
    // A record without an envelope gets its type from its topic.
    let untyped = NewRecord::new("north.cases", r#"{"case":"A-1","number":3}"#);
    plain.client().publish(untyped).await.unwrap();
    assert_eq!(north.next::<Scored>().await, Scored(3));
    north.prepare::<Noted>().await.unwrap();

    // In paused time, this returns after all other tasks have become idle.
    sleep(Duration::from_secs(1)).await;
    let admin = plain.client().admin();
    let expected = ["north.cases", "north.notes", "north.scores", "south.cases", "south.scores"];
    let topics = admin.list_topics().await.unwrap().into_iter().map(|it| it.name);
    assert_eq!(sorted(topics), expected);
    let announced = plain.client().schemas().announcements().await.unwrap().into_iter();
    assert_eq!(sorted(announced.map(|it| it.announcement.topic.to_string())), expected);
    let groups = admin.list_groups().await.unwrap().into_iter().map(|it| it.group);
    assert_eq!(sorted(groups), ["north.court-consumer", "south.court-consumer"]);
}

#[tokio::test(start_paused = true)]
async fn a_prefix_that_makes_an_invalid_topic_name_is_reported() {
    let bus = Bus::memory("court").topic_prefix("far north.");
    assert!(bus.publish(filed(1)).await.is_err());
    let error = Service::new(&bus).on(score).start().ready().await.unwrap_err().to_string();
    assert!(error.contains("Service::on") && error.contains("far north.cases"), "{error}");
}

/// The distinct names in alphabetical order.
fn sorted(names: impl Iterator<Item = String>) -> Vec<String> {
    Vec::from_iter(std::collections::BTreeSet::from_iter(names))
}
