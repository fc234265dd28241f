"""The JavaScript of examples/policy-updates, in Node.js and in Chromium, and the types of /v1."""

import functools
import http.server
import json
import shutil
import threading
from pathlib import Path

import install
from browser import Tab
from node import ROOT, WAIT, Process, assert_equal, until
from scene import WebCluster

EXAMPLE = ROOT / "examples/policy-updates"
TOPIC = "policy.updated"
PAGE = """import './src/eventSubscriber.js'
export { onPolicyUpdate } from './src/eventPublisher.js'
export { broker } from './lib/brokerClient.js'"""
# It fails once, and then takes longer than its lock.
SLOW_HANDLER = """async (payload, { deliveries }) => {
  if (deliveries === 1) throw new Error('not yet')
  await new Promise(resolve => setTimeout(resolve, 12_000))
  console.log(`handled ${payload} at delivery ${deliveries}`)
}"""


def modules(folder: Path) -> Path:
    return Path(install.node(folder / "package.json")[1].removeprefix("NODE_PATH="))


def tool(name: str) -> Path:
    return modules(Path(__file__).parent) / ".bin" / name


class Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_) -> None:
        pass


class Agency(WebCluster):
    """A secure cluster, a copy of the example, and a web server whose pages may call the cluster."""

    def start_nodes(self) -> None:
        files = functools.partial(Files, directory=self.home / "public")
        server = self.resources.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), files))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.resources.callback(server.shutdown)
        self.origin = f"http://127.0.0.1:{server.server_port}"
        self.settings += [f"http.origins={self.origin}", "journal.file-bytes=4MiB"]
        super().start_nodes()

        shutil.copytree(EXAMPLE, self.home, dirs_exist_ok=True, ignore=shutil.ignore_patterns("node_modules"))
        (self.home / "node_modules").symlink_to(modules(EXAMPLE))
        self.environment["NODE_EXTRA_CA_CERTS"] = self.environment["QUIPU_TLS_CA"]
        token = self.token("agency", "publish:*", "subscribe:*", "join:*", "create:*")
        self.login = {"QUIPU_URL": self.urls[1], "QUIPU_TOKEN": token}

    def node(self, *arguments: str, **login: str) -> Process:
        return self.start(["node", *arguments], **self.login | login)

    def script(self, text: str, **login: str) -> Process:
        imports = "import { broker } from './lib/brokerClient.js'\n"
        imports += "import { onPolicyUpdate } from './src/eventPublisher.js'\n"
        return self.node("--input-type=module", "--eval", imports + text, **login)

    def update(self, policy: str, title: str) -> None:
        argument = json.dumps({"id": policy, "title": title})
        self.script(f"await onPolicyUpdate({argument})", QUIPU_URL=self.urls[2]).finish()


class Page:
    """The example's programs in Chromium."""

    def __init__(self, agency: Agency, tab: Tab):
        # The bundle reads its login as it does in Node.js.
        login = "--define:globalThis.process=" + json.dumps({"env": agency.login})
        agency.run([tool("esbuild"), "--bundle", "--global-name=app", "--outfile=public/app.js", login], PAGE)
        (agency.home / "public/index.html").write_text('<!doctype html><script src="app.js"></script>')

        self.page = tab.page.context.browser.new_page()
        self.logged: list[str] = []
        self.page.on("console", lambda message: self.logged.append(message.text))
        self.page.on("pageerror", lambda error: tab.faults.append(str(error)))
        self.page.goto(agency.origin)

    def lines(self) -> list[str]:
        # Playwright delivers events only during a call.
        self.page.evaluate("0")
        return self.logged


def await_output(text: str, *programs: Process | Page) -> None:
    until(text, lambda: all(text in "".join(it.lines()) for it in programs))


def javascript_subscribers_miss_nothing_before_the_topic_exists_or_while_their_node_is_down(agency: Agency, tab: Tab):
    subscriber = agency.node("src/eventSubscriber.js")
    page = Page(agency, tab)
    until("the missing topic", lambda: "reconnecting" in subscriber.read("err"))
    await_output("reconnecting", page)
    page.page.evaluate("app.onPolicyUpdate({ id: 'P-1', title: 'Parking' })")
    await_output("Parking", subscriber, page)
    sync = agency.node("src/syncEngine.js")
    await_output("Parking", sync)

    agency.kill(1)
    agency.update("P-2", "Markets")
    agency.start_node(1)
    await_output("Markets", subscriber, page, sync)
    assert_equal(["".join(it.lines()).count("Policy changed:") for it in (subscriber, page)], [2, 2])
    sync.stop()
    page.page.close()
    agency.wait_healthy()


def javascript_queues_retry_renew_and_store_dead_letters(agency: Agency, tab: Tab) -> None:
    sync = agency.node("src/syncEngine.js")
    agency.update("P-3", "")
    page = Page(agency, tab)
    options = json.dumps({"queue": "slow", "settings": {"lock": "9s"}})
    page.page.evaluate("app.broker.publish('scans', 7)")
    page.page.evaluate(f"void app.broker.subscribe('scans', {SLOW_HANDLER}, {options})")
    await_output("not yet", page)
    # This subscriber would take the event if the other's lock expired.
    page.page.evaluate(f"void app.broker.subscribe('scans', {SLOW_HANDLER}, {options})")

    for queue in ("slow", "sync"):
        until(f"an empty {queue}", lambda: agency.query("queue", "describe", queue)["unsettled"] == 0)
    assert_equal([it for it in page.lines() if it.startswith("handled")], ["handled 7 at delivery 2"])
    [letter] = agency.quipu("dlq", "show", f"{TOPIC}.dlq", "-o", "json")
    assert "policy P-3 has no title" in letter, letter
    assert_equal(sync.read("err").count("policy P-3 has no title"), 3)
    sync.stop()
    page.page.close()


def javascript_programs_end_when_they_close_or_their_token_is_invalid(agency: Agency, _: Tab) -> None:
    subscriptions = ["subscribe('a', console.log)", "subscribe('a', console.log, { queue: 'q' })"]
    for call in ["publish('a', 1)", *subscriptions]:
        program = agency.script(f"broker.{call}", QUIPU_TOKEN="guess")
        assert program.child.wait(WAIT) == 1 and "UNAUTHENTICATED" in program.read("err"), program.output()
    agency.create_topic("a", 1)
    for call in subscriptions:
        agency.script(f"const it = broker.{call}; setTimeout(it.close, 1000); await it.done").finish()


def javascript_types_are_generated_as_the_manual_says(agency: Agency, _: Tab) -> None:
    manual = (ROOT / "docs/reference/http.md").read_text(encoding="utf-8")
    (agency.home / "manual.ts").write_text(manual.split("```ts\n")[1].split("```")[0])
    agency.run([tool("openapi-typescript"), f"{agency.urls[1]}/v1/openapi.yaml", "-o", "quipu.d.ts"])
    agency.run([tool("tsc"), "--strict", "--noEmit", "--module", "nodenext", "manual.ts"])


TESTS = [
    javascript_subscribers_miss_nothing_before_the_topic_exists_or_while_their_node_is_down,
    javascript_queues_retry_renew_and_store_dead_letters,
    javascript_programs_end_when_they_close_or_their_token_is_invalid,
    javascript_types_are_generated_as_the_manual_says,
]
