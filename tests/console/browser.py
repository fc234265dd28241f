"""A tab of Chromium that collects faults and takes pictures."""

import base64
import io
import shutil
from contextlib import contextmanager
from pathlib import Path

from PIL import Image
from playwright.sync_api import Locator, Page, expect, sync_playwright

from scene import CORRELATION_ID

# The path of each page, and the link that opens its dialog or panel. `SECTIONS` need no data.
SECTIONS = {"overview": "/", "login": "/login", "missing": "/topics/missing", "search": "/search?q=court"}
SECTIONS |= {name: f"/{name}" for name in ("topics", "groups", "queues", "dead-letters", "map", "schemas", "nodes")}
SECTIONS |= {"stores": "/stores", "flows": "/flows", "transactions": "/transactions"}
PAGES = SECTIONS | {
    "records": "/topics/permits",
    "panel": "/topics/permits tr:nth-child(3) a[data-panel]",
    "avro": "/record?at=payments/0@7",
    "no-records": "/topics/permits.review",
    "topic-groups": "/topics/permits/groups",
    "topic-queues": "/topics/permits/queues",
    "partitions": "/topics/permits/partitions",
    "settings": "/topics/permits/settings",
    "group": "/groups/ledger-export",
    "queue": "/queues/inspections?topic=permits&range=24h",
    "queue-records": "/queues/inspections/records?topic=permits",
    "schedules": "/schedules",
    "store": "/stores/patients",
    "stream": "/stores/patients/stream?key=7f3a",
    "flow": "/flows/patient-admission",
    "saga": "/flows/patient-admission/instance?key=4711",
    "waiting-saga": "/flows/patient-admission/instance?key=4710",
    "stuck-saga": "/flows/patient-admission/instance?key=4712",
    "subject": "/schemas/payments-value",
    "trace": f"/trace?id={CORRELATION_ID}",
    "service": "/map?service=orchestrator",
    "audit": "/audit",
    "topic-history": "/topics/permits/history",
    "queue-history": "/queues/inspections/history?topic=permits",
    "saga-history": "/flows/patient-admission/history?key=4711",
    "topic-access": "/topics/permits/access",
    "users": "/access",
    "user": "/access/user?user=victor",
    "roles": "/access/roles",
    "role": "/access/role?role=feed",
    "tokens": "/access/tokens",
    "quotas": "/access/quotas",
    "denials": "/access/denials",
    "access-test": "/access/test?user=victor&permission=publish:permits",
}
DIALOGS = {
    "disable": "/access/user?user=victor a[href*=disable]",
    "revoke": "/access/user?user=feed a[href*=revoke]",
    "create": "/topics a[href*=create-topic]",
    "publish": "/topics/payments a[href*=publish]",
    "replay": "/topics/permits a[href*=replay]",
    "delete": "/topics/permits/settings a[href*='/delete']",
    "setting": "/topics/permits/settings a[href*='key=cleanup-policy']",
    "add-partitions": "/topics/permits/partitions a[href*=add-partitions]",
    "trim": "/topics/permits/partitions a[href*=trim]",
    "compatibility": "/schemas/payments-value a[href*=compatibility]",
    "reset": "/groups/nightly-report a[href*=reset]",
    "abort": "/transactions a[href*=abort]",
    "delete-queue": "/queues/inspections a[href*=delete]",
    "redrive": "/dead-letters a[href*='redrive?cause']",
    "edit": "/dead-letters a[href*='/edit']",
    "create-queue": "/topics/permits/queues a[href*=create-queue]",
    "set-queue": "/queues/inspections a[href*='/set?']",
    "purge": "/queues/inspections a[href*=purge]",
    "dead-letter": "/queues/inspections/records?topic=permits a[href*='/dead-letter?']",
    "skip": "/flows/patient-admission/instance?key=4712 a[href*=skip]",
    "start": "/flows/patient-admission a[href$='/start']",
    "signal": "/flows/patient-admission/instance?key=4710 a[href*=signal]",
    "retry-all": "/flows/patient-admission?state=COMPENSATION_FAILED a[href*=retry]",
    "register": "/schemas a[href*=register-schema]",
}
DOCUMENTED = {"overview": "console", "panel": "console-records", "trace": "console-trace", "map": "console-map"}
DOCUMENTED |= {"stream": "console-stream", "saga": "console-saga"}
DOCUMENTED |= {"groups": "console-phone"}
DESKTOP, TABLET, PHONE, SMALL_PHONE = ("light", 1280), ("dark", 768), ("light", 390), ("light", 360)
VIEWS = [DESKTOP, TABLET, PHONE]
HEIGHT, PICTURE_HEIGHT_MAX = 800, 4000
LAYOUT_FAULTS = Path(__file__).with_name("layout.js").read_text(encoding="utf-8")
# The height of a window that shows the whole dialog, or else panel, or else page. A dialog has margins.
FULL_HEIGHT = """() => Math.ceil(1.2 * document.querySelector("dialog[open]")?.scrollHeight
    || 48 + document.querySelector("#panel:not([hidden])")?.scrollHeight
    || document.documentElement.scrollHeight)"""
