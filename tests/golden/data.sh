#!/bin/bash
# Archives the data directory of one node, for `tests/tests/storage/golden.rs`.
# Never replace a released archive. Usage: tests/golden/data.sh QUIPU
set -euo pipefail
quipu=$1 archive=$(dirname "$0")/level-1.tar.gz dir=$(mktemp -d) node=
trap 'if [ -n "$node" ]; then kill -9 "$node" || true; fi; rm -r "$dir"' EXIT
q() { "$quipu" --servers 127.0.0.1:19192 "$@"; }

start() {
    "$quipu" serve --set "node.data-dir=$dir/data" --set node.id=1 \
        --set cluster.bootstrap=1@127.0.0.1:19292 --set listeners.peer=127.0.0.1:19292 \
        --set listeners.client=127.0.0.1:19192 --set listeners.metrics=127.0.0.1:19392 \
        --set cluster.form-after=0s --set cluster.shards-per-node=2 --set storage.min-free=64MiB \
        --set journal.file-bytes=4MiB --set log.filter=warn &
    node=$!
    until q cluster health >/dev/null 2>&1; do kill -0 "$node"; sleep 0.2; done
}

# A clean stop leaves the first part in checkpoints and segments.
start
q policy set 'fees*' --config retention-bytes=7GiB
q topic create fees
q role set clerk --allow publish:fees
echo '{"type":"object","title":"CaseFiled"}' >"$dir/CaseFiled.json"
q schema register "$dir/CaseFiled.json"
seq 0 49 | q pub fees
q sub fees --group billing --from start --until end >/dev/null
q topic create cases --config streams=on
q pub cases --key 17 filed
q topic create jobs
q queue create mail --topic jobs
q pub jobs first
q sub jobs --queue mail -n 1
kill "$node"
wait "$node"

# A kill leaves the second part in the journal.
start
q topic create people --config cleanup-policy=compact
q pub people --key anna judge
q pub jobs second
seq 50 99 | q pub fees
kill -9 "$node"
wait "$node" || node=
tar --create --gzip --file "$archive" --owner 0 --group 0 --directory "$dir" data
