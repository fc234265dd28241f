//! Runs each target on seeded mutations of its corpus.

use std::path::Path;

use quipu_fuzz::{Mutator, TARGETS, Target, caught, find, load};
use quipu_runtime::first_seed;

/// The quick set runs a target's number of mutations divided by this.
const QUICK_DIVISOR: usize = 5;

macro_rules! mutations {
    ($($name:ident: $count:literal,)+) => {
        $(
            #[test]
            fn $name() {
                mutate(stringify!($name), $count / QUICK_DIVISOR);
            }
        )+

        mod all {
            $(
                #[test]
                #[ignore = "long: all mutations"]
                fn $name() {
                    super::mutate(stringify!($name), $count);
                }
            )+
        }

        #[test]
        fn every_target_is_tried() {
            let tried = [$(stringify!($name)),+];
            for target in TARGETS {
                assert!(tried.contains(&target.name), "target {} has no mutation test", target.name);
            }
        }
    };
}

mutations! {
    record_batch: 6_000,
    batch_run: 6_000,
    decompress_gzip: 2_000,
    decompress_snappy: 3_000,
    decompress_lz4: 3_000,
    decompress_zstd: 2_000,
    journal_files: 1_500,
    journal_damage: 1_500,
    segment_files: 2_000,
    segment_damage: 2_000,
    segment_index: 2_000,
    compaction: 1_500,
    partition_checkpoint: 5_000,
    archive_list: 5_000,
    archive_object: 2_000,
    kv_key: 10_000,
    shard_rows: 1_500,
    bundle: 6_000,
    queues: 6_000,
    shard_apply: 1_500,
    shard_snapshot: 1_500,
    group_commands: 3_000,
    group_state: 2_000,
    raft_stored: 10_000,
    raft_exchange: 3_000,
    raft_frames: 6_000,
    peer_calls: 6_000,
    grpc_requests: 6_000,
    kafka_request: 6_000,
    kafka_records: 6_000,
    kafka_connection: 1_000,
    classic_group: 2_000,
    topic_requests: 2_000,
    stream_index: 2_000,
    subscription: 2_000,
    metadata_commands: 1_500,
    metadata_state: 1_500,
    identity_file: 3_000,
    config_toml: 3_000,
    access_texts: 2_000,
    audit_file: 1_000,
    backup_manifest: 3_000,
    jwt: 1_500,
    envelope: 3_000,
    schema_avro: 1_500,
    value_avro: 3_000,
    schema_json: 600,
    value_json: 3_000,
    schema_protobuf: 400,
    value_protobuf: 3_000,
    encode_avro: 3_000,
    encode_protobuf: 1_000,
    document: 3_000,
    export_file: 3_000,
    selection: 3_000,
    queue_texts: 6_000,
    expression: 3_000,
    schedule: 1_500,
    workflow_yaml: 1_500,
    cli_values: 6_000,
    cli_args: 1_000,
}

fn mutate(name: &str, count: usize) {
    let target = find(name).unwrap_or_else(|| panic!("there is no target {name}"));
    let corpus = load(target).unwrap_or_else(|error| panic!("corpus of {name}: {error}"));
    let corpus: Vec<Vec<u8>> = corpus.into_iter().map(|(_, input)| input).collect();
    let mut mutator = Mutator::seeded(first_seed());
    for _ in 0..count {
        let input = mutator.next(&corpus).expect("a corpus has inputs");
        if let Err(message) = caught(|| (target.run)(&input)) {
            fail(target, &input, &message);
        }
    }
}

fn fail(target: &Target, input: &[u8], message: &str) -> ! {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("found-{}", target.name));
    std::fs::write(&file, input).expect("save the failing input");
    let (name, file) = (target.name, file.display());
    panic!("{message}\nto keep the input as a test, copy {file} to corpus/{name}/");
}
