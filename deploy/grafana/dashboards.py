#!/usr/bin/env python3
"""Generates the dashboards: `dashboards.py` writes the JSON files in deploy/helm/quipu/files/dashboards,
and `dashboards.py --check` checks that they are up to date. Needs only Python 3.14.

Cluster-wide values, which every node reports, are aggregated with max. Per-node values are summed.
Consumer group values are summed over nodes, because only a group's coordinator reports them.
"""

import argparse
import json
import sys
from pathlib import Path

sys.dont_write_bytecode = True

from panels import GREEN, RED, YELLOW, Dashboard, Panel, Query, Row, Variable, dashboard_json

# A chart can read only files in its own directory.
OUTPUT = Path(__file__).resolve().parents[1] / "helm/quipu/files/dashboards"
RUNBOOKS = "https://quipu.example/docs/runbooks"

# Selectors. A node is known to Prometheus as an instance.
CLUSTER = 'job=~"$job",cluster=~"$cluster"'
NODE = f'{CLUSTER},instance=~"$node"'
TOPIC = f'{CLUSTER},topic=~"$topic"'
GROUP = f'{CLUSTER},group=~"$group",topic=~"$topic"'
QUEUE = f'{CLUSTER},topic=~"$topic"'
SERVICE = 'cluster=~"$cluster",service=~"$service"'
# Workers and components are scraped by jobs of their own.
ANY_JOB = 'cluster=~"$cluster"'
RATE = "[$__rate_interval]"

# Server-side errors: those that the client did not cause.
FAULTS = (
    "INTERNAL|DATA_CORRUPT|STORAGE_FULL|OVERLOADED|NOT_ENOUGH_REPLICAS|DEADLINE_EXCEEDED"
    "|LEADERSHIP_LOST|CONTROLLER_UNAVAILABLE|ARCHIVE_UNAVAILABLE"
)
FAULTY = f'{NODE},error=~"{FAULTS}"'

# "All" selects the jobs that scrape nodes, not every job in Prometheus.
JOB = Variable("job", "label_values(quipu_build_info, job)", "Job", everything=None)
CLUSTERS = Variable("cluster", 'label_values(quipu_build_info{job=~"$job"}, cluster)', "Cluster")
NODES = Variable("node", f"label_values(quipu_build_info{{{CLUSTER}}}, instance)", "Node")
TOPICS = Variable("topic", f"label_values(quipu_topic_records_in_total{{{CLUSTER}}}, topic)", "Topic")
GROUPS = Variable("group", f"label_values(quipu_group_members{{{CLUSTER}}}, group)", "Group")
# Services are scraped by jobs of their own.
SERVED = Variable("cluster", "label_values(event_published_total, cluster)", "Cluster")
SERVICES = Variable("service", 'label_values(event_published_total{cluster=~"$cluster"}, service)', "Service")

NONE_IS_WELL = [(None, GREEN), (1, RED)]


def quantile(q, metric, where, by=""):
    """A quantile of a histogram, over all series or by labels."""
    labels = f"le, {by}" if by else "le"
    return f"histogram_quantile({q}, sum by ({labels}) (rate({metric}_bucket{{{where}}}{RATE})))"


def quantiles(metric, where, *which):
    return [Query(quantile(q, metric, where), f"p{q * 100:g}") for q in which]


def error_ratio(failed, done):
    """The ratio is 1 for a service with failures and no successes, as in the alerts."""
    failed = f"sum by (service) (rate({failed}{{{SERVICE}}}[5m]))"
    done = f"sum by (service) (rate({done}{{{SERVICE}}}[5m]))"
    return f"clamp_max({failed} / clamp_min({done}, 1e-9), 1)"


def rate(metric, where, by=""):
    over = f"sum by ({by})" if by else "sum"
    return f"{over} (rate({metric}{{{where}}}{RATE}))"


def mean(metric, where, by=""):
    return f"{rate(metric + '_sum', where, by)} / {rate(metric + '_count', where, by)}"


def stat(title, expr, about, unit="short", thresholds=(), runbooks=(), mappings=None):
    return Panel(
        title, "stat", [Query(expr)], unit, about, width=4, height=4, thresholds=list(thresholds),
        runbooks=list(runbooks), mappings=mappings or {},
    )


def graph(title, queries, about, unit="short", **more):
    return Panel(title, "timeseries", queries, unit, about, **more)


def table(title, columns, about, **more):
    """Columns: title -> (expression, unit)."""
    letters = [chr(ord("A") + at) for at in range(len(columns))]
    queries = [Query(expr, instant=True) for expr, _ in columns.values()]
    shown = {letter: (title, unit) for letter, (title, (_, unit)) in zip(letters, columns.items())}
    return Panel(title, "table", queries, about=about, width=24, columns=shown, **more)


