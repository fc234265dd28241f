#!/usr/bin/env python3
"""Runs unmodified Kafka clients against three nodes and against `quipu dev`.

    python3 tests/kafka/run.py [suite … | --part PART] [--only TEXT]

Each suite gets its own nodes, started from QUIPU_BIN or ~/.cache/quipu/target/debug/quipu. kcat and
Debian's python3-confluent-kafka must be installed; the other clients are installed into
~/.cache/quipu/kafka.

The merge gate runs the part `quick`, and the long set runs the other parts. Without arguments,
`quick`, `frameworks`, `logins` and `clients` run. `timed` is the suite `failover`, which checks response
times and needs an otherwise idle machine. `foreign` is the tests of librdkafka and rskafka, which take
many minutes to build and run, and need CMake, zlib and OpenSSL; TESTS=0030,0081 selects some by the start
of their names. The part `groups` tests `group.protocol=consumer` with our programs (the suites of
`groups`, with the control `apache-groups`) and with librdkafka's tests (`librdkafka-groups`). The
part `bin` runs Kafka's tools against Quipu (`bin-quipu`) and Apache Kafka (`bin-apache`).

Some suites are in no part, and run only when they are named. `kafka-exporter` needs the program
kafka_exporter on the PATH. `apache` runs the tests in known-failures/ against three nodes of Apache
Kafka, and prints which of them pass there; for other tests, set TESTS and name `apache-librdkafka` or
`apache-rskafka`. `apache-transactions` runs the suites of `transactions` there.
"""

import argparse
import sys
from typing import Callable, NamedTuple

import admin_tools
import bin_tools
import clients
import comparison
import compatibility
import debezium
import documents
import failover
import foreign_apache
import foreign_build
import foreign_suites
import foreign_tools
import groups
import scenarios
import oauth
import odd_logs
import real_schemas
import scram
import secure
import serializers
import streams
import transactions
import zones
from cluster import Cluster
from node import Fixture, Node
from suite_outcome import CannotRun, Outcome

EXCHANGE = [scenarios.quipu_reads_what_the_client_wrote, scenarios.the_client_reads_what_quipu_wrote]
COMMON = [
    *EXCHANGE,
    scenarios.a_compacted_topic_has_only_the_newest_record_of_each_key,
    scenarios.a_member_takes_over_from_a_killed_member,
]
WITH_ERRORS = [*COMMON, scenarios.bad_input_raises_the_documented_exceptions]
WITH_STATIC_MEMBERS = [*WITH_ERRORS, scenarios.a_static_member_restarts_without_a_rebalance]
WITH_COMPRESSION = [*WITH_STATIC_MEMBERS, scenarios.the_client_and_quipu_read_what_the_leader_compressed]
JAVA = [
    *WITH_COMPRESSION,
    scenarios.web_consoles_get_topics_messages_and_lag,
    transactions.a_producer_aborts_and_continues_after_a_timeout,
]
LOGIN = [secure.the_client_produces_and_consumes_with_the_least_rights]
WITH_DENIALS = [*LOGIN, secure.a_wrong_token_and_missing_rights_raise_the_documented_exceptions]
OAUTH = [oauth.a_producer_and_a_consumer_log_in_again_with_new_jwts]
SCRAM = [scram.two_tokens_of_a_user_log_in_with_both_mechanisms]
SCRAM_WITH_DENIALS = [*SCRAM, scram.a_wrong_password_and_missing_rights_raise_the_documented_exceptions]
SCRAM_WITH_RENEWAL = [*SCRAM_WITH_DENIALS, scram.a_producer_logs_in_again_before_its_token_expires]
VALIDATED = [
    serializers.records_pass_validation_and_an_incompatible_version_gets_409,
    serializers.quipu_and_the_serializers_read_each_others_records,
]
WITH_ASSOCIATIONS = [*VALIDATED, serializers.the_serializer_uses_the_subject_that_the_topic_names]
TRANSACTION = [transactions.a_transaction_commits_aborts_and_is_fenced]


class Suite(NamedTuple):
    """Each test is called with the fixture and with the client that `install` returned."""

    install: Callable
    tests: list[Callable]
    fixture: Callable[[], Fixture] = Cluster


