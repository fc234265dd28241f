//! The settings of the archive.

use super::{GIB, Kind, MIB, Setting};

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        key: "archive.url",
        kind: Kind::Text,
        default: Some(""),
        doc: "Where topics with archive=on keep their records: s3://BUCKET/PREFIX, or the absolute \
             path of a directory that all nodes share. The bucket or the directory must exist, \
             and every node needs the same one. The variables AWS_ACCESS_KEY_ID, \
             AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL configure S3. A node starts \
             even if the location is unreachable. While topics are archived, it refuses a changed \
             value unless it finds the archive there.",
    },
    Setting {
        key: "archive.cache-bytes",
        kind: Kind::Bytes { min: MIB, max: 1_024 * GIB },
        default: Some("256MiB"),
        doc: "The cache for data that is read from the archive. Loads in flight use up to 1.5 times \
             that, or eight batches if that is more. Each read in progress also keeps the blocks \
             that it needs. Memory is allocated only when needed.",
    },
    Setting {
        key: "archive.check-interval",
        kind: Kind::Duration { min_ms: 100, max_ms: 3_600_000 },
        default: Some("5m"),
        doc: "How often the cluster checks that no copy of it uses the same archive. A node \
             deletes no objects in its first three intervals. Use the same value on every node.",
    },
];
