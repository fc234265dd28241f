"""The tests, in the order in which they run. They share one scene and one tab."""

import os
import re
import sys
from pathlib import Path

from playwright.sync_api import expect

from browser import DIALOGS, PAGES, PHONE, SECTIONS, TABLET, Tab
from node import assert_equal, until
from scene import Scene
from suite_outcome import seed

PICTURES = Path.home() / ".cache/quipu/console/pictures"
ROWS = "#results tbody tr"
SCHEMATHESIS = """import schemathesis.cli
schemathesis.serializer.alias("application/x-ndjson", "text/plain")
schemathesis.cli.schemathesis()"""
# A page, a rule that ruins it on a phone, and the fault that must be reported.
PLANTED_STYLES = [
    ("topics", "td.title { min-width: 0; max-width: 0; white-space: nowrap; }", "is cut off"),
    ("topics", "td.title { display: none; }", "has no name"),
    ("topics", "#search { min-width: 0; max-width: 60px; }", "has no space for text"),
    ("topics", "table { width: 600px; }", "scrolls sideways"),
    ("groups", ".status { max-width: 60px; overflow: hidden; white-space: nowrap; }", "is cut off"),
    ("dead-letters", ".muted.grow { max-width: 40px; }", "is squeezed into a column"),
    ("group", "h1 { width: 90px; overflow: hidden; white-space: nowrap; }", "is cut off"),
    ("group", ".figure { min-width: 0; max-width: 30px; white-space: nowrap; }", "is wider than its box"),
    ("group", ".figure { margin-right: -40px; }", "overlaps another figure"),
    ("saga", ".lane summary > :first-child { max-width: 8px; }", "is broken letter by letter"),
    ("saga", "svg.span { width: 0; }", "has no space for its drawing"),
]
# The content security policy would block a style element.
PLANT = """(rule) => {
    const [sheet] = document.styleSheets;
    sheet.insertRule(rule.replaceAll(";", " !important;"), sheet.cssRules.length);
}"""


def search(tab: Tab, name: str) -> None:
    tab.page.goto("/")
    tab.page.keyboard.type(f"/{name}\n")
    tab.page.wait_for_url(re.compile(f"/{name}"))


def empty_pages_are_accessible(_: Scene, tab: Tab) -> None:
    tab.tour(PICTURES / "empty", SECTIONS, views=[TABLET])


def busy_pages_are_accessible(scene: Scene, tab: Tab) -> None:
    scene.open_transaction("billing-0", "nightly-report")
    tab.tour(PICTURES / "busy", PAGES | DIALOGS)


def the_layout_check_finds_planted_faults(_: Scene, tab: Tab) -> None:
    tab.view(*PHONE)
    for name, rule, fault in PLANTED_STYLES:
        tab.show(name)
        assert_equal(tab.layout_faults(), [])
        tab.page.evaluate(PLANT, rule)
        found = tab.layout_faults()
        assert any(it.endswith(fault) for it in found), f"{rule} causes only {found}"


def a_phone_has_a_menu_and_sorts_its_cards(_: Scene, tab: Tab) -> None:
    tab.view(*PHONE)
    tab.show("overview")
    menu = tab.page.get_by_role("navigation", name="Sections")
    expect(menu).to_be_hidden()
    tab.page.get_by_role("button", name="Menu", exact=True).click()
    PICTURES.mkdir(parents=True, exist_ok=True)
    (PICTURES / "menu.png").write_bytes(tab.picture())
    menu.get_by_role("link", name="Topics").click()

    by_records = tab.page.locator("table[data-cards]").get_by_role("link", name=re.compile("^Records"))
    by_records.click()
    expect(by_records).to_have_attribute("aria-current", "true")
    tab.audit("topics on a phone")