OVERVIEW = Dashboard(
    "quipu-overview", "Quipu / Overview",
    "Cluster health and throughput.",
    [JOB, CLUSTERS, NODES],
    [
        Row("Health", [
            stat("Nodes up", f"sum(up{{{CLUSTER}}})", "Nodes that Prometheus can scrape.",
                 runbooks=["NodeDown", "NodesMissing", "CrashLoop"]),
            stat("Controllers", f"sum(quipu_controller_is_leader{{{CLUSTER}}}) > 0 or "
                 f"clamp_max(max(quipu_controller_node{{{CLUSTER}}}), 1)",
                 "Nodes that lead the metadata group. Must be exactly one.",
                 thresholds=[(None, RED), (1, GREEN), (2, RED)], runbooks=["NoController"]),
            stat("Leaderless partitions", f"max(quipu_cluster_leaderless_partitions{{{CLUSTER}}})",
                 "Partitions that currently cannot be written or read.",
                 thresholds=NONE_IS_WELL, runbooks=["LeaderlessPartitions"]),
            stat("Under-replicated partitions", f"max(quipu_cluster_under_replicated_partitions{{{CLUSTER}}})",
                 "Partitions with a replica that is not responding.",
                 thresholds=[(None, GREEN), (1, YELLOW)], runbooks=["UnderReplicated"]),
            stat("Partitions at risk", f"max(quipu_cluster_at_risk_partitions{{{CLUSTER}}})",
                 "Partitions that one more failure would make unavailable.", thresholds=NONE_IS_WELL, runbooks=["AtRisk"]),
            stat("Leadership changes, 5 m", f"sum(increase(quipu_raft_leadership_changes_total{{{CLUSTER}}}[5m]))",
                 "Leader changes in the last five minutes, summed over replicas. One change in a "
                 "shard with three replicas counts as three.", runbooks=["LeadershipChurn"]),
            stat("Fullest disk",
                 f"max(1 - quipu_disk_free_bytes{{{CLUSTER}}} / quipu_disk_total_bytes{{{CLUSTER}}})",
                 "Disk usage of the fullest node.", "percentunit",
                 [(None, GREEN), (0.85, YELLOW), (0.95, RED)], ["DiskLow", "DiskFillsSoon"]),
            stat("Nodes rejecting writes", f"sum(quipu_node_storage_full{{{CLUSTER}}})",
                 "Nodes with less than storage.min-free of free disk space.",
                 thresholds=NONE_IS_WELL, runbooks=["WritesRefused"]),
            stat("Bytes in, now", rate("quipu_topic_in_bytes_total", CLUSTER), "Bytes of batches acknowledged.", "Bps"),
            stat("Bytes out, now", rate("quipu_topic_out_bytes_total", CLUSTER), "Bytes of batches read.", "Bps"),
            stat("Records in, now", rate("quipu_topic_records_in_total", CLUSTER), "Records acknowledged.", "cps"),
            stat("Firing alerts",
                 'count(ALERTS{alertstate="firing",component="quipu",cluster=~"$cluster"}) or vector(0)',
                 "Alerts from rules.yaml that are firing.", thresholds=[(None, GREEN), (1, YELLOW)]),
            stat("Waiting nodes", f"sum(quipu_node_waiting_for_cluster{{{CLUSTER}}})",
                 "Empty nodes that have neither joined nor formed a cluster.",
                 thresholds=NONE_IS_WELL, runbooks=["NodeWaiting"]),
            stat("Cluster IDs, 1 d",
                 "max(count by (cluster) (group by (cluster, cluster_id) "
                 f"(last_over_time(quipu_cluster_info{{{CLUSTER}}}[1d]))))",
                 "More than one means that the cluster was replaced, restored or recovered.",
                 thresholds=[(None, GREEN), (2, RED)], runbooks=["ClusterIdChanged"]),
            stat("Racks", f"min(quipu_cluster_racks{{{CLUSTER}}})", "The racks or zones that have nodes."),
            stat("Nodes without a rack", f"max(quipu_cluster_nodes_without_rack{{{CLUSTER}}})",
                 "Replicas are placed without regard to the zones of these nodes.", runbooks=["RackMissing"]),
            stat("Shards exposed to a rack", f"max(quipu_cluster_shards_rack_exposed{{{CLUSTER}}})",
                 "Shards that the loss of one rack would stop, although a rebalance can avoid it.",
                 thresholds=[(None, GREEN), (1, YELLOW)], runbooks=["RackExposed"]),
        ]),
        Row("Traffic", [
            graph("Bytes in and out", [
                Query(rate("quipu_topic_in_bytes_total", NODE), "in"),
                Query(rate("quipu_topic_out_bytes_total", NODE), "out"),
            ], "Bytes of batches, as clients send and read them; replication is not counted.", "Bps"),
            graph("Records in", [Query(rate("quipu_topic_records_in_total", NODE, "instance"), "{{instance}}")],
                  "Records acknowledged, by the node that leads their partition.", "cps", stack=True),
            graph("Requests by API", [Query(rate("quipu_requests_total", NODE, "api"), "{{api}}")],
                  "Completed requests.", "reqps"),
            graph("Produce latency",
                  quantiles("quipu_request_duration_seconds", f'{NODE},api="produce"', 0.5, 0.95, 0.99),
                  "From a produce request to its acknowledgement.", "s", runbooks=["FlushSlow"]),
            graph("Fetch latency", quantiles("quipu_request_duration_seconds", f'{NODE},api="fetch"', 0.5, 0.99),
                  "From a fetch request to its response. Includes the time that a fetch at the end of a "
                  "log waits for new records.", "s"),
            graph("Errors by API", [
                Query(f"({rate('quipu_requests_total', FAULTY, 'api')} or 0 * {rate('quipu_requests_total', NODE, 'api')})"
                      f" / {rate('quipu_requests_total', NODE, 'api')}", "{{api}}"),
            ], "Share of requests that failed with a server-side error.", "percentunit",
                  thresholds=[(None, GREEN), (0.01, RED)], line=True, runbooks=["RequestErrors"]),
            graph("Error responses", [
                Query(rate("quipu_requests_total", f'{NODE},error!="OK"', "api, error"), "{{api}} {{error}}"),
            ], "All errors, including client errors. NOT_LEADER is how clients learn of a new leader.", "reqps"),
            graph("Invalid records", [Query(rate("quipu_invalid_records_total", NODE, "reason"), "{{reason}}")],
                  "Records that schema validation rejected. Their producers get INVALID_RECORD.", "cps"),
            graph("Panics", [Query(f"sum by (instance, api) (increase(quipu_request_panics_total{{{NODE}}}{RATE}))",
                                   "{{instance}} {{api}}")],
                  "Requests that triggered a bug in the server.", runbooks=["RequestPanics"]),
            graph("Canary", quantiles("quipu_canary_roundtrip_seconds", NODE, 0.5, 0.99),
                  "End-to-end latency from publish to read, measured by the nodes' canaries.", "s",
                  runbooks=["CanarySlow"]),
            graph("Canary, lost", [Query(f"sum by (instance, reason) (increase(quipu_canary_lost_total{{{NODE}}}{RATE}))",
                                         "{{instance}} {{reason}}")],
                  "Acknowledged events that a canary did not receive. Must be zero.", runbooks=["CanaryLost"]),
            graph("Connections", [
                Query(f"sum by (listener, state) (quipu_connections{{{NODE}}})", "{{listener}} {{state}}"),
            ], "Client, peer and metrics connections. State new: no request received yet.",
                  runbooks=["ConnectionsRefused", "ClientsNotReading"]),
            graph("Open streams", [Query(f"sum by (api) (quipu_listener_streams{{{NODE}}})", "{{api}}")],
                  "Streams that clients hold open."),
        ]),
        Row("Nodes", [
            graph("CPU", [Query(f"rate(process_cpu_seconds_total{{{NODE}}}{RATE})", "{{instance}}")],
                  "Cores in use.", "short", runbooks=["CrashLoop"]),
            graph("Memory", [Query(f"process_resident_memory_bytes{{{NODE}}}", "{{instance}}")],
                  "Resident memory.", "bytes"),
            graph("Memory for requests", [Query(f"quipu_memory_permits_used_ratio{{{NODE}}}", "{{instance}}")],
                  "Share of limits.request-memory in use. At 1, the node stops reading from connections.",
                  "percentunit", thresholds=[(None, GREEN), (0.9, RED)], line=True, maximum=1,
                  runbooks=["MemoryFull"]),
            graph("Open files", [Query(f"process_open_fds{{{NODE}}}", "{{instance}}")], "File descriptors in use."),
            graph("Threads", [Query(f"process_threads{{{NODE}}}", "{{instance}}")], "Threads of the process."),
            graph("Clock offset", [Query(f"quipu_clock_offset_seconds{{{NODE}}}", "{{instance}}")],
                  "How far each node's clock is ahead of the median of all nodes' clocks.", "s",
                  runbooks=["ClockSkew"]),
            graph("Traffic between nodes", [
                Query(rate("quipu_peer_bytes_total", NODE, "direction"), "{{direction}}"),
            ], "Bytes of Raft messages. Each write is sent to each follower once.", "Bps",
                  runbooks=["PeerDisconnected"]),
            table("Nodes", {
                "Release": (f"max by (instance, version) (quipu_build_info{{{NODE}}})", "short"),
                "Uptime": (f"time() - max by (instance) (process_start_time_seconds{{{NODE}}})", "s"),
                "Shards": (f"max by (instance) (quipu_node_shards_open{{{NODE}}})", "short"),
                "Leads": (f"max by (instance) (quipu_node_shards_led{{{NODE}}})", "short"),
                "Disk free": (f"min by (instance) (quipu_disk_free_bytes{{{NODE}}})", "bytes"),
                "Controller": (f"max by (instance) (quipu_controller_is_leader{{{NODE}}})", "short"),
            }, "Release, shard replicas and leaderships of each node.", runbooks=["VersionSkew"]),
        ]),
    ],
)

