#!/bin/bash
# Archives a backup, for `tests/tests/backup/restore/golden.rs`. Never replace a released archive.
# Usage: tests/golden/backup.sh QUIPU
set -euo pipefail
quipu=$1 archive=$(dirname "$0")/backup-1.tar.gz dir=$(mktemp -d)
export QUIPU_BACKUP_KEY_FILE=${archive%/*}/backup.key
q() { "$quipu" --servers 127.0.0.1:19192 "$@"; }

# Publishes values with a timestamp in 2020.
publish_old() {
    local topic=$1 offset=0
    shift
    {
        echo "{\"export\":{\"version\":1,\"topic\":\"$topic\",\"partitions\":1}}"
        for value; do
            printf '{"topic":"%s","partition":0,"offset":%d,' "$topic" $((offset++))
            printf '"timestamp":"2020-01-01T00:00:00Z","key":null,"value":"%s","headers":[]}\n' "$value"
        done
        echo "{\"end\":{\"records\":$#}}"
    } >"$dir/events"
    q import "$topic" --file "$dir/events"
}

"$quipu" serve --set "node.data-dir=$dir/data" --set node.id=1 \
    --set cluster.bootstrap=1@127.0.0.1:19292 --set listeners.peer=127.0.0.1:19292 \
    --set listeners.client=127.0.0.1:19192 --set listeners.metrics=127.0.0.1:19392 \
    --set cluster.form-after=0s --set cluster.shards-per-node=2 --set storage.min-free=64MiB \
    --set storage.retention-interval=1h --set log.filter=warn &
node=$!
trap 'kill -9 "$node" || true; rm -r "$dir"' EXIT
until q cluster health >/dev/null 2>&1; do kill -0 "$node"; sleep 0.2; done

q policy set 'fees*' --config retention-bytes=7GiB
q policy set 'jobs*' --config retention-time=unlimited
q role set clerk --allow publish:fees
q user set anna --role clerk
echo '{"type":"object","title":"CaseFiled"}' >"$dir/CaseFiled.json"
q schema register "$dir/CaseFiled.json"
q topic create metrics --config retention-time=36h
q topic create people --config cleanup-policy=compact
q pub people --key anna judge
q topic create cases --config streams=on
q pub cases --key 17 filed
q topic create jobs
q queue create mail --topic jobs
publish_old jobs first second
q sub jobs --queue mail -n 1

# The events of this topic are in two objects, and have expired in the second backup.
q topic create fees --config retention-time=unlimited
publish_old fees {0..49}
q sub fees --group billing --from start --until end >/dev/null
q backup create "$dir/b" --exclude metrics
publish_old fees {50..99}
q topic alter fees --config retention-time=7d --yes
q backup create "$dir/b" --exclude metrics
tar --create --gzip --file "$archive" --owner 0 --group 0 --directory "$dir" b