def a_squeezed_table_becomes_cards_at_any_width(_: Scene, tab: Tab) -> None:
    tab.page.goto("/topics/permits?" + "&".join(f"col=field{it}" for it in range(8)))
    table, cards = tab.page.locator("#results table"), tab.page.locator("#results table[data-cards]")
    table.wait_for()
    for width, count in ((700, 1), (1920, 0)):
        tab.view("light", width)
        expect(cards).to_have_count(count)


def a_record_is_found_by_its_key(scene: Scene, tab: Tab) -> None:
    record = scene.query("sub", "payments", "--from=5", "--count=1")
    search(tab, "payments")
    tab.type(tab.page.get_by_label("Filter the records"), f"key = {record['key']}\n")
    expect(tab.page.locator("#results")).to_contain_text("none is older")
    tab.page.wait_for_load_state()
    tab.page.keyboard.type("j" * tab.page.locator(ROWS).count() + "\n")
    expect(tab.page.locator("#panel h1")).to_have_text("payments/0@5")
    expect(tab.page.locator("#panel")).to_contain_text(record["decoded"]["permit"])
    tab.page.keyboard.press("Escape")
    expect(tab.page.locator("#panel")).to_be_hidden()


def reload_and_back_show_the_same_rows(scene: Scene, tab: Tab) -> None:
    tab.page.goto("/topics/permits")
    rows = tab.page.locator(ROWS)
    expect(rows).to_have_count(50)
    first = rows.all_text_contents()
    scene.quipu("pub", "permits", "{}")
    tab.page.reload()
    expect(rows).to_have_text(first)
    with tab.page.expect_navigation():
        tab.page.get_by_role("link", name="Older records").click()
    expect(rows).to_have_count(50)
    assert set(first).isdisjoint(rows.all_text_contents())
    tab.page.go_back()
    expect(rows).to_have_text(first)


def the_live_view_adds_each_record_once(scene: Scene, tab: Tab) -> None:
    tab.page.goto("/topics/permits?q=late-")
    tab.press("link", "Live")
    expect(tab.page.locator("#results")).to_contain_text("Live:")
    for keys in (["late-1"], ["late-2", "late-1"]):
        scene.quipu("pub", "permits", "{}", f"--key={keys[0]}")
        expect(tab.page.locator(ROWS)).to_have_text([re.compile(it) for it in keys])


def a_refresh_keeps_the_focus_and_typed_text(scene: Scene, tab: Tab) -> None:
    tab.page.goto("/topics")
    field, link = tab.page.locator("#filter"), tab.page.get_by_role("link", name="court.risk.scored")
    for element, text, topic in ((field, "court", "court.appeals"), (link, "", "court.bail")):
        tab.type(element, text)
        expect(tab.page.locator("tbody")).not_to_contain_text("payments")
        scene.quipu("topic", "create", topic)
        expect(tab.page.locator("tbody")).to_contain_text(topic)
        expect(element).to_be_focused()
        expect(field).to_have_value("court")


def a_search_stops_and_continues(scene: Scene, tab: Tab) -> None:
    # A step reads at most 32 MiB, so this search has at least three.
    scene.quipu("pub", "scans", "--create", stdin="needle 1\n" + f"{'x' * 100_000}\n" * 750 + "needle 2\n")
    steps = []
    tab.page.route("**/rows?*", lambda route: steps.append(route))
    tab.page.goto("/topics/scans?q=needle")
    tab.press("button", "Stop")
    with tab.page.expect_request_finished(lambda it: "/rows?" in it.url):
        steps.pop().continue_()
    tab.page.wait_for_timeout(500)
    assert_equal((steps, tab.page.locator(ROWS).count()), ([], 1))
    tab.page.unroute_all()
    tab.press("button", "Continue")
    expect(tab.page.locator("#results")).to_contain_text("2 found in 752 records")
    expect(tab.page.locator(ROWS)).to_have_text([re.compile("needle 2"), re.compile("needle 1")])