TRANSACTIONS = {
    "transactions-confluent-kafka": Suite(clients.confluent, [*TRANSACTION, *transactions.COPY]),
    "transactions-franz-go": Suite(clients.franz_go, transactions.COPY, secure.secure_cluster),
    "transactions-spring": Suite(transactions.spring, transactions.COPY),
    "transactions-readers": Suite(
        transactions.readers, [transactions.every_reader_skips_many_aborted_transactions_and_a_large_one]
    ),
    "transactions-streams": Suite(
        streams.java, [transactions.a_word_count_is_exact_while_the_application_and_each_node_are_killed]
    ),
    "transactions-connect": Suite(
        foreign_build.connect, [transactions.connect_reads_each_line_once_while_the_worker_and_each_node_are_killed]
    ),
    "transactions-flink": Suite(transactions.flink, transactions.FLINK),
}
CONTROLS = {f"apache-{name}": it._replace(fixture=foreign_apache.ApacheKafka) for name, it in TRANSACTIONS.items()}
# Apache Kafka removes a dead node from its metadata. If that was the group's coordinator, librdkafka 2.16 can wait
# forever in send_offsets_to_transaction, so this control uses Debian's older version.
CONTROLS["apache-transactions-confluent-kafka"] = Suite(
    clients.debian_confluent, [*TRANSACTION, *transactions.COPY], foreign_apache.ApacheKafka
)
PAUSED_COPY = [transactions.a_paused_copy_cannot_commit_after_it_lost_its_partitions]
GROUP_COPY = [*PAUSED_COPY, transactions.a_copy_is_exact_while_the_program_and_each_node_are_killed]
SHORT_SESSIONS = {
    "groups-kills": Suite(groups.all_clients, groups.KILLS, groups.short_sessions),
    "groups-copy-java": Suite(groups.java, GROUP_COPY, groups.short_sessions),
    "groups-copy-librdkafka": Suite(groups.librdkafka, GROUP_COPY, groups.short_sessions),
    "groups-copy-franz-go": Suite(groups.franz_go, GROUP_COPY, groups.short_sessions),
}
GROUPS = {
    "groups-changes": Suite(groups.all_clients, groups.CHANGES),
    "groups-regex": Suite(groups.all_clients, [groups.a_regex_selects_a_new_topic_but_not_a_denied_one], secure.secure_cluster),
    **SHORT_SESSIONS,
}
GROUP_CONTROLS = {
    "apache-groups-changes": Suite(groups.all_clients, groups.PORTABLE, foreign_apache.ApacheKafka),
    **{f"apache-{name}": it._replace(fixture=groups.apache_with_short_sessions) for name, it in SHORT_SESSIONS.items()},
}
# For the same reason as above, this control kills no node. Debian's version lacks the protocol.
GROUP_CONTROLS["apache-groups-copy-librdkafka"] = Suite(groups.librdkafka, PAUSED_COPY, groups.apache_with_short_sessions)
SUITES = {
    "quick-kcat": Suite(clients.Kcat, [*EXCHANGE, documents.the_commands_of_the_guide_print_what_is_shown], Node),
    "quick-python": Suite(
        clients.debian_confluent, [*EXCHANGE, documents.the_readme_program_reads_its_event, *TRANSACTION], Node
    ),
    "quick-cluster": Suite(
        lambda: (clients.debian_confluent(), clients.Kcat()),
        [secure.a_token_writes_and_a_certificate_reads_while_a_leader_is_killed],
        secure.secure_cluster,
    ),
    "quick-groups": Suite(groups.librdkafka, [groups.a_second_member_takes_over_half_of_the_partitions], Node),
    "kcat": Suite(clients.Kcat, [*COMMON, scenarios.kcat_lists_the_brokers_and_the_partitions]),
    "confluent-kafka": Suite(clients.confluent, WITH_COMPRESSION),
    "kafka-python": Suite(clients.kafka_python, WITH_ERRORS),
    "kafkajs": Suite(clients.kafkajs, COMMON),
    "java-3": Suite(clients.java_3, JAVA),
    "java-4": Suite(clients.java, JAVA),
    "franz-go": Suite(clients.franz_go, COMMON),
    "kafka-go": Suite(clients.kafka_go, COMMON),
    "sarama": Suite(clients.sarama, [*COMMON, scenarios.sarama_administers_topics_with_its_old_versions]),
    "odd-logs-quipu": Suite(odd_logs.all_clients, [odd_logs.every_client_reads_exactly_the_remaining_records], Node),
    "odd-logs-withdrawals": Suite(odd_logs.java_and_kafka_go, [odd_logs.no_client_shows_a_withdrawal], Node),
    "odd-logs-apache": Suite(
        odd_logs.all_clients, [odd_logs.every_client_reads_the_same_records_from_apache_kafka], odd_logs.apache_kafka
    ),
    "admin-tools": Suite(foreign_build.apache_kafka, admin_tools.TESTS, secure.secure_cluster),
    "bin-quipu": Suite(bin_tools.tools, bin_tools.TESTS),
    "bin-apache": Suite(bin_tools.tools, bin_tools.ROW_TESTS, bin_tools.apache_kafka),
    "comparison": Suite(comparison.tools, [comparison.settings_and_limits_differ_from_apache_kafka_only_as_listed], Node),
    "secure-kcat": Suite(clients.Kcat, LOGIN, secure.secure_cluster),
    "secure-confluent-kafka": Suite(clients.confluent, WITH_DENIALS, secure.secure_cluster),
    "secure-kafka-python": Suite(clients.kafka_python, WITH_DENIALS, secure.secure_cluster),
    "secure-kafkajs": Suite(clients.kafkajs, LOGIN, secure.secure_cluster),
    "secure-java-3": Suite(clients.java_3, WITH_DENIALS, secure.secure_cluster),
    "secure-java-4": Suite(clients.java, WITH_DENIALS, secure.secure_cluster),
    "secure-franz-go": Suite(clients.franz_go, LOGIN, secure.secure_cluster),
    "secure-oauth-confluent-kafka": Suite(clients.confluent, OAUTH, secure.secure_cluster),
    "secure-oauth-java": Suite(clients.java, OAUTH, secure.secure_cluster),
    "scram-kcat": Suite(clients.Kcat, SCRAM, secure.secure_cluster),
    "scram-confluent-kafka": Suite(clients.confluent, SCRAM_WITH_RENEWAL, secure.secure_cluster),
    "scram-kafka-python": Suite(clients.kafka_python, SCRAM_WITH_DENIALS, secure.secure_cluster),
    "scram-kafkajs": Suite(clients.kafkajs, SCRAM, secure.secure_cluster),
    "scram-java": Suite(clients.java, SCRAM_WITH_RENEWAL, secure.secure_cluster),
    "scram-franz-go": Suite(clients.franz_go, SCRAM, secure.secure_cluster),
    "scram-sarama": Suite(clients.sarama, SCRAM, secure.secure_cluster),
    "scram-kafka-go": Suite(clients.kafka_go, SCRAM, secure.secure_cluster),
    "serializers-python": Suite(
        serializers.python, [*WITH_ASSOCIATIONS, serializers.quipu_and_the_serializers_agree_on_keys_and_on_many_types]
    ),
    "serializers-node": Suite(serializers.node, WITH_ASSOCIATIONS),
    "serializers-java": Suite(serializers.java, VALIDATED),
    "serializers-secure": Suite(
        serializers.python, [serializers.a_serializer_logs_in_with_its_token_over_tls], secure.secure_cluster
    ),
    "compatibility": Suite(compatibility.readers, compatibility.TESTS, Node),
    "real-schemas": Suite(real_schemas.command, real_schemas.TESTS, Node),
    "failover": Suite(
        failover.both_clients, [failover.idempotent_producers_lose_and_repeat_nothing_in_100_leader_kills]
    ),
    "group-failover": Suite(
        failover.both_clients,
        [
            failover.a_group_survives_kills_of_its_coordinator_a_member_and_another_node,
            failover.a_group_survives_a_rolling_restart,
        ],
    ),
    "zones": Suite(
        failover.both_clients, [zones.consumers_read_from_their_rack_and_lose_nothing_while_its_node_fails], zones.Zones
    ),
    "streams": Suite(streams.java, streams.TESTS),
    **TRANSACTIONS,
    **CONTROLS,
    **GROUPS,
    **GROUP_CONTROLS,
    "readme": Suite(clients.confluent, [documents.the_readme_program_reads_its_event], Node),
    "policy-updates": Suite(documents.policy_updates, [documents.every_service_gets_every_policy_update], Node),
    "connect": Suite(foreign_build.connect, [foreign_tools.connect_copies_every_line_while_each_node_is_killed_in_turn]),
    "debezium": Suite(debezium.tools, [debezium.debezium_delivers_every_row_and_heartbeats_while_a_node_is_killed]),
    "kafka-exporter": Suite(foreign_build.kafka_exporter, [foreign_tools.kafka_exporter_shows_the_lag_of_each_partition]),
    "librdkafka": Suite(
        foreign_build.librdkafka, [foreign_suites.librdkafka_passes_its_own_tests], foreign_suites.librdkafka_cluster
    ),
    "librdkafka-groups": Suite(
        foreign_build.librdkafka,
        [foreign_suites.librdkafka_passes_its_own_tests_with_the_consumer_protocol],
        foreign_suites.librdkafka_cluster,
    ),
    "rskafka": Suite(foreign_build.rskafka, [foreign_suites.rskafka_passes_its_own_tests], foreign_suites.rskafka_cluster),
    "apache-librdkafka": Suite(
        foreign_build.librdkafka, [foreign_apache.librdkafka_reports_its_results], foreign_apache.ApacheKafka
    ),
    "apache-librdkafka-groups": Suite(
        foreign_build.librdkafka,
        [foreign_apache.librdkafka_reports_its_results_with_the_consumer_protocol],
        foreign_apache.ApacheKafka,
    ),
    "apache-rskafka": Suite(
        foreign_build.rskafka, [foreign_apache.rskafka_reports_its_results], foreign_apache.without_topic_creation
    ),
}
# These controls test Apache Kafka and not Quipu, and no registry has kafka_exporter.
IN_NO_PART = ["apache-librdkafka", "apache-librdkafka-groups", "apache-rskafka", *CONTROLS, *GROUP_CONTROLS, "kafka-exporter"]
PARTS = {
    "quick": ["quick-kcat", "quick-python", "quick-cluster", "quick-groups"],
    "timed": ["failover"],
    "bin": ["bin-quipu", "bin-apache"],
    "groups": [*GROUPS, "librdkafka-groups"],
    "foreign": ["librdkafka", "rskafka"],
    "frameworks": ["streams", *TRANSACTIONS, "connect", "debezium"],
    "logins": ["admin-tools", *(name for name in SUITES if name.startswith(("secure-", "scram-")))],
}
# The last part takes all other suites, so that a new suite cannot be forgotten.
PARTS["clients"] = [name for name in SUITES if not any(name in it for it in [IN_NO_PART, *PARTS.values()])]
ALIASES = {
    "foreign": PARTS["foreign"],
    "apache": [f"apache-{it}" for it in ("librdkafka", "rskafka") if foreign_suites.known_failures(it)],
    "quick": PARTS["quick"],
    "bin": PARTS["bin"],
    "java": ["java-3", "java-4"],
    "odd-logs": ["odd-logs-quipu", "odd-logs-withdrawals", "odd-logs-apache"],
    "scram": [name for name in SUITES if name.startswith("scram-")],
    "secure": [name for name in SUITES if name.startswith("secure-")],
    "serializers": [name for name in SUITES if name.startswith("serializers-")],
    "transactions": list(TRANSACTIONS),
    "apache-transactions": list(CONTROLS),
    "groups": list(GROUPS),
    "apache-groups": list(GROUP_CONTROLS),
    "examples": ["policy-updates"],
}