# The page behind a dialog is inert.
VIOLATIONS = """async (options) =>
    (await axe.run(document.querySelector("dialog[open]") ?? document, options)).violations"""


class Tab:
    def __init__(self, page: Page, axe: str):
        self.page, self.axe, self.faults = page, axe, []
        self.devtools = page.context.new_cdp_session(page)
        page.on("pageerror", lambda error: self.faults.append(f"{page.url}: {error.stack or error}"))
        page.add_init_script("""addEventListener("securitypolicyviolation", (it) =>
            reportError(new Error(`CSP: ${it.violatedDirective} blocks ${it.blockedURI}`)))""")

    def log_in(self, token: str) -> None:
        assert self.page.goto("/").status == 401
        self.type(self.page.get_by_label("Token"), f"{token}\n")
        expect(self.page.get_by_role("button", name="Log out")).to_be_visible()

    def type(self, target: Locator, text: str) -> None:
        """Moves the focus to an element with the Tab key, and types there."""
        target.wait_for()
        self.page.wait_for_load_state()
        for _ in range(200):
            if target.and_(self.page.locator(":focus")).count():
                return self.page.keyboard.type(text)
            self.page.keyboard.press("Tab")
        raise AssertionError(f"the keyboard does not reach {target}")

    def press(self, role: str, name: str) -> None:
        self.type(self.page.get_by_role(role, name=name, exact=True), "\n")

    def show(self, name: str) -> None:
        """Opens a page, and waits for its parts."""
        path, _, link = (PAGES | DIALOGS)[name].partition(" ")
        self.page.goto(path)
        self.page.wait_for_function("""() => document.fonts.status === "loaded" &&
            [...document.querySelectorAll("[data-lazy]")].every((it) =>
                performance.getEntriesByName(new URL(it.dataset.src, location)).length)""")
        if link:
            self.page.locator(link).first.dispatch_event("click")
            self.page.locator("#change, #record, #problem").first.wait_for()
        if name != "missing":
            self.faults += [f"{name}: {it}" for it in self.page.locator("#problem").all_inner_texts()]

    def view(self, theme: str, width: int) -> None:
        self.page.emulate_media(color_scheme=theme)
        self.page.set_viewport_size({"width": width, "height": HEIGHT})
        # The page's script gets the event `resize` with the next frame.
        self.page.evaluate("() => new Promise(requestAnimationFrame)")

    def layout_faults(self) -> list[str]:
        return self.page.evaluate(LAYOUT_FAULTS)

    def check_layout(self, label: str) -> None:
        # A fault of a column repeats in every row.
        self.faults += [f"{label}: {it}" for it in self.layout_faults()[:8]]

    def full_picture(self) -> bytes:
        size = self.page.viewport_size
        height = min(max(self.page.evaluate(FULL_HEIGHT), HEIGHT), PICTURE_HEIGHT_MAX)
        self.page.set_viewport_size(size | {"height": height})
        picture = self.picture()
        self.page.set_viewport_size(size)
        return picture

    def picture(self) -> bytes:
        # This is faster than `Page.screenshot`.
        return base64.b64decode(self.devtools.send("Page.captureScreenshot", {"optimizeForSpeed": True})["data"])

    def audit(self, label: str) -> None:
        """Runs axe-core. In the second theme of a page, it checks only the colours."""
        options = {"resultTypes": ["violations"]}
        if self.page.evaluate("'axe' in window"):
            options["runOnly"] = ["color-contrast", "link-in-text-block"]
        else:
            self.devtools.send("Runtime.evaluate", {"expression": self.axe})
        for rule in self.page.evaluate(VIOLATIONS, options):
            first = rule["nodes"][0]
            self.faults.append(f"{label}: {rule['id']}: {first['html']:.200}\n{first['failureSummary']}")

    def tour(self, directory: Path, names, views=VIEWS, audited=(DESKTOP, TABLET)) -> None:
        """Checks the layout of pages, takes their pictures, and runs axe-core on some of their views."""
        directory.mkdir(parents=True, exist_ok=True)
        for name in names:
            self.view(*views[0])
            self.show(name)
            for theme, width in views:
                label = f"{name}-{theme}-{width}"
                self.view(theme, width)
                self.check_layout(label)
                (directory / f"{label}.png").write_bytes(self.full_picture())
                if (theme, width) in audited:
                    self.audit(label)
            self.view(*SMALL_PHONE)
            self.check_layout(f"{name}-360")

    def illustrate(self, directory: Path) -> None:
        """Writes the pictures of the documentation. A palette keeps them small."""
        for name, file in DOCUMENTED.items():
            self.show(name)
            self.view(*(PHONE if file.endswith("-phone") else DESKTOP))
            picture = Image.open(io.BytesIO(self.picture())).convert("RGB")
            picture.quantize(method=Image.Quantize.MAXCOVERAGE, kmeans=1).save(directory / f"{file}.png", optimize=True)


@contextmanager
def open_tab(url: str, axe: str):
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--ignore-certificate-errors"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        yield Tab(browser.new_page(base_url=url, reduced_motion="reduce"), axe)