def dead_letters_with_one_error_are_redriven(scene: Scene, tab: Tab) -> None:
    tab.page.goto("/")
    tab.press("link", "Dead letters")
    tab.page.get_by_label("Select all shown").check()
    tab.page.evaluate("refresh(main)")
    tab.page.locator(".picked").get_by_role("link", name="Discard").click()
    expect(tab.page.get_by_role("dialog")).to_contain_text("Discard 4 events")
    tab.press("button", "Cancel")
    expect(tab.page.locator("#change")).to_have_count(0)
    # No response can arrive between the click and the look.
    click_and_look = "(it) => (it.click(), document.querySelector('dialog[open] .busy')?.textContent)"
    assert_equal(tab.page.get_by_role("link", name="Redrive 3 events").evaluate(click_and_look), "Loading…")
    expect(tab.page.locator("#change")).to_be_visible()
    assert_equal(len(scene.dead_letters()), 4)
    tab.press("button", "Redrive 3 events")
    with tab.page.expect_navigation():
        tab.press("button", "Done")
    cases = {"CASE-101", "CASE-102", "CASE-103"}
    until("the scores", lambda: cases <= {it["key"] for it in scene.events("court.risk.scored")})
    assert_equal([it["record"]["key"] for it in scene.dead_letters()], ["CASE-104"])


def a_dead_letter_is_corrected_on_a_phone(scene: Scene, tab: Tab) -> None:
    tab.view(*PHONE)
    tab.show("dead-letters")
    tab.page.get_by_role("link", name="court.case.filed.dlq").click()
    tab.page.wait_for_load_state()
    tab.page.locator("tr", has_text="CASE-104").get_by_role("link", name="Edit").click()
    dialog = tab.page.get_by_role("dialog")
    dialog.get_by_label("Value").fill('{"case_id": "CASE-104", "juvenile_id": "JUV-7"}')
    dialog.get_by_role("button", name="Preview").click()

    confirm = dialog.get_by_role("button", name="Redrive the corrected event")
    confirm.wait_for()
    tab.check_layout("the preview of an edit")
    tab.audit("the preview of an edit")
    confirm.click()

    expect(dialog).to_contain_text("Redrove the corrected event")
    until("the score", lambda: "CASE-104" in {it["key"] for it in scene.events("court.risk.scored")})
    assert "CASE-104" not in [it["record"]["key"] for it in scene.dead_letters()]


def a_group_is_reset(scene: Scene, tab: Tab) -> None:
    again = scene.committed("nightly-report") - 6 * 42
    search(tab, "nightly-report")
    tab.press("link", "Reset")
    tab.type(tab.page.get_by_label("Continue from"), "42\n")
    tab.press("button", f"Read {again:,} records again")
    expect(tab.page.get_by_role("dialog")).to_contain_text("Moved 6 positions")
    assert_equal([it["committed"] for it in scene.positions("nightly-report")], [42] * 6)


def a_queue_is_replayed_as_previewed_and_deleted(scene: Scene, tab: Tab) -> None:
    scene.quipu("pub", "letters", "--create", stdin="1\n2\n")
    scene.quipu("queue", "create", "printing", "--topic=letters")
    scene.quipu("pub", "letters", "3", "--after=1h")
    search(tab, "printing")
    expect(tab.page.get_by_label("Reasons")).to_contain_text(re.compile("no receiver.*not due yet"))
    scene.quipu("sub", "letters", "--queue=printing", "-n", "2", "-o", "raw")
    tab.press("link", "Reset")
    tab.type(tab.page.get_by_label("Replay from"), "1\n")
    expect(tab.page.get_by_label("Starts")).to_be_visible()
    tab.press("button", "Replay up to 2 records")
    expect(tab.page.get_by_role("dialog")).to_contain_text("Reset the queue")
    assert_equal(scene.quipu("sub", "letters", "--queue=printing", "--until=end", "-o", "raw"), ["2"])
    # Dead letters link to their reader as a group.
    tab.page.goto("/groups/printing")
    tab.press("link", "Delete")
    tab.type(tab.page.get_by_label("to confirm"), "printing\n")
    expect(tab.page.get_by_role("dialog")).to_contain_text("Deleted the queue")
    assert_equal(scene.query("queue", "list", "--topic=letters"), [])
    tab.show("queues")
    cut_off = "(cells) => cells.filter((it) => it.scrollWidth > it.clientWidth).map((it) => it.innerText)"
    assert_equal(tab.page.locator("td").evaluate_all(cut_off), [])