TOPICS_BOARD = Dashboard(
    "quipu-topics", "Quipu / Topics",
    "Write rate, read rate, size and deletions per topic.",
    [JOB, CLUSTERS, TOPICS],
    [
        Row("All", [
            table("Topics", {
                "Bytes in": (rate("quipu_topic_in_bytes_total", TOPIC, "topic"), "Bps"),
                "Records in": (rate("quipu_topic_records_in_total", TOPIC, "topic"), "cps"),
                "Bytes out": (rate("quipu_topic_out_bytes_total", TOPIC, "topic"), "Bps"),
                "Size": (f"sum by (topic) (quipu_topic_size_bytes{{{TOPIC}}})", "bytes"),
                "Partitions": (f"max by (topic) (quipu_topic_partitions{{{TOPIC}}})", "short"),
                "Retention": (f"max by (topic) (quipu_topic_retention_seconds{{{TOPIC}}})", "s"),
                "Oldest record": (f"max by (topic) (quipu_topic_oldest_record_age_seconds{{{TOPIC}}})", "s"),
            }, "Size is that of one replica, on the leaders. A retention of +Inf means no age limit.", sort="Bytes in",
                  runbooks=["ConsumerWillLoseData"]),
        ]),
        Row("Traffic", [
            graph("Bytes in by topic", [Query(rate("quipu_topic_in_bytes_total", TOPIC, "topic"), "{{topic}}")],
                  "Bytes of batches acknowledged, excluding duplicates.", "Bps", width=12, stack=True),
            graph("Bytes out by topic", [Query(rate("quipu_topic_out_bytes_total", TOPIC, "topic"), "{{topic}}")],
                  "Bytes of batches read.", "Bps", width=12, stack=True),
            graph("Records in by topic", [Query(rate("quipu_topic_records_in_total", TOPIC, "topic"), "{{topic}}")],
                  "Records acknowledged, excluding duplicates.", "cps", width=12),
            Panel("Top 15 by bytes in", "bargauge", [
                Query(f"topk(15, {rate('quipu_topic_in_bytes_total', TOPIC, 'topic')})", "{{topic}}", instant=True),
            ], "Bps", "The topics with the highest current write rate.", width=12),
            graph("Mean record size", [
                Query(f"{rate('quipu_topic_in_bytes_total', TOPIC, 'topic')}"
                      f" / ({rate('quipu_topic_records_in_total', TOPIC, 'topic')} > 0)", "{{topic}}"),
            ], "As sent: after the producer's compression, including a share of the batch header.", "bytes", width=8),
            graph("Bytes saved by compression", [
                Query(rate("quipu_topic_compression_saved_bytes_total", TOPIC, "topic"), "{{topic}}"),
            ], "Saved in each replica by the topic setting compression.", "Bps", width=8, stack=True),
            graph("Duplicates detected", [
                Query(rate("quipu_topic_duplicate_batches_total", TOPIC, "topic"), "{{topic}}"),
            ], "Retried batches that were already stored and were therefore not stored again.", "ops", width=8),
        ]),
        Row("Size", [
            graph("Size by topic", [Query(f"sum by (topic) (quipu_topic_size_bytes{{{TOPIC}}})", "{{topic}}")],
                  "Size of one replica of the topic.", "bytes", width=8, stack=True),
            graph("Growth in an hour", [
                Query(f"sum by (topic) (deriv(quipu_topic_size_bytes{{{TOPIC}}}[15m])) * 3600", "{{topic}}"),
            ], "Extrapolated from the last fifteen minutes.", "bytes", width=8),
            graph("Records deleted by reason", [
                Query(rate("quipu_topic_records_deleted_total", TOPIC, "reason"), "{{reason}}"),
            ], "age and size: retention; request: deleted manually; compaction: a newer record has the same key.",
                  "cps", width=8, runbooks=["ConsumerLostData"]),
        ]),
        Row("Load distribution", [
            Panel("Hottest 15 shards", "bargauge", [
                Query(f"topk(15, {rate('quipu_shard_bundle_bytes_sum', CLUSTER, 'shard')})", "shard {{shard}}",
                      instant=True),
            ], "Bps", "Bytes proposed by shard. `quipu topic describe` shows the shard of each partition, and "
                      "`quipu partition move` moves a partition to another shard.", width=12),
            graph("Shards led by node", [Query(f"sum by (instance) (quipu_node_shards_led{{{CLUSTER}}})",
                                               "{{instance}}")],
                  "Should be even. `quipu cluster rebalance --dry-run` shows what would move.", width=6),
            graph("Partitions being moved", [
                Query(f"max(quipu_cluster_partitions_moving{{{CLUSTER}}})", "moving"),
            ], "Partitions that are being moved to another shard.", width=6),
        ]),
    ],
)

LAG_BY_GROUP = f"sum by (group, topic) (quipu_group_lag_messages{{{GROUP}}})"
LAG_SECONDS = f"max by (group, topic) (quipu_group_lag_seconds{{{GROUP}}})"
# How fast lag shrinks: read minus written.
CATCHING_UP = f"(-sum by (group, topic) (deriv(quipu_group_lag_messages{{{GROUP}}}[1m])) > 0)"
# A group that is a few seconds behind has caught up: the remaining lag is in flight.
TIME_TO_CATCH_UP = f"({LAG_BY_GROUP} / {CATCHING_UP} and {LAG_SECONDS} >= 10) or 0 * ({LAG_SECONDS} < 10)"

