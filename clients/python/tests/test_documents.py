"""Runs the programs in the README, the tutorial and the guides."""

import os
import re
import sys

import pytest
from node import ROOT, until


def blocks(page, language="python"):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)


def commands(block):
    return re.findall(r"^\$ (.*)", block.replace("\\\n", ""), re.MULTILINE)


@pytest.fixture
def shell(cluster, tmp_path):
    """Starts a command as a reader would, in an empty folder."""
    cluster.add_script("python", [sys.executable])
    cluster.add_script("quipu-worker", [sys.executable, "-P", "-m", "quipu"])

    def start(command, **variables):
        inherited = {name: os.environ[name] for name in ("PYTHONPATH", "QUIPU_URL", "QUIPU_TOKEN")}
        # Without the administrator's certificate, `quipu` logs in with the token.
        script = f"cd {tmp_path} && exec env -u QUIPU_TLS_CERT -u QUIPU_TLS_KEY {command}"
        return cluster.start(["sh", "-c", script], **inherited | variables)

    return start


def save_files(page, folder):
    """Each block names its file in its first line."""
    for block in blocks(page) + blocks(page, "yaml"):
        file = folder / re.match(r"# (\S+)\n", block)[1]
        file.parent.mkdir(exist_ok=True)
        file.write_text(block)


@pytest.mark.quick
def test_the_readme(cluster):
    program = cluster.python("-c", blocks("README.md")[0])
    until("the letter", program.lines)
    assert program.stop() == ["please pay 120"]


def test_the_front_page_of_the_package(cluster):
    (program,) = blocks("clients/python/README.md")
    printer = cluster.python("-c", program)
    until("the greeting", printer.lines)
    assert printer.stop() == ["hello, Ana"]


def test_the_guide(cluster, shell, tmp_path):
    page = "docs/how-to/python.md"
    save_files(page, tmp_path)
    publish, work = commands(blocks(page, "console")[0])
    shell(publish).finish()
    worker = shell(work)
    assert until("the first order", worker.lines) == ["confirmed A-1"]

    assert shell("python sell.py").finish() == ["handled"]
    until("all orders", lambda: len(worker.lines()) >= 5)
    assert sorted(re.findall(r"A-(\d)", "".join(worker.stop()))) == list("12346")
    assert len(shell("python report.py").finish()) == 6

    billing = shell("python billing.py")
    until("the scan and the error", lambda: len(billing.lines()) >= 2)
    until("the invoices", lambda: "shop.invoices" in "".join(cluster.quipu("topic", "list")))
    until("four invoices", lambda: len(cluster.events("shop.invoices")) == 4)
    billing.stop()
    assert cluster.dead_letters("shop.orders") == [({"id": "A-4", "cents": 0},)]

    address = cluster.reserve_address()
    web = shell(f"python -m uvicorn web:api --port {address.split(':')[1]}")
    curl = "curl --silent --fail --retry 100 --retry-delay 1 --retry-connrefused"
    shell(f"{curl} {address}/health/worker").finish()
    shell(f"""{curl} {address}/orders --json '{{"id": "A-7", "cents": 5}}'""").finish()
    until("the order from the web", lambda: "A-7" in "".join(web.lines()))

    shell("python -m pytest -p quipu.testing test_shop.py").finish()


DJANGO_SETTINGS = """
from psycopg.conninfo import conninfo_to_dict

database = conninfo_to_dict("{url}")
DATABASES["default"] = dict(ENGINE="django.db.backends.postgresql", NAME=database["dbname"], USER=database["user"])
DATABASES["default"].update(HOST=database["host"], PORT=database["port"])
INSTALLED_APPS += ["desk"]
"""
BOOKINGS = """
from datetime import timedelta
from desk.bookings import book, cancel
from django.utils.timezone import now

book("Ana", now() + timedelta(days=1, seconds=2))
book("Bo", now() + timedelta(days=300))
cancel(book("Cy", now() + timedelta(days=300)))
cancel(book("Di", now()))
"""


def test_the_migration_from_celery_needs_only_the_listed_permissions(cluster, shell, tmp_path, empty_database):
    page = "docs/how-to/migrate-from-celery.md"
    shell("python -m django startproject mysite .").finish()
    with open(tmp_path / "mysite/settings.py", "a") as settings:
        settings.write(DJANGO_SETTINGS.format(url=empty_database))
    save_files(page, tmp_path)
    (tmp_path / "desk/__init__.py").touch()
    schedules = tmp_path / "schedules.yml"
    schedules.write_text(schedules.read_text().replace("0 3 * * *", "*/2 * * * * *"))

    setup, (export, *processes), permissions = (commands(it) for it in blocks(page, "console"))
    variables = {"DATABASE_URL": empty_database, "PYTHONPATH": os.environ["PYTHONPATH"]}
    for command in setup + permissions:
        output = cluster.run(["sh", "-c", f"cd {tmp_path} && {command}"], **variables)
    variables |= dict([export.removeprefix("export ").split("=")], QUIPU_TOKEN=output[0])

    slow, quick, *_ = (shell(it.removesuffix("&"), **variables) for it in processes)
    until("the nightly job", lambda: "cleaned up" in quick.lines())
    shell(f"python manage.py shell -c '{BOOKINGS}'", **variables).finish()
    until("the voucher", lambda: "Ana" in "".join(slow.lines()))
    until("the reminder", lambda: "Ana" in "".join(quick.lines()))
    until("all rows", lambda: len(cluster.events("desk.reminders")) == 4)
    until("only the reminder for Bo", lambda: cluster.figure("desk.reminders", "delayed") == [1])

    assert "voucher for Ana" in shell("python manage.py test").finish()


def test_the_saga_of_the_tutorial(cluster, shell, tmp_path):
    (program,) = blocks("docs/tutorial.md")
    (tmp_path / "trip.py").write_text(program)
    part = (ROOT / "docs/tutorial.md").read_text(encoding="utf-8").split("\n## A saga")[1]
    steps = re.findall(r"^\$ (quipu flow .*|python .*)\n((?:[^$`].*\n)*)", part, re.MULTILINE)
    assert len(steps) >= 9
    for command, shown in steps:
        pattern = ".*".join(re.escape(it.strip()) for it in " ".join(shown.split()).split("…"))

        def is_shown(lines):
            print(*lines, sep="\n")
            return re.fullmatch(pattern, " ".join(" ".join(lines).split()))

        if command.startswith("python"):
            worker = shell(command)
            until(command, lambda: is_shown(worker.lines()))
            continue
        if "# after the kill" in command:
            worker.kill()
        until(command, lambda: is_shown(cluster.run(["sh", "-c", command])))


def test_the_program_and_the_unit_test_of_the_guide_to_sagas(shell, tmp_path):
    program, test = blocks("docs/how-to/sagas.md")
    (tmp_path / "orders.py").write_text(program)
    (tmp_path / "test_orders.py").write_text(test)
    assert shell("python orders.py").finish()[-1] == "COMPLETED"
    shell("python -m pytest -p quipu.testing test_orders.py", QUIPU_TOKEN="").finish()
