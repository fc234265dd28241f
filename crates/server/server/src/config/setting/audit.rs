//! The settings of the audit log.

use super::{GIB, Kind, Setting};

const DAY_MS: u64 = 86_400_000;

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        key: "audit.enabled",
        kind: Kind::OneOf(&["auto", "true", "false"]),
        default: Some("auto"),
        doc: "Whether this node records logins, denials, administrative calls and the offsets \
             that each user published, read and committed. auto is true unless auth.client is \
             off.",
    },
    Setting {
        key: "audit.interval",
        kind: Kind::Duration { min_ms: 100, max_ms: 3_600_000 },
        default: Some("1m"),
        doc: "How often offset ranges and repeated failures are recorded, and the head of the \
             node's chain is reported. A crash loses the ranges of the current interval.",
    },
    Setting {
        key: "audit.file-bytes",
        kind: Kind::Bytes { min: 4 << 10, max: GIB },
        default: Some("64MiB"),
        doc: "How many bytes of records may wait in the data directory while the topic __audit \
             is unavailable.",
    },
    Setting {
        key: "audit.when-full",
        kind: Kind::OneOf(&["continue", "refuse"]),
        default: Some("continue"),
        doc: "What the node does when audit.file-bytes is reached. continue serves all requests \
             and counts the lost records. refuse also rejects new logins and administrative \
             calls with AUDIT_FULL; clients that have logged in can still publish and read.",
    },
    Setting {
        key: "audit.retention",
        kind: Kind::Duration { min_ms: 400 * DAY_MS, max_ms: 36_500 * DAY_MS },
        default: Some("400d"),
        doc: "How long the topic __audit keeps its records. The longest value that any node has \
             ever had applies, so lowering it deletes nothing.",
    },
    Setting {
        key: "audit.archive",
        kind: Kind::OneOf(&["true", "false"]),
        default: Some("false"),
        doc: "Whether the topic __audit is archived. It needs archive.url. The controller's value \
             applies, so use the same one on every node.",
    },
];
