"""Scenarios with an archive on a shared volume."""

import json
import re
import secrets

from catalog import runs
from lifecycle import ensure_spread, partitions
from load import Load
from nodes import metrics
from release import Release, until
from runner import ensure

MIB = 1 << 20
#: More than the journal keeps, so that a new replica cannot replay the history from there.
HISTORY_BYTES = 48 * MIB
EVENT_BYTES = 32 << 10
VALUES = {
    "archive": {"url": "/archive", "volumeClaim": "archive"},
    "config": {"storage": {"retention-interval": "1s", "checkpoint-bytes": "4MiB", "journal-bytes-kept": "16MiB"}},
}


def install(kube: Release) -> None:
    kube.prepare()
    # All pods are on one Kubernetes node, so they can share this claim.
    kube.apply({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archive"},
        "spec": {"storageClassName": "local", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
    kube.reinstall(VALUES)
    kube.settled(3)


def replica(kube: Release, ordinal: int) -> dict:
    """The partition according to this pod."""
    return json.loads(kube.exec(ordinal, "topic", "describe", "deeds", "--output=json"))["partitions"][0]


def received_bytes(pod: dict) -> float:
    """Entries and snapshots from other nodes. The size of the volume would miss a copy that is released again."""
    counts = re.findall(r'^quipu_(?:peer|snapshot)_bytes_total\{direction="in"\} (\S+)$', metrics(pod), re.M)
    ensure(len(counts) == 2, f"a counter of received bytes is missing: {counts}")
    return sum(map(float, counts))


@runs(minutes=3)
def scenario_archive_lost_volume(kube: Release) -> None:
    """a pod with an empty volume copies only the unarchived tail, and then serves the whole history"""
    install(kube)
    settings = ("archive=on", "local-retention-bytes=0", "segment-bytes=1MiB")
    kube.quipu("topic", "create", "deeds", "--partitions=1", *(f"--config={it}" for it in settings))

    # Random text, which compression cannot shrink much.
    history = [secrets.token_urlsafe(EVENT_BYTES)[:EVENT_BYTES] for _ in range(HISTORY_BYTES // EVENT_BYTES)]
    events = [*history, "the tail"]
    kube.quipu("pub", "deeds", input="\n".join(events) + "\n")

    def has_released(ordinal: int) -> bool:
        archive = replica(kube, ordinal).get("archive")
        return archive is not None and archive["local_start"] > 0.9 * len(history)

    until("every pod to release the history", lambda: all(map(has_released, (1, 2, 3))))

    before = kube.nodes()
    with Load(kube, running=2):
        kube.delete("pvc/data-quipu-1", "pod/quipu-1", "--now")
        ensure_spread(kube, 3)
    node = kube.nodes()[1]
    ensure(node not in before.values(), f"the nodes were {before} and are {kube.nodes()}")

    kube.quipu("shard", "lead", partitions(kube, "deeds")[0]["shard"], "--node", node)
    until("the new node to lead", lambda: partitions(kube, "deeds")[0]["leader"] == node)
    copied = received_bytes(kube.pods()[1])
    print(f"    the new node received {copied / MIB:.1f} MiB of a history of {HISTORY_BYTES // MIB} MiB")
    ensure(copied < HISTORY_BYTES / 4, "the new node has copied archived events")

    read = kube.quipu("sub", "deeds", "--from=start", "--until=end", "--output=raw").splitlines()
    ensure(read == events, f"the {len(read)} events that were read differ from the {len(events)} published ones")
    kube.quipu("archive", "verify", "--thorough")
