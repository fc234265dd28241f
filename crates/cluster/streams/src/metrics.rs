//! All metrics of this crate.

use std::collections::BTreeMap;

use metrics::{Unit, counter, describe_counter, describe_gauge};

const CONFLICTS: &str = "quipu_stream_conflicts_total";
const STREAMS: &str = "quipu_streams";
const STREAMS_HELP: &str = "Labelled streams in the partitions that this node leads, by topic and \
    phase: open, stuck, closed, overdue. An overdue stream also counts as open or stuck.";

/// Numbers of streams, by the value of the label `phase`.
pub(crate) type ByPhase = BTreeMap<&'static str, u64>;

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_counter!(
        CONFLICTS,
        Unit::Count,
        "Writes to a stream that was not at the expected revision."
    );
    counter!(CONFLICTS).increment(0);
    describe_gauge!(STREAMS, Unit::Count, STREAMS_HELP);
}

pub(crate) fn count_conflict() {
    counter!(CONFLICTS).increment(1);
}

/// The recorder does not keep these series, because it could not remove those of a former leader.
pub(crate) fn render_streams(stores: &BTreeMap<String, ByPhase>) -> String {
    if stores.is_empty() {
        return String::new();
    }
    let mut text = format!("# HELP {STREAMS} {STREAMS_HELP}\n# TYPE {STREAMS} gauge\n");
    for (store, counts) in stores {
        for (phase, streams) in counts {
            text += &format!("{STREAMS}{{topic=\"{store}\",phase=\"{phase}\"}} {streams}\n");
        }
    }
    text
}