CONSUMERS = Dashboard(
    "quipu-consumers", "Quipu / Consumer lag",
    "Which groups are behind, by how much, and whether they are catching up.",
    [JOB, CLUSTERS, TOPICS, GROUPS],
    [
        Row("Lag", [
            graph("Lag by group and topic", [Query(LAG_BY_GROUP, "{{group}} {{topic}}")],
                  "Records that a group has not read, as reported by its coordinator. The line is the alert "
                  "threshold.", width=12, thresholds=[(None, GREEN), (1000, RED)], line=True,
                  runbooks=["ConsumerLagHigh", "ConsumerLagGrowing"]),
            graph("Lag in time", [
                Query(LAG_SECONDS, "{{group}} {{topic}}"),
            ], "Age of the oldest record that a group has not read.", "s", width=12,
                  runbooks=["ConsumerWillLoseData"]),
            graph("Time to catch up", [Query(TIME_TO_CATCH_UP, "{{group}} {{topic}}")],
                  "Lag divided by (read rate minus write rate). 0 means less than ten seconds behind. No "
                  "line means that the group is not catching up.", "s", width=12,
                  runbooks=["ConsumerLagGrowing", "ConsumerStalled"]),
            graph("Lag by service", [Query(f"sum by (service) (consumer_lag_messages{{{ANY_JOB}}})", "{{service}}")],
                  "Lag as reported by the consumers of each service, and by the nodes for each queue.", width=12, runbooks=["ConsumerLagHigh"],
                  thresholds=[(None, GREEN), (1000, RED)], line=True),
        ]),
        Row("Throughput", [
            graph("Write rate", [
                Query(rate("quipu_topic_records_in_total", TOPIC, "topic"), "{{topic}}"),
            ], "Records written per second: the rate that a group must sustain.", "cps", width=12),
            graph("Read and acknowledged", [
                Query(f"sum by (group, topic) (clamp_min(deriv(quipu_group_committed_offset{{{GROUP}}}[5m]), 0))",
                      "{{group}} {{topic}}"),
            ], "Rate at which committed offsets advance, over five minutes.", "cps", width=12,
                  runbooks=["ConsumerStalled"]),
        ]),
        Row("Groups", [
            table("Groups", {
                "Lag": (LAG_BY_GROUP, "short"),
                "Lag in time": (LAG_SECONDS, "s"),
                "Time to catch up": (TIME_TO_CATCH_UP, "s"),
                "Committed offsets": (f"sum by (group, topic) (quipu_group_committed_offset{{{GROUP}}})", "short"),
            }, "Sorted by lag. `quipu group stuck` lists stalled partitions and the reasons.",
                  sort="Lag", runbooks=["ConsumerStalled"]),
            graph("Time since last poll", [
                Query('time() - max by (service, group) (consumer_last_poll_timestamp_seconds)', "{{service}} {{group}}"),
            ], "A member that does not poll has stopped, or its handler hangs.", "s", runbooks=["ConsumerStalled"]),
            graph("Skipped by readers", [
                Query(f"sum by (service, topic, reason) (increase(events_skipped_total{RATE}))",
                      "{{service}} {{topic}} {{reason}}"),
            ], "Events that readers missed: already deleted, or skipped when the reader resumed at the end.",
                  runbooks=["ConsumerLostData"]),
            graph("Members", [
                Query(f'sum by (group) (quipu_group_members{{{CLUSTER},group=~"$group"}})', "{{group}}"),
            ], "Members that send heartbeats to the coordinator.", runbooks=["ConsumerStalled"]),
            graph("Rebalances", [
                Query(f'sum by (group) (increase(quipu_group_rebalances_total{{{CLUSTER},group=~"$group"}}{RATE}))',
                      "{{group}}"),
            ], "How often a group's assignment was recomputed as members joined or left."),
            graph("Deleted before they were read", [
                Query(f'sum by (group) (increase(quipu_group_unread_deleted_total{{{CLUSTER},group=~"$group"}}{RATE}))',
                      "{{group}}"),
            ], "Records that were deleted before the group read them.", runbooks=["ConsumerLostData"]),
        ]),
        Row("Queues", [
            graph("Unsettled records", [
                Query(f"sum by (queue, topic, state) (quipu_queue_records{{{QUEUE}}})", "{{queue}} {{topic}} {{state}}"),
            ], "Records that each queue has not settled, by state.", width=12, runbooks=["QueueStalled"]),
            graph("Longest wait of a ready record", [
                Query(f"max by (queue, topic) (quipu_queue_oldest_seconds{{{QUEUE}}})", "{{queue}} {{topic}}"),
            ], "It grows while a queue has no receivers, or too few.", "s", width=12, runbooks=["QueueStalled"]),
            graph("Full partitions", [
                Query(f"sum by (queue, topic) (quipu_queue_full{{{QUEUE}}})", "{{queue}} {{topic}}"),
            ], "Partitions in which later records wait in the log, even if they are due.", width=12,
                  runbooks=["QueueFull"]),
            graph("Deleted before they were settled", [
                Query(f"sum by (queue, topic) (increase(quipu_queue_lost_total{{{QUEUE}}}{RATE}))", "{{queue}} {{topic}}"),
            ], "Unsettled records that retention or a trim deleted.", width=12, runbooks=["QueueLostData"]),
            graph("Age of the oldest unsettled record", [
                Query(f"max by (queue, topic) (quipu_queue_unsettled_age_seconds{{{QUEUE}}})", "{{queue}} {{topic}}"),
            ], "It also grows while a record is locked, retrying or blocked.", "s", width=12,
                  runbooks=["QueueRecordOld"]),
            graph("Kept beyond the retention time", [
                Query(f"sum by (holder, topic) (quipu_retention_held_bytes{{{QUEUE}}})", "{{holder}} {{topic}}"),
            ], "Retention waits for the unsettled records of these queues.", "bytes", width=12,
                  runbooks=["RetentionHeld"]),
            graph("Dead letters that could not be stored", [
                Query(f"sum by (queue, topic) (quipu_queue_unstored_dead_letters{{{QUEUE}}})", "{{queue}} {{topic}}"),
            ], "Their records stay in the queue.", width=24, runbooks=["QueueStuck"]),
        ]),
        Row("Transactions", [
            graph("Oldest unfinished transaction", [
                Query(f"max by (shard) (quipu_transaction_oldest_seconds{{{CLUSTER}}})", "shard {{shard}}"),
            ], "Its age, by the coordinator's shard. Readers wait at its first record in each partition.", "s",
                  width=12, runbooks=["TransactionStuck"]),
            graph("Ended transactions", [
                Query(rate("quipu_transactions_total", CLUSTER, "result"), "{{result}}"),
            ], "By result. A timeout means that a producer has crashed or hangs.", "ops", width=12),
        ]),
    ],
)

