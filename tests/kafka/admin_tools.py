"""Apache Kafka's command-line tools, on three nodes that require logins."""

import clients
from cluster import NODES, Cluster
from node import WAIT, assert_equal, until


class Tools:
    """Runs the tools as a new user with these rules."""

    def __init__(self, cluster: Cluster, java: list, user: str, *rules: str):
        self.cluster, self.java, self.settings = cluster, java, cluster.home / f"{user}.properties"
        self.settings.write_text(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nssl.truststore.type=PEM\n"
            f"ssl.truststore.location={cluster.environment['KAFKA_CA']}\n"
            "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
            f'username="{user}" password="{cluster.token(user, *rules)}";\n'
        )

    def output(self, tool: str, *arguments: str) -> str:
        """What a tool prints, even if it fails."""
        login = ["--bootstrap-server", self.cluster.servers, "--command-config", self.settings]
        program = self.cluster.start([*self.java, f"org.apache.kafka.tools.{tool}", *login, *arguments])
        program.child.wait(WAIT)
        return program.read("out") + program.read("err")

    def expect(self, text: str, *command: str) -> None:
        assert text in self.output(*command), f"{command} did not print {text!r}"


def placement(cluster: Cluster, topic: str) -> tuple[str, int, int]:
    """The shard of partition 0, its preferred leader, and another node."""
    partition = cluster.query("topic", "describe", topic)["partitions"][0]
    preferred = partition["replicas"][0]
    return str(partition["shard"]), preferred, preferred % len(NODES) + 1


def a_viewer_gets_the_largest_timestamp_and_the_reason_for_missing_acls(cluster: Cluster, java: list) -> None:
    cluster.quipu("pub", "times", "paid", "--create")
    viewer = Tools(cluster, java, "watcher", "inspect", "describe:*")
    viewer.expect("times:0:0", "GetOffsetShell", "--topic=times", "--time=max-timestamp")
    viewer.expect("ReplicationFactor: 3", "TopicCommand", "--describe", "--topic=times")
    viewer.expect("SecurityDisabledException: Quipu controls access with roles", "AclCommand", "--list")


def only_an_operator_elects_the_preferred_leader_and_the_audit_log_has_it(cluster: Cluster, java: list) -> None:
    def is_elected() -> bool:
        # The controller moves the leadership back a few seconds after a restart, and may be first.
        if cluster.leader_of("fees") == preferred:
            cluster.stop(preferred)
            cluster.start_node(preferred)
        return "Successfully completed" in operator.output(*election)

    def is_audited(user: str, outcome: str, text: str) -> bool:
        return text in "".join(cluster.quipu("audit", "tail", f"--principal={user}", f"--outcome={outcome}", "-o", "json"))

    cluster.create_topic("fees", 1)
    _, preferred, _ = placement(cluster, "fees")
    election = ["LeaderElectionCommand", "--election-type=preferred", "--topic=fees", "--partition=0"]
    Tools(cluster, java, "guest", "inspect", "describe:*").expect("Not authorized", *election)
    operator = Tools(cluster, java, "duty", "operate", "describe:*")
    until("an election", is_elected)
    until("the audit records", lambda: is_audited("duty", "ok", "TransferLeader") and is_audited("guest", "denied", "operate"))
    cluster.wait_healthy()
    cluster.stop(preferred)
    operator.expect("PreferredLeaderNotAvailable", *election)
    cluster.start_node(preferred)
    cluster.wait_healthy()


def a_move_is_listed_until_it_completes(cluster: Cluster, java: list) -> None:
    def is_listed() -> bool:
        # The move may complete before its target is killed.
        shard, source, target = placement(cluster, "single")
        cluster.quipu("shard", "move", shard, f"--to={target}", "--no-wait")
        cluster.kill(target)
        output = tools.output(*listing)
        cluster.start_node(target)
        cluster.wait_healthy()
        return f"single-0: replicas: {target},{source}. adding: {target}. removing: {source}." in output

    cluster.quipu("topic", "create", "single", "--replication=1")
    tools, listing = Tools(cluster, java, "mover", "inspect", "describe:*"), ["reassign.ReassignPartitionsCommand", "--list"]
    until("a move in progress", is_listed)
    until("the end of the move", lambda: "No partition reassignments found." in tools.output(*listing))


def the_transactions_tool_describes_an_open_transaction_and_finds_none_hanging(cluster: Cluster, java: list) -> None:
    def table(*arguments: str) -> list[dict[str, str]]:
        output = tools.output("TransactionsCommand", *arguments)
        assert "ProducerEpoch" in output, f"{arguments} printed no table: {output}"
        header, *rows = (line.split() for line in output.splitlines() if "\t" in line.strip())
        return [dict(zip(header, row)) for row in rows]

    cluster.create_topic("ledger", 1)
    login = cluster.token_login("teller", "publish:ledger", "join:teller-0")
    cluster.run(clients.java().command("open", "ledger", "teller-0"), **login)
    tools = Tools(cluster, java, "examiner", "inspect", "describe:*", "subscribe:ledger")
    partition = ["--topic=ledger", "--partition=0"]

    [transaction] = table("describe", "--transactional-id=teller-0")
    assert_equal(transaction["TransactionState"], "Ongoing")
    assert_equal(transaction["TopicPartitions"], "ledger-0")
    [producer] = table("describe-producers", *partition)
    assert_equal(producer["LastTimestamp"], transaction["CurrentTransactionStartTimeMs"])

    # With a timeout of 0, the tool compares every open transaction with the state of its coordinator.
    search = ["find-hanging", *partition, "--max-transaction-timeout=0"]
    follower = cluster.leader_of("ledger") % len(NODES) + 1
    assert_equal(table(*search), [])
    assert_equal(table(*search, f"--broker-id={follower}"), [])


TESTS = [
    a_viewer_gets_the_largest_timestamp_and_the_reason_for_missing_acls,
    only_an_operator_elects_the_preferred_leader_and_the_audit_log_has_it,
    a_move_is_listed_until_it_completes,
    the_transactions_tool_describes_an_open_transaction_and_finds_none_hanging,
]
