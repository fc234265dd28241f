"""The part of kafka-topics.sh that librdkafka's tests use. It starts faster than a JVM."""

import argparse

from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

parser = argparse.ArgumentParser()
for action in ("--create", "--alter", "--delete"):
    parser.add_argument(action, action="store_true")
parser.add_argument("--bootstrap-server")
parser.add_argument("--topic")
parser.add_argument("--partitions", type=int)
parser.add_argument("--replication-factor", type=int)
parser.add_argument("--config", action="append", default=[])
args = parser.parse_args()

admin = AdminClient({"bootstrap.servers": args.bootstrap_server})
if args.create:
    config = dict(it.split("=", 1) for it in args.config)
    results = admin.create_topics([NewTopic(args.topic, args.partitions, args.replication_factor, config=config)])
elif args.alter:
    results = admin.create_partitions([NewPartitions(args.topic, args.partitions)])
elif args.delete:
    results = admin.delete_topics([args.topic])
else:
    parser.error("use --create, --alter or --delete")
results[args.topic].result()