STORAGE = Dashboard(
    "quipu-raft-storage", "Quipu / Raft and storage",
    "Acknowledgement latency, follower lag and disk activity.",
    [JOB, CLUSTERS, NODES],
    [
        Row("Acknowledgement latency", [
            graph("Commit", quantiles("quipu_raft_commit_seconds", NODE, 0.5, 0.95, 0.99),
                  "From a proposal on a leader to its reply: replicated, flushed by a quorum, applied.", "s",
                  runbooks=["FlushSlow"]),
            graph("Flush, p99 by node", [
                Query(quantile(0.99, "quipu_journal_flush_seconds", NODE, "instance"), "{{instance}}"),
            ], "Duration of one fdatasync of the journal. A quorum waits for its second fastest node.", "s",
                  thresholds=[(None, GREEN), (0.25, RED)], line=True, runbooks=["FlushSlow"]),
            graph("Where a produce request spends its time, p99", [
                Query(quantile(0.99, "quipu_request_duration_seconds", f'{NODE},api="produce"'), "whole request"),
                *(Query(quantile(0.99, "quipu_request_phase_seconds", f'{NODE},api="produce",phase="{phase}"'), phase)
                  for phase in ("queue", "append", "replicate", "respond")),
            ], "queue: until it was admitted and proposed; append: until it was on the leader's disk; replicate: "
               "until it was on a quorum; respond: until the client read the response.", "s"),
            graph("Frames in one flush", [Query(mean("quipu_journal_batch_records", NODE, "instance"), "{{instance}}")],
                  "Average number of frames, from all shards, per flush. Rises under load."),
            graph("Commands in one bundle", [Query(mean("quipu_shard_bundle_commands", NODE, "instance"),
                                                   "{{instance}}")],
                  "Average number of appends per Raft entry."),
            graph("Shard queue size", [Query(f"sum by (instance) (quipu_shard_queue_bytes{{{NODE}}})",
                                                  "{{instance}}")],
                  "Bytes waiting to be proposed.", "bytes", runbooks=["MemoryFull"]),
        ]),
        Row("Raft", [
            graph("Leadership changes", [
                Query(f"sum by (instance) (increase(quipu_raft_leadership_changes_total{{{NODE}}}{RATE}))",
                      "{{instance}}"),
                Query(f"sum(increase(quipu_raft_fast_elections_total{{{NODE}}}{RATE}))", "fast elections"),
            ], "Leader changes observed by replicas.", runbooks=["LeadershipChurn"]),
            graph("Replicas by state", [Query(f"sum by (state) (quipu_raft_groups{{{NODE}}})", "{{state}}")],
                  "Replicas by Raft role.", stack=True, runbooks=["LeaderlessPartitions"]),
            graph("Follower lag", [
                Query(f"max by (instance, peer) (quipu_raft_follower_lag_entries{{{NODE}}})",
                      "{{instance}} to node {{peer}}"),
            ], "Entries that a follower has not yet stored: the maximum over the shards of each leader.",
                  runbooks=["FollowerBehind", "UnderReplicated"]),
            graph("Connections between nodes", [
                Query(f"min by (instance, peer) (quipu_peer_connected{{{NODE}}})", "{{instance}} to node {{peer}}"),
            ], "1 if connected.", maximum=1, runbooks=["PeerDisconnected"]),
            graph("Snapshot traffic", [
                Query(rate("quipu_snapshot_bytes_total", NODE, "direction"), "{{direction}}"),
                Query(f"min(quipu_catch_up_rate_bytes{{{NODE}}})", "current limit, slowest node"),
            ], "Snapshot transfer rate and its current limit, which drops when appends slow down.", "Bps",
                  runbooks=["NodeRebuilding"]),
            graph("Snapshot backlog", [
                Query(f"sum by (instance) (quipu_shard_snapshot_records_missing{{{NODE}}})", "{{instance}}"),
            ], "Records that remain to be received in incoming snapshots.", runbooks=["NodeRebuilding"]),
        ]),
        Row("Disk", [
            graph("Disk free", [
                Query(f"min by (instance) (quipu_disk_free_bytes{{{NODE}}})", "{{instance}}"),
                Query(f"max(quipu_disk_required_bytes{{{NODE}}})", "minimum for writes"),
            ], "On the disk of the data directory.", "bytes", runbooks=["DiskLow", "WritesRefused"]),
            graph("Disk free in a day", [
                Query(f"clamp_min(min by (instance) (predict_linear(quipu_disk_free_bytes{{{NODE}}}[1h], 86400)), 0)",
                      "{{instance}}"),
            ], "Extrapolated from the last hour.", "bytes", runbooks=["DiskFillsSoon"]),
            graph("Written", [
                Query(rate("quipu_journal_bytes_total", NODE), "journal"),
                Query(rate("quipu_segment_written_bytes_total", NODE), "segments"),
            ], "Bytes written by all nodes together.", "Bps"),
            graph("Flushes", [Query(rate("quipu_journal_flushes_total", NODE, "instance"), "{{instance}}")],
                  "Journal flushes per second.", "ops"),
            graph("Journal files", [Query(f"max by (instance) (quipu_journal_files{{{NODE}}})", "{{instance}}")],
                  "Files with live entries. They are purged when a checkpoint covers them."),
            graph("Since the last checkpoint", [
                Query(f"sum by (instance) (quipu_shard_checkpoint_debt_bytes{{{NODE}}})", "{{instance}}"),
            ], "Bytes that a restart would replay.", "bytes"),
            graph("Checkpoint, p99", [
                Query(quantile(0.99, "quipu_shard_checkpoint_seconds", NODE, "instance"), "{{instance}}"),
            ], "Time to make a checkpoint durable.", "s"),
            graph("Damage", [
                Query(f"sum by (instance) (increase(quipu_segment_corruptions_total{{{NODE}}}{RATE}))",
                      "found, {{instance}}"),
                Query(f"sum by (instance) (increase(quipu_segment_mended_total{{{NODE}}}{RATE}))",
                      "repaired, {{instance}}"),
            ], "Corruptions found, and segments replaced by another replica's copy.", runbooks=["DataCorrupt"]),
            graph("Replicas to be rebuilt", [Query(f"sum by (instance) (quipu_node_rebuilding{{{NODE}}})",
                                                   "{{instance}}")],
                  "Replicas of a node that lost its journal, that are not rebuilt yet.",
                  runbooks=["NodeRebuilding"]),
        ]),
        Row("Archive", [
            graph("Archived", [Query(f"sum(quipu_archive_bytes{{{CLUSTER}}})", "archived")],
                  "Bytes that the partitions have in the archive.", "bytes"),
            graph("Not yet archived", [
                Query(f"sum by (instance) (quipu_archive_pending_bytes{{{NODE}}})", "{{instance}}"),
            ], "Bytes that each leader has yet to upload. Up to 32 MiB per partition is normal.", "bytes",
                  runbooks=["ArchiveStalled"]),
            graph("Problems of the archive", [Query(f"sum by (kind) (quipu_archive_problem{{{NODE}}})", "{{kind}}")],
                  "Nodes that report each problem.", runbooks=["ArchiveStalled", "ArchiveDamaged", "ArchiveConflict"]),
            graph("Requests to the bucket", [
                Query(rate("quipu_archive_requests_total", NODE, "kind, result"), "{{kind}}, {{result}}"),
            ], "Empty if the cluster has no archive.", "ops"),
            graph("Latency of the bucket, p99", [
                Query(quantile(0.99, "quipu_archive_request_seconds", NODE, "kind"), "{{kind}}"),
            ], "Duration of a request, including the transfer.", "s"),
            graph("Misses of the archive's cache", [
                Query(rate("quipu_archive_cache_misses_total", NODE, "instance"), "{{instance}}"),
            ], "Reads per second that wait for the bucket. archive.cache-bytes sets the size of the cache.", "ops"),
        ]),
        Row("Backups", [
            graph("Age of the last backup", [
                Query(f"time() - max(quipu_backup_last_success_timestamp_seconds{{{NODE}}} > 0)", "age"),
            ], "Empty if the cluster never had a backup.", "s", width=24, runbooks=["BackupOverdue"]),
        ]),
    ],
)