def a_replay_copies_what_it_has_previewed(scene: Scene, tab: Tab) -> None:
    wanted = [it for it in scene.events("permits") if it["offset"] < 800 and it["value"]["office"] == "north"]
    tab.page.goto("/topics/permits?until=800&q=office = north")
    tab.press("link", "Replay")
    tab.type(tab.page.get_by_label("Copy to the topic"), "permits.review\n")
    tab.press("button", f"Copy {len(wanted):,} events to permits.review")
    tab.press("link", "Done")
    tab.page.wait_for_url(re.compile("/topics/permits.review"))
    assert_equal(sorted(it["key"] for it in scene.events("permits.review")), sorted(it["key"] for it in wanted))


def a_failed_compensation_is_found_and_retried(scene: Scene, tab: Tab) -> None:
    search(tab, "patient-admission")
    first = tab.page.get_by_role("table", name="Instances").locator("tbody tr").first
    tab.type(first.get_by_role("link", name="4712"), "\n")
    error = scene.broken.pop(("release_bed_hold", 4))
    expect(tab.page.locator(".lane .error", has_text=error)).to_be_visible()
    tab.press("link", "Retry")
    tab.press("button", "Retry")
    scene.await_state(4712, "COMPENSATED")


def the_api_conforms_to_its_description(scene: Scene, _: Tab) -> None:
    scene.quipu("pub", "fees", "--create", "{}")
    scene.quipu("queue", "create", "billing", "--topic=fees")
    scene.quipu("topic", "create", "streamed", "-c", "streams=on")
    scene.quipu("flow", "apply", "-", stdin="{flow: trip, steps: [{id: hotel, action: book_hotel}]}")
    scene.quipu("flow", "start", "trip", "--key=T-1")
    command = [sys.executable, "-c", SCHEMATHESIS, "--config-file", Path(__file__).with_name("schemathesis.toml")]
    command += ["run", f"{scene.urls[1]}/v1/openapi.yaml", f"--url={scene.urls[1]}", f"--seed={seed()}"]
    program = scene.start(command, PYTHONPATH=os.pathsep.join(sys.path), TOKEN=scene.tokens["admin"])
    # The number of requests is fixed, so the timeout only guards against a hang.
    assert program.child.wait(600) == 0, program.read("out") + program.read("err")


def pages_work_while_a_node_is_down(scene: Scene, tab: Tab) -> None:
    tab.page.goto("/topics")
    scene.kill(3)
    expect(tab.page.locator("#main")).to_contain_text("The other nodes have taken over")
    tab.tour(PICTURES / "node-down", ["overview", "nodes"])
    tab.tour(PICTURES / "node-down", [it for it in PAGES if it not in ("overview", "nodes")], views=[PHONE])


POPULATED = [
    busy_pages_are_accessible,
    the_layout_check_finds_planted_faults,
    a_phone_has_a_menu_and_sorts_its_cards,
    a_squeezed_table_becomes_cards_at_any_width,
    a_record_is_found_by_its_key,
    reload_and_back_show_the_same_rows,
    the_live_view_adds_each_record_once,
    a_refresh_keeps_the_focus_and_typed_text,
    a_search_stops_and_continues,
    dead_letters_with_one_error_are_redriven,
    a_dead_letter_is_corrected_on_a_phone,
    a_group_is_reset,
    a_queue_is_replayed_as_previewed_and_deleted,
    a_replay_copies_what_it_has_previewed,
    a_failed_compensation_is_found_and_retried,
    the_api_conforms_to_its_description,
    pages_work_while_a_node_is_down,
]