def run_suite(outcome: Outcome, name: str, only: str) -> None:
    """Runs the tests whose names contain `only`."""
    install, tests, fixture = SUITES[name]
    chosen = [test for test in tests if only in test.__name__]
    if not chosen:
        return
    client = install()
    with fixture() as node:
        for test in chosen:
            with outcome.test(f"{name}/{test.__name__}", node.output):
                test(node, client)
            node.kill_programs()


def install_clients(names: list[str]) -> None:
    """A client that cannot be installed is no failure here, because the run of its suite reports it."""
    for name in names:
        try:
            SUITES[name].install()
        except CannotRun as reason:
            print(f"{name} will be skipped: {reason}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("suites", nargs="*", help=", ".join([*ALIASES, *SUITES]))
    parser.add_argument("--part", choices=PARTS, help="run the suites of this part")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only tests with TEXT in their name")
    parser.add_argument("--install", action="store_true", help="only download and build the clients of the suites")
    args = parser.parse_args()
    if args.part and (args.suites or foreign_suites.named_tests()):
        parser.error("--part runs a whole part: name no suite, and unset TESTS")
    parts = [args.part] if args.part else ["quick", "frameworks", "logins", "clients"]
    words = args.suites or [name for part in parts for name in PARTS[part]]
    names = [name for word in words for name in ALIASES.get(word, [word])]
    if unknown := [name for name in names if name not in SUITES]:
        parser.error(f"there is no suite {unknown[0]}; choose from {', '.join([*ALIASES, *SUITES])}")
    if args.install:
        install_clients(names)
        return 0

    outcome = Outcome("the Kafka suite")
    for name in names:
        with outcome.attempt(name):
            run_suite(outcome, name, args.only)
    return outcome.close()


if __name__ == "__main__":
    sys.exit(main())