PUBLISHED = "rate(event_published_total[5m])"

APPLICATIONS = Dashboard(
    "quipu-applications", "Quipu / Applications",
    "Metrics reported by services: publishing, processing, circuit breakers and dead letters.",
    [SERVED, SERVICES],
    [
        Row("Publish", [
            graph("Published", [
                Query(f"sum by (service, topic) (rate(event_published_total{{{SERVICE}}}[5m]))", "{{service}} {{topic}}"),
            ], "Events per second that were acknowledged.", "cps"),
            graph("Publish error rate", [
                Query(error_ratio("event_publish_errors_total", "event_published_total"), "{{service}}"),
            ], "Events that failed after all retries, divided by acknowledged events. The line is the alert threshold.", "percentunit",
                  thresholds=[(None, GREEN), (0.01, RED)], line=True, runbooks=["PublishErrorRate"]),
            graph("Publish errors", [
                Query(f"sum by (service, error) (rate(event_publish_error_codes_total{{{SERVICE}}}[5m]))",
                      "{{service}} {{error}}"),
            ], "By error code.", "cps", runbooks=["PublishErrorRate"]),
            Panel("Publish latency", "heatmap", [
                Query(f"sum by (le) (increase(event_publish_duration_seconds_bucket{{{SERVICE}}}{RATE}))", "{{le}}"),
            ], "s", "From submitting the first event of a batch to the batch's acknowledgement.", width=12),
            graph("Publish latency, p50 and p99",
                  quantiles("event_publish_duration_seconds", SERVICE, 0.5, 0.99), "Percentiles of the heatmap.", "s", width=12),
        ]),
        Row("Process", [
            graph("Processed", [
                Query(f"sum by (service, topic) (rate(event_consumed_total{{{SERVICE}}}[5m]))", "{{service}} {{topic}}"),
            ], "Events per second that were handed to a handler.", "cps"),
            graph("Processing error rate", [
                Query(error_ratio("event_processing_errors_total", "event_consumed_total"), "{{service}}"),
            ], "Events whose handler failed.", "percentunit", thresholds=[(None, GREEN), (0.01, RED)], line=True,
                  runbooks=["ProcessingErrorRate"]),
            graph("Lag by service", [Query("sum(consumer_lag_messages) by (service)", "{{service}}")],
                  "Events that the members of a service, or the workers of a queue, have not processed.",
                  thresholds=[(None, GREEN), (1000, RED)], line=True, runbooks=["ConsumerLagHigh"]),
            Panel("Processing time", "heatmap", [
                Query(f"sum by (le) (increase(event_processing_duration_seconds_bucket{{{SERVICE}}}{RATE}))", "{{le}}"),
            ], "s", "Duration of a handler call.", width=12),
            graph("Processing time, p50 and p99",
                  quantiles("event_processing_duration_seconds", SERVICE, 0.5, 0.99), "Percentiles of the heatmap.", "s", width=12),
        ]),
        Row("Circuit breakers", [
            Panel("State", "state-timeline", [
                Query(f"max by (service, breaker) (circuit_breaker_state{{{SERVICE}}} == 1)"
                      f" or max by (service, breaker) (circuit_breaker_state{{{SERVICE}}})", "{{service}} {{breaker}}"),
            ], about="OPEN as soon as one instance's breaker is.", width=12,
                  mappings={0: ("CLOSED", GREEN), 1: ("OPEN", RED), 2: ("HALF OPEN", YELLOW)}, runbooks=["CircuitOpen"]),
            graph("Calls", [
                Query(f"sum by (service, breaker) (rate(circuit_breaker_failures_total{{{SERVICE}}}[5m]))",
                      "failed {{service}} {{breaker}}"),
                Query(f"sum by (service, breaker) (rate(circuit_breaker_successes_total{{{SERVICE}}}[5m]))",
                      "succeeded {{service}} {{breaker}}"),
            ], "Calls through the breaker.", "ops", width=12, runbooks=["CircuitOpen"]),
        ]),
        Row("Dead letters", [
            graph("Open dead letters", [Query(f"sum by (topic) (quipu_dlq_messages{{{ANY_JOB}}})", "{{topic}}")],
                  "Dead letters that have not been redriven or discarded. The line is the alert threshold.",
                  thresholds=[(None, GREEN), (100, RED)], line=True, runbooks=["DlqTooLarge"]),
            graph("Dead-lettered", [
                Query(f"sum by (service) (increase(dlq_messages_total{{{SERVICE}}}{RATE}))", "{{service}}"),
            ], "Events that went to a dead-letter topic.", runbooks=["DlqGrowing"]),
            graph("Retried", [
                Query(f"sum by (service, result) (increase(dlq_retries_total{{{SERVICE}}}{RATE}))",
                      "{{service}} {{result}}"),
            ], "Dead letters that were retried, by result.", runbooks=["DlqTooLarge"]),
        ]),
        Row("Queries of the metrics guide", [
            graph("sum(consumer_lag_messages) by (service)",
                  [Query("sum(consumer_lag_messages) by (service)", "{{service}}")], "Consumer lag by service.", width=6),
            graph("rate(event_published_total[5m])", [Query(PUBLISHED)], "Event publishing rate.", "cps", width=6),
            graph("rate(event_publish_errors_total[5m]) / rate(event_published_total[5m])",
                  [Query(f"rate(event_publish_errors_total[5m]) / {PUBLISHED}")],
                  "Error rate; errors of all codes together.", "percentunit", width=6),
            graph("circuit_breaker_state{service=…}", [Query(f"circuit_breaker_state{{{SERVICE}}}")],
                  "0 = CLOSED, 1 = OPEN, 2 = HALF_OPEN.", width=6, maximum=2),
        ], is_collapsed=True),
    ],
)

FLOW_QUEUE = f'{CLUSTER},topic=~"(.+[.])?flow[.][^.]+[.]events"'


def streams(phases):
    selector = f'{CLUSTER},phase=~"{phases}",topic!~"(.+[.])?flow[.][^.]+[.]definition"'
    return [Query(f"sum by (topic) (quipu_streams{{{selector}}})", "{{topic}}")]


