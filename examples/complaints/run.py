"""Plays the scenario: python3 examples/complaints/run.py"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from story import FOLDER, Program, begin, check, expect, new_id, quipu, say

begin()
quipu("cluster", "apply", f"--file={FOLDER / 'topology.yaml'}", "--yes")
notify, hr = Program("notify_service.py"), Program("hr_service.py")
first, second = new_id("C"), new_id("C")


def start_rules():
    return Program(
        "quipu", "rules", "run", FOLDER / "routed.yml", "--topic=complaints.v1", "--group=complaints", "--from=start"
    )


def reactions(complaint):
    expected = [
        f"email to citizen@example.gov: Received complaint {complaint}",
        f"investigator assigned to {complaint}",
    ]
    return expect("the reactions", lambda: notify.lines(complaint)[:1] + hr.lines(complaint)[:1], expected)


def lag():
    return sum(it["lag"] for it in quipu("group", "lag", "complaints")[0])


rules = start_rules()
Program("complaint_service.py", first, "Unpaid overtime").finish()
say("A citizen files a complaint. A rule turns it into two commands.", *reactions(first))

rules.kill()
Program("complaint_service.py", second, "Missing breaks").finish()
say("The rules are killed, and another complaint is filed while they are down.")
rules = start_rules()
say("The rules start again, and continue where they were.", *reactions(second))

rules.stop()
quipu("group", "reset", "complaints", "--to=start", "--yes")
check("a lag after the reset", lag() >= 2, True)
rules = start_rules()
expect("the lag of the rules", lag, 0)
rules.stop()
say("An operator rewinds the rules, which handle every complaint again.")

for topic in ("notify.v1", "hr.v1"):
    complaints = [it["envelope"]["correlation_id"] for it in quipu("replay", topic)]
    check(f"the commands in {topic}", [complaints.count(it) for it in (first, second)], [1, 1])
say("OK: each complaint still has one acknowledgment and one investigator.")
