"""The command on each scenario's page prints what the page shows, also while a node is killed."""

import os
import re
import sys

import pytest
from node import ROOT, Node, until

# For each scenario: a topic, and the number of printed lines after which its leader is killed.
SCENARIOS = {
    "court-cases": ("court.case.filed", 2),
    "policy-updates": ("policy.updated", 5),
    "permit-fees": ("FeeUpdated", 3),
    "healthcare": ("flow.patient-admission.events", 8),
    "complaints": ("complaints.v1", 3),
}


class Story:
    def __init__(self, nodes, name, **variables):
        page = (ROOT / "examples" / name / "README.md").read_text(encoding="utf-8")
        program, self.shown = re.search(r"^\$ python3 (\S+)\n(.*?)^```", page, re.DOTALL | re.MULTILINE).groups()
        self.process = nodes.start([sys.executable, "-B", ROOT / program], **variables)

    def finish(self):
        def without_ids(lines):
            return [re.sub(r"-\d{6}\b", "-ID", it) for it in lines]

        assert without_ids(self.process.finish()) == without_ids(self.shown.splitlines())
        # None of its services is left in its process group.
        pytest.raises(ProcessLookupError, os.killpg, self.process.child.pid, 0)


def test_the_scenarios_run_against_quipu_dev_and_give_advice_without_it():
    with Node() as node:
        (url,) = re.findall(r"console (http://[\d.:]+)", node.nodes[1].read("err"))
        variables = {"QUIPU_URL": url, "PYTHONPATH": os.pathsep.join(sys.path)}
        try:
            for name in SCENARIOS:
                Story(node, name, **variables).finish()
        finally:
            print(node.output())
        node.nodes[1].kill()
        process = Story(node, "court-cases", **variables).process
        assert process.child.wait() == 1 and "start a node with `quipu dev`" in process.read("err")


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario_continues_when_the_leader_of_its_topic_is_killed(cluster, name):
    topic, count = SCENARIOS[name]
    story = Story(cluster, name, **cluster.service)
    until("the middle of the story", lambda: len(story.process.lines()) >= count)
    cluster.kill(cluster.leader_of(topic))
    story.process.assert_running()
    story.finish()


def test_all_scenarios_run_again_together_while_the_node_of_their_connections_is_killed(cluster):
    stories = [Story(cluster, name, **cluster.service) for name in SCENARIOS]
    until("the first events", lambda: sum(len(it.process.lines()) > 1 for it in stories) >= 2)
    cluster.kill(1)
    for story in stories:
        story.process.assert_running()
    for story in stories:
        story.finish()