WORKFLOWS = Dashboard(
    "quipu-workflows", "Quipu / Workflows",
    "Flows, rules and streams. The panels of a feature that is not in use are empty.",
    [JOB, CLUSTERS],
    [
        Row("Flows", [
            graph("Unfinished instances", streams("open|stuck"), "The open streams of each store.", width=6),
            graph("Oldest unfinished instance", [
                Query(f"max by (topic) (quipu_streams_oldest_open_seconds{{{FLOW_QUEUE}}})", "{{topic}}"),
            ], "Its age. An instance that sleeps or waits for a signal can be old without being overdue.", "s", width=6),
            graph("Stuck instances", streams("stuck"), "Paused, or with a failed compensation.",
                  width=6, runbooks=["StreamsStuck"]),
            graph("Overdue instances", streams("overdue"), "The next event is more than five minutes late.",
                  width=6, runbooks=["StreamsOverdue"]),
            graph("Transitions by state", [
                Query(rate("quipu_workflow_transitions_total", ANY_JOB, "workflow, state"), "{{workflow}} {{state}}"),
            ], "Instances that entered each state.", "ops", width=12, stack=True),
            graph("Step latency, p99", [
                Query(quantile(0.99, "quipu_workflow_step_seconds", ANY_JOB, "workflow, step"), "{{workflow}} {{step}}"),
            ], "From a step's start to its result.", "s", width=12),
            graph("Compensations", [
                Query(rate("quipu_workflow_compensations_total", ANY_JOB, "workflow, result"), "{{workflow}} {{result}}"),
            ], "Steps that were undone, and those that could not be.", "ops", width=12, runbooks=["CompensationFailed"]),
            graph("Wait for a worker", [Query(f"max by (queue) (quipu_queue_oldest_seconds{{{FLOW_QUEUE}}})", "{{queue}}")],
                  "The longest wait of a task or a due timer, by action.", "s", width=12, runbooks=["WorkflowStuck"]),
        ]),
        Row("Rules", [
            graph("Rules fired", [Query(rate("rules_fired_total", ANY_JOB, "service, rule"), "{{service}} {{rule}}")],
                  "Triggers for which a rule ran all its actions.", "ops", width=8),
            graph("Rule errors", [Query(rate("rule_errors_total", ANY_JOB, "service, rule"), "{{service}} {{rule}}")],
                  "Attempts in which a condition or an action failed.", "ops", width=8, runbooks=["RulesFailing"]),
            graph("Invalid files", [Query(f"sum by (service) (rules_file_invalid{{{ANY_JOB}}})", "{{service}}")],
                  "Processes that still run their previous rules.", width=8, runbooks=["RulesFailing"]),
        ]),
        Row("Streams", [
            graph("Conflicts", [Query(rate("quipu_stream_conflicts_total", CLUSTER, "instance"), "{{instance}}")],
                  "Appends that expected another revision. Their writers usually retry.", "ops", width=12),
            graph("Index lag", [Query(f"sum by (instance) (quipu_stream_index_lag{{{CLUSTER}}})", "{{instance}} streams"),
                                Query(f"sum by (instance) (quipu_delay_index_lag{{{CLUSTER}}})", "{{instance}} delays")],
                  "Events that a node has not indexed yet.", width=12, runbooks=["IndexBehind"]),
        ]),
    ],
)


def highest(metric, by, legend=""):
    """The highest value that a process reports, for each cluster and each value of a label."""
    return Query(f"max by (cluster, {by}) ({metric}{{{ANY_JOB}}})", f"{{{{{by}}}}} {legend}".strip())


def per_second(metric, by, legend=""):
    return Query(rate(metric, ANY_JOB, f"cluster, {by}"), f"{{{{{by}}}}} {legend}".strip())


COMPONENTS = Dashboard(
    "quipu-components", "Quipu / Components",
    "Sinks, schedules and outbox relays. The panels of a component that is not in use are empty.",
    [JOB, CLUSTERS],
    [
        Row("Processes", [
            graph("Missing processes", [
                Query(f'clamp_min(workload:quipu_targets:wanted{{{ANY_JOB},job!="quipu"}} - workload:quipu_targets:up, 0)',
                      "{{workload}}"),
            ], "Processes that should exist, and that Prometheus does not reach.",
                  runbooks=["ComponentDown", "ClusterLabelMissing"]),
            graph("Failing processes", [Query(f"sum by (workload) (1 - component_working{{{ANY_JOB}}})", "{{workload}}")],
                  "Processes that are starting, reconnecting or failing.", runbooks=["ComponentFailing"]),
            graph("Waiting processes", [
                Query(f"sum by (workload, reason) (component_waiting{{{ANY_JOB}}})", "{{workload}} {{reason}}"),
            ], "Processes that cannot start, by what they lack.", runbooks=["ComponentFailing"]),
        ]),
        Row("Sinks", [
            graph("Delivered events", [per_second("sink_events_total", "sink")],
                  "Events that the target accepted. A file sink counts them when it writes a file.", "cps", width=6),
            graph("Sink failures", [
                per_second("sink_failures_total", "sink", "attempts"),
                per_second("sink_dead_letters_total", "sink", "dead letters"),
            ], "Attempts that will be repeated, and events that will not.", "ops", width=6, runbooks=["SinkFailing"]),
            graph("Overdue sinks", [highest("sink_overdue_seconds", "sink")],
                  "For how long a sink has failed, or a file has been past its roll time.", "s", width=6,
                  runbooks=["SinkFailing"]),
            graph("Oldest undelivered event", [
                Query(f'max by (group) (quipu_group_lag_seconds{{{CLUSTER},group=~"(.+[.])?sink[.].+"}})', "{{group}}"),
            ], "Its age, as the nodes report it. For a file sink, it rises to the roll time.", "s", width=6),
        ]),
        Row("Schedules", [
            graph("Overdue ticks", [highest("schedule_overdue_seconds", "service")],
                  "How late the oldest tick is that is not stored yet.", "s", width=12, runbooks=["ScheduleOverdue"]),
            graph("Oldest unhandled tick", [
                Query(f'max by (group) (quipu_group_lag_seconds{{{CLUSTER},group=~"(.+[.])?schedule[.].+"}})', "{{group}}"),
            ], "The age of the oldest stored tick whose actions have not run.", "s", width=12, runbooks=["ConsumerStalled"]),
        ]),
        Row("Outbox relays", [
            graph("Active relay", [highest("outbox_active", "workload")], "1 if a relay holds the lease.",
                  runbooks=["RelayInactive"]),
            graph("Published rows", [per_second("outbox_published_rows_total", "workload")],
                  "Rows that the cluster has acknowledged.", "cps"),
            graph("Relay errors", [
                per_second("outbox_publish_errors_total", "workload", "cluster"),
                per_second("outbox_database_errors_total", "workload", "database"),
            ], "Failures after which the relay retries.", "ops", runbooks=["RelayInactive"]),
            graph("Waiting rows", [
                highest("outbox_backlog_rows", "workload"),
                highest("outbox_rejected_rows", "workload", "rejected"),
            ], "Rows in the table, counted up to 100,000.", width=12, runbooks=["OutboxStalled"]),
            graph("Oldest row", [highest("outbox_oldest_row_age_seconds", "workload")],
                  "The age of the oldest row in the table.", "s", width=12, runbooks=["OutboxStalled"]),
        ]),
    ],
)

