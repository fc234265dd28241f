"""What operators see and do in the console, and their replays."""

import json
import re

from node import until


def rows(page):
    """The words in each row of the page's tables."""
    found = re.findall(r"<tr.*?</tr>", page.raise_for_status().text, re.DOTALL)
    return [set(re.sub(r"<[^>]*>", " ", it).replace(",", "").split()) for it in found]


def test_the_console_needs_a_login_and_shows_the_figures_of_the_command(cluster):
    def has_rows(path, expected):
        until(
            f"{expected} in {path}",
            lambda: all(any({*map(str, it)} <= row for row in rows(cluster.http("GET", path))) for it in expected),
        )

    assert [cluster.http("GET", "/", role).status_code for role in (None, "viewer")] == [401, 200]
    cluster.create_topic("permits", 2)
    for partition, count in enumerate((1234, 567)):
        cluster.quipu("pub", "permits", f"--partition={partition}", stdin="{}\n" * count)
    cluster.quipu("group", "reset", "reports", "--topic=permits", "--to=89", "--yes")
    partitions, lags = (
        cluster.query("topic", "describe", "permits")["partitions"],
        cluster.query("group", "lag", "reports"),
    )
    assert [it["lag"] for it in lags] == [1145, 478]
    has_rows("/topics", [("permits", len(partitions), sum(it["high_watermark"] for it in partitions))])
    has_rows("/topics/permits/partitions", [(it["log_start"], it["high_watermark"]) for it in partitions])
    has_rows("/groups", [("reports", sum(it["lag"] for it in lags))])
    has_rows("/groups/reports", [(it["committed"], it["end"], it["lag"]) for it in lags])


def test_a_viewer_sees_no_events_and_an_administrator_registers_a_schema(cluster):
    cluster.quipu("pub", "diagnoses", "a broken leg", "--create")
    for path in ("/topics/diagnoses", "/record?at=diagnoses/0@0"):
        until("the event", lambda: "a broken leg" in cluster.http("GET", path).text)
        assert "a broken leg" not in cluster.http("GET", path, "viewer").text
    assert cluster.http("GET", "/v1/topics/diagnoses/records", "viewer").status_code == 403

    schema = '{"type":"record","name":"Diagnosis","fields":[{"name":"code","type":"string"}]}'
    form = {"subject": "diagnoses-value", "schema": schema, "step": "apply"}
    assert cluster.http("POST", "/register-schema", "viewer", data=form).status_code == 403
    assert "is version 1" in cluster.http("POST", "/register-schema", data=form).text
    assert "diagnoses-value" in str(cluster.query("schema", "list"))


def test_a_replay_copies_as_many_events_as_its_dry_run_counts_and_is_audited(cluster):
    for topic in ("fines", "fines.large"):
        cluster.create_topic(topic, 1)
    cluster.quipu("pub", "fines", stdin="".join(f'{{"amount":{it}}}\n' for it in range(700)))
    login = cluster.login("olga", "subscribe:fines", "publish:fines.large")
    replay = ["quipu", "replay", "fines", "--to-topic=fines.large", "--filter=amount>99", "-o", "json"]
    counted = json.loads("".join(cluster.run([*replay, "--dry-run"], **login)))["events"]
    assert (counted, cluster.events("fines.large")) == (600, [])
    cluster.run(replay, **login)
    assert [it["value"]["amount"] for it in cluster.events("fines.large")] == list(range(100, 700))

    def audited():
        return cluster.documents("audit", "tail", "--kind=publish", "--principal=olga", "--action=publish:fines.large")

    until(
        "the audit records",
        lambda: sum(part["end"] - part["start"] for it in audited() for part in it["ranges"]) == counted,
    )
