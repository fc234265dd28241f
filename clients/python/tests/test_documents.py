"""Runs the programs in the README and in the guides."""

import re

import pytest
from node import ROOT, until


def blocks(page):
    return re.findall(r"```python\n(.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)


def test_the_readme(cluster):
    program = cluster.python("-c", blocks(ROOT / "README.md")[0])
    until("the letter", program.lines)
    assert program.stop() == ["please pay 120"]


def test_the_front_page_needs_only_the_wheel_and_its_dependencies(cluster):
    (program,) = blocks(ROOT / "clients/python/README.md")
    printer = cluster.python("-c", program, PYTHONPATH="")
    until("the greeting", printer.lines)
    assert printer.stop() == ["hello, Ana"]


def test_the_guide(cluster):
    first, publisher, consumer, test = blocks(ROOT / "docs/how-to/python.md")
    sms, prm = cluster.python("-c", first), cluster.python("-c", consumer)
    until("the first fee", sms.lines)
    assert cluster.python("-c", publisher).finish() == ["handled"]
    assert sms.stop() == ["the fee is now 120", "the fee is now 140"]
    cluster.wait_settled("patient.events")
    assert prm.stop() == ["P-1 1985-12-10"]
    assert cluster.dead_letters("patient.events", "meta-service") == [({"patient_id": "P-2"}, "prm")]
    (cluster.home / "test_fees.py").write_text(test)
    cluster.python("-m", "pytest", "test_fees.py").finish()
    assert len(cluster.events("fees")) == 3


@pytest.mark.parametrize("page, name, printed", [("event-store", "stays", "3 1"), ("sagas", "orders", "COMPLETED")])
def test_the_program_and_the_unit_test_of_a_guide(cluster, page, name, printed):
    program, test = blocks(ROOT / f"docs/how-to/{page}.md")
    (cluster.home / f"{name}.py").write_text(program)
    (cluster.home / f"test_{name}.py").write_text(test)
    assert cluster.python(f"{name}.py").finish()[-1] == printed
    cluster.python("-m", "pytest", f"test_{name}.py", QUIPU_TOKEN="").finish()


def test_the_saga_of_the_tutorial(cluster):
    (program,) = blocks(tutorial := ROOT / "docs/tutorial.md")
    (cluster.home / "trip.py").write_text(program)
    part = tutorial.read_text(encoding="utf-8").split("\n## A saga")[1]
    commands = re.findall(r"^\$ (quipu flow .*|python .*)\n((?:[^$`].*\n)*)", part, re.MULTILINE)
    assert len(commands) >= 9
    for command, shown in commands:
        pattern = ".*".join(re.escape(it.strip()) for it in " ".join(shown.split()).split("…"))

        def is_shown(lines):
            print(*lines, sep="\n")
            return re.fullmatch(pattern, " ".join(" ".join(lines).split()))

        if command.startswith("python"):
            worker = cluster.python("trip.py")
            until(command, lambda: is_shown(worker.lines()))
            continue
        if "# after the kill" in command:
            worker.kill()
        until(command, lambda: is_shown(cluster.run(["sh", "-c", command])))
