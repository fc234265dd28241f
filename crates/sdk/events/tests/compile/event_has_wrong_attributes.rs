use quipu_events::Event;

#[derive(Event)]
struct NoTopic;

#[derive(Event)]
#[event(topic = "court fees")]
struct InvalidTopic;

#[derive(Event)]
#[event(topic = "fees", key = tikcet)]
struct UnknownKey {
    ticket: String,
}

#[derive(Event)]
#[event(topic = "fees", verison = 2)]
struct UnknownArgument;

#[derive(Event)]
#[event(topic = "fees", from = NoTopic)]
struct FromWithoutVersion;

#[derive(Event)]
#[event(topic = "fees")]
struct Generic<T>(T);

fn main() {}