SECURITY = Dashboard(
    "quipu-security", "Quipu / Security",
    "Rejected requests, failed logins and certificate expiry.",
    [JOB, CLUSTERS, NODES],
    [
        Row("Rejected requests", [
            graph("Rejected requests by error", [
                Query(rate("quipu_listener_refused_requests_total", NODE, "error"), "{{error}}"),
            ], "Requests rejected before processing: malformed, too large, or meant for another cluster.", "reqps",
                  width=12),
            graph("Rejected producer batches", [Query(rate("quipu_partition_refused_total", NODE, "reason"), "{{reason}}")],
                  "Batches of producers that are fenced, unknown or out of order, on every replica.", "ops", width=12),
            graph("Closed Kafka connections", [
                Query(rate("quipu_kafka_connections_closed_total", NODE, "reason"), "{{reason}}"),
            ], "The Kafka protocol has no response for an invalid request, so the node closes the connection.", "ops",
                  width=12),
            graph("Repaired Kafka batches", [Query(rate("quipu_kafka_batches_repaired_total", NODE, "instance"), "{{instance}}")],
                  "Batches whose header the node corrected. This is normal for KafkaJS producers.", "ops", width=12),
        ]),
        Row("Authentication and TLS", [
            Panel("", "text", about="", width=24, height=2,
                  text="Without TLS, the panels about certificates are empty."),
            graph("Failed logins", [
                Query(rate("quipu_auth_failures_total", NODE, "mechanism, reason"), "{{mechanism}} {{reason}}"),
            ], "By mechanism and reason.", "ops", runbooks=["AuthFailures"]),
            graph("Denied operations", [Query(rate("quipu_authz_denied_total", NODE, "operation"), "{{operation}}")],
                  "Operations that the access rules denied. `quipu access denied` names the users.", "ops"),
            graph("Throttled clients", [
                Query(rate("quipu_quota_delayed_total", NODE, "account, quota"), "{{account}} {{quota}} delayed"),
                Query(rate("quipu_quota_rejected_total", NODE, "account, quota"), "{{account}} {{quota}} rejected"),
            ], "Requests and connections above a quota. `quipu quota list` shows the limits.", "ops"),
            graph("Failed TLS handshakes", [
                Query(rate("quipu_tls_handshake_failures_total", NODE, "listener"), "{{listener}}"),
            ], "Incoming connections that were rejected. The node's log has the reasons.", "ops"),
            graph("Certificates", [
                Query(f"(min by (instance, listener) (quipu_tls_cert_not_after_seconds{{{NODE}}}) - time()) / 86400",
                      "{{instance}} {{listener}}"),
            ], "Days until expiry.", "d", thresholds=[(None, RED), (14, GREEN)], line=True, runbooks=["CertExpiry"]),
            graph("Certificate reloads", [
                Query(rate("quipu_tls_reloads_total", NODE, "instance, result"), "{{instance}} {{result}}"),
            ], "While reloads fail, the node uses its previous files, and would not start again.", "ops",
                  runbooks=["CertExpiry"]),
            graph("Peer connections in plain text", [
                Query(rate("quipu_tls_plain_fallbacks_total", NODE, "instance"), "{{instance}}"),
            ], "With tls.peer = accept, connections to nodes without TLS. Must be zero before you set require.", "ops"),
            graph("JWT signature checks", [
                Query(rate("quipu_jwt_signature_checks_total", NODE, "instance"), "{{instance}}"),
            ], "A valid JWT is checked once per node, so a high rate means invalid or very short-lived JWTs.", "ops"),
            graph("Fetches of issuer keys", [
                Query(rate("quipu_issuer_key_fetches_total", NODE, "result"), "{{result}}"),
            ], "Each node fetches the keys of each JWT issuer hourly, and when a JWT names an unknown key.", "ops"),
            graph("Unreachable issuers", [Query(f"quipu_issuers_failing{{{NODE}}}", "{{instance}}")],
                  "Issuers whose keys a node could not fetch at its last attempt.", "short",
                  runbooks=["IssuerUnreachable"]),
        ]),
        Row("Audit log", [
            graph("Audit records", [
                Query(rate("quipu_audit_records_total", NODE, "kind"), "{{kind}}"),
                Query(rate("quipu_audit_lost_records_total", NODE, "instance"), "not stored on {{instance}}"),
            ], "Records that the nodes stored, by kind, and those that they could not store.", "ops",
                  runbooks=["AuditLogFull"]),
            graph("Waiting audit records", [
                Query(f"max by (instance) (quipu_audit_waiting_bytes{{{NODE}}})", "{{instance}}"),
            ], "Records that are only in a node's file. The limit is audit.file-bytes.", "bytes",
                  runbooks=["AuditLogStalled", "AuditLogFull"]),
        ]),
    ],
)

DASHBOARDS = {
    "overview": OVERVIEW,
    "topics": TOPICS_BOARD,
    "consumers": CONSUMERS,
    "raft-storage": STORAGE,
    "applications": APPLICATIONS,
    "workflows": WORKFLOWS,
    "components": COMPONENTS,
    "security": SECURITY,
}


def files():
    """The path and the contents of each dashboard file."""
    everything = list(DASHBOARDS.values())
    for name, dashboard in DASHBOARDS.items():
        drawn = dashboard_json(dashboard, everything, RUNBOOKS)
        yield OUTPUT / f"{name}.json", json.dumps(drawn, indent=1, ensure_ascii=False) + "\n"


def main():
    parser = argparse.ArgumentParser(description="Generates the dashboards.")
    parser.add_argument("--check", action="store_true", help="write nothing; fail when a file is not current")
    check = parser.parse_args().check
    stale = []
    for path, wanted in files():
        if path.exists() and path.read_text() == wanted:
            continue
        stale.append(path.name)
        if not check:
            path.write_text(wanted)
    known = {path for path, _ in files()}
    strays = [path.name for path in OUTPUT.glob("*.json") if path not in known]
    if check and (stale or strays):
        sys.exit(f"not what dashboards.py writes: {', '.join(stale + strays)}; run deploy/grafana/dashboards.py")
    print(f"{len(DASHBOARDS)} dashboards, " + ("current" if check else f"{len(stale)} written"))


if __name__ == "__main__":
    main()
