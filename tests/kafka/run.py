#!/usr/bin/env python3
"""Runs unmodified Kafka clients against `quipu dev`.

    python3 tests/kafka/run.py [suite …] [--only TEXT]

Without arguments, all suites run. `quick` is the part that the merge gate runs. Each suite gets its
own node, started from QUIPU_BIN or ~/.cache/quipu/target/debug/quipu. kcat and Debian's
python3-confluent-kafka must be installed; the other clients are installed into ~/.cache/quipu/kafka.
"""

import argparse
import signal
import sys
import time
import traceback

import clients
import documents
import scenarios
from install import NotInstalled
from node import Node

# Exit code if a client cannot be installed.
NOT_CHECKED = 3

EXCHANGE = [scenarios.quipu_reads_what_the_client_wrote, scenarios.the_client_reads_what_quipu_wrote]
COMMON = [
    *EXCHANGE,
    scenarios.a_compacted_topic_has_only_the_newest_record_of_each_key,
    scenarios.a_member_takes_over_from_a_killed_member,
]
WITH_ERRORS = [*COMMON, scenarios.bad_input_raises_the_documented_exceptions]
JAVA = [*WITH_ERRORS, scenarios.web_consoles_get_topics_messages_and_lag]

# Each suite is a function that installs a client, and the tests to run with that client.
SUITES = {
    "quick-kcat": (clients.Kcat, [*EXCHANGE, documents.the_readme_commands_print_what_is_shown]),
    "quick-python": (clients.debian_confluent, [*EXCHANGE, documents.the_readme_program_reads_its_event]),
    "kcat": (clients.Kcat, [*COMMON, scenarios.kcat_lists_the_broker_and_the_partitions]),
    "confluent-kafka": (clients.confluent, [*WITH_ERRORS, documents.the_readme_program_reads_its_event]),
    "kafka-python": (clients.kafka_python, WITH_ERRORS),
    "kafkajs": (clients.kafkajs, COMMON),
    "java-3": (lambda: clients.java("3.9.1"), JAVA),
    "java-4": (lambda: clients.java("4.3.0"), JAVA),
    "court-cases": (documents.court_cases, [documents.cases_filed_during_an_outage_are_evaluated_once]),
    "policy-updates": (documents.policy_updates, [documents.every_service_gets_every_policy_update]),
}
ALIASES = {"quick": ["quick-kcat", "quick-python"], "java": ["java-3", "java-4"]}


def run_suite(name: str, only: str) -> list[bool]:
    """Runs the tests whose names contain `only`, and returns whether each passed."""
    install, tests = SUITES[name]
    client = install()
    results = []
    with Node() as node:
        for test in (test for test in tests if only in test.__name__):
            began = time.monotonic()
            try:
                test(node, client)
                results.append(True)
            except Exception:
                print(traceback.format_exc(), node.output(), sep="\n")
                results.append(False)
            node.kill_programs()
            verdict = "ok  " if results[-1] else "FAIL"
            print(f"{verdict}  {name}: {test.__name__} ({time.monotonic() - began:.1f} s)", flush=True)
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("suites", nargs="*", help=", ".join([*ALIASES, *SUITES]))
    parser.add_argument("--only", default="", metavar="TEXT", help="run only tests with TEXT in their name")
    args = parser.parse_args()
    names = [name for word in args.suites or SUITES for name in ALIASES.get(word, [word])]
    if unknown := [name for name in names if name not in SUITES]:
        parser.error(f"there is no suite {unknown[0]}; choose from {', '.join([*ALIASES, *SUITES])}")
    # Exit by exception, so that the node and the clients are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    results, skipped = [], []
    for name in names:
        try:
            results += run_suite(name, args.only)
        except NotInstalled as error:
            print(f"SKIP  {name}: {error}", flush=True)
            skipped.append(name)
    print(f"{results.count(True)} tests passed, {results.count(False)} failed, {len(skipped)} suites skipped")
    if not all(results) or not (results or skipped):
        return 1
    return NOT_CHECKED if skipped else 0


if __name__ == "__main__":
    sys.exit(main())
