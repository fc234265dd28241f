// The node renders all markup. This script only requests it and puts it in place:
//
//   data-every    refresh this element, at most every so many seconds
//   data-src      where its content comes from; data-lazy loads it immediately
//   data-next     the next step of a search, whose rows join these, or with data-whole replace them
//   data-url      the address that shows the current state again
//   data-panel    open this link in the side panel; data-dialog opens it as a dialog
//   data-filter   apply this form while the viewer types; data-submit, when a choice changes
//   data-pick     a row's check box, whose value goes to the dialogs of the buttons in .picked
"use strict";

const one = (selector, root = document) => root.querySelector(selector);
const all = (selector, root = document) => [...root.querySelectorAll(selector)];
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const on = (type, selector, handle) =>
  document.addEventListener(type, (event) => {
    const target = event.target.closest?.(selector);
    if (target) handle(target, event);
  });
// A click with a modifier opens a link as usual, such as in a new tab.
const onClick = (selector, handle) =>
  on("click", selector, (target, event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    handle(target);
  });
const [main, panel, dialog, tip, search] = ["#main", "#panel", "dialog", "#tip", "#search"].map((it) => one(it));
const LIVE_ROWS = 50;

// Requests

// Returns the body of the response, or nothing if no node has rendered one.
async function load(url, options) {
  try {
    const response = await fetch(url, { signal: AbortSignal.timeout(options ? 120000 : 30000), ...options });
    if (response.status === 401) return location.reload();
    const { body } = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok && !one("#problem", body)) throw new Error(response.statusText);
    one("#stale").textContent = "";
    return showTimes(body);
  } catch {
    one("#stale").textContent ||= `No response since ${clock(new Date()).slice(11, 19)}. Retrying…`;
  }
}

function morph(element, content) {
  Idiomorph.morph(element, [...content], {
    morphStyle: "innerHTML",
    ignoreActiveValue: true,
    callbacks: {
      beforeAttributeUpdated: (name, it) => !["open", "data-cards"].includes(name) && !(name === "checked" && it.matches("[data-pick]")),
      beforeNodeMorphed(old, fresh) {
        // A form keeps what is typed in all its fields.
        if (old.hasAttribute?.("data-keep")) return false;
        if (!old.dataset?.src) return true;
        // A part refreshes itself. If its source has changed, its content is no longer true.
        const hasMoved = old.dataset.src !== fresh.dataset.src;
        if (hasMoved) due.set(old, 0);
        return hasMoved;
      },
    },
  });
  markOpen();
  countPicks();
}

const due = new WeakMap();
const isReading = (element) => !getSelection().isCollapsed && getSelection().containsNode(element, true);

async function refresh(element) {
  const source = () => element.dataset.src ?? location.href;
  const [url, begun] = [source(), Date.now()];
  due.set(element, Infinity);
  const body = await load(url);
  if (url !== source()) return due.set(element, 0);
  const [page, problem] = ["#main", "#problem"].map((it) => body && one(it, body));
  // The findings follow the counts below them.
  const [before, now] = [element, body].map((it) => it && one("[data-troubled]", it)?.dataset.troubled);
  const findings = one("#findings");
  if (findings && before && now && before !== now && due.get(findings) < Infinity) due.set(findings, 0);
  if (body && !dialog.open) morph(element, element === main && page ? page.childNodes : problem ? [problem] : body.childNodes);
  // An error page that has healed may be a page that does not refresh.
  if (element === main && page && !problem && !page.dataset.every) location.reload();
  const wait = Math.max(1000 * (element.dataset.every ?? Infinity), Math.min(10 * (Date.now() - begun), 30000));
  due.set(element, Date.now() + (body ? wait : 2000));
}

function tick() {
  for (const element of all("[data-every], [data-lazy]")) {
    if (!due.has(element)) due.set(element, "lazy" in element.dataset ? 0 : Date.now() + 1000 * element.dataset.every);
    if (due.get(element) <= Date.now() && !document.hidden && !dialog.open && !isReading(element)) refresh(element);
  }
}

function setParameter(name, value) {
  const url = new URL(location);
  value ? url.searchParams.set(name, value) : url.searchParams.delete(name);
  history.replaceState(null, "", url);
}

// Work in steps

let isStopped = false;
async function whileStopped() {
  if (isStopped && one("#stop")) one("#stop").textContent = "Continue";
  while (isStopped) await pause(100);
}
onClick("#stop", (button) => {
  isStopped = !isStopped;
  button.textContent = isStopped ? "Continue" : "Stop";
});

async function follow(results) {
  const isLive = "live" in results.dataset;
  for (let next = results.dataset.next; next; ) {
    await (isLive ? pause(1000) : whileStopped());
    if (isLive && (document.hidden || isReading(results))) continue;
    const body = await load(next);
    const fresh = body && one("#results", body);
    if (!fresh) {
      one("#problem", results)?.remove();
      if (body) results.prepend(one("#problem", body));
      await pause(2000);
      continue;
    }
    const [before, added] = [all("tbody tr", results).map((row) => row.cloneNode(true)), all("tbody tr", fresh)];
    if (!("whole" in fresh.dataset)) one("tbody", fresh)?.replaceChildren(...(isLive ? [...added, ...before].slice(0, LIVE_ROWS) : [...before, ...added]));
    next = fresh.dataset.next;
    morph(results, fresh.childNodes);
  }
}

// Tables become cards where their columns do not fit. That depends on the columns, so no media query can decide it.

const phone = matchMedia("(width < 700px)");
const [NAME_WIDTH_MIN, COLUMN_WIDTH_MIN] = [112, 64];

function isSqueezed(table) {
  if (table.offsetWidth > table.parentElement.clientWidth + 1) return true;
  if (getComputedStyle(table).tableLayout !== "fixed") return false;
  const heads = all("th:not(.pick, .s)", table).filter((it) => it.getClientRects().length);
  return heads.some((it) => it.offsetWidth < (it.matches(".title") ? NAME_WIDTH_MIN : COLUMN_WIDTH_MIN));
}

function fitTables() {
  for (const table of all("table")) {
    // Measuring shortens the page and may scroll it, so cards stay until their width changes.
    const width = String(table.parentElement.clientWidth);
    if (table.dataset.cards === width) continue;
    delete table.dataset.cards;
    if (phone.matches || isSqueezed(table)) table.dataset.cards = width;
  }
}
addEventListener("resize", fitTables);
new MutationObserver(fitTables).observe(document.body, { subtree: true, childList: true, attributeFilter: ["hidden", "open"] });

// The side panel

const opened = () => new URLSearchParams(location.search).get("open");
const positionOf = (link) => new URL(link.href).searchParams.get("at");
const markOpen = () => all("a[data-panel]", main).forEach((link) => (link.ariaExpanded = positionOf(link) === opened()));

async function open(at) {
  setParameter("open", at);
  markOpen();
  panel.hidden = !at;
  if (!at) return;
  panel.ariaBusy = true;
  const body = await load(new URL(`record?at=${encodeURIComponent(at)}`, search.action));
  if (opened() !== at) return;
  panel.ariaBusy = null;
  panel.lastChild.replaceChildren(body ? one("#record, #problem", body) : "The node did not respond.");
}
onClick("a[data-panel]", (link) => open(positionOf(link)));

// A filter or a column joins those of the page, if that shows the same topic.
onClick("a.add", (link) => {
  const [url, added] = [new URL(location), new URL(link.href)];
  for (const [name, value] of added.searchParams) if (!url.searchParams.has(name, value)) url.searchParams.append(name, value);
  if (added.searchParams.has("q")) url.searchParams.delete("before");
  location = url.pathname === added.pathname ? url : added;
});

on("click", "tbody tr", (row, event) => {
  if (!event.target.closest("a, button, summary, .pick, [data-tip]") && !isReading(row)) one("td.title a", row)?.click();
});

// Check boxes on rows

const picked = (scope) => all("[data-pick]:checked", scope);
function countPicks() {
  for (const scope of all(".picks")) {
    const [count, shown] = [picked(scope).length, all("[data-pick]", scope).length];
    Object.assign(one("[data-pick-all]", scope), { checked: count > 0 && count === shown, indeterminate: count > 0 && count < shown });
    one("[data-pick-count]", scope).textContent = `${count} selected`;
  }
}
on("change", ".picks", (scope, { target }) => {
  if (target.matches("[data-pick-all]")) all("[data-pick]", scope).forEach((box) => (box.checked = target.checked));
  countPicks();
});

// A selection can be too long for an address. Without a step, a POST changes nothing.
function loadPicked(link) {
  const body = new URLSearchParams(link.search);
  for (const box of picked(link.closest(".picks"))) body.append("pick", box.value);
  return body.has("pick") && load(link.pathname, { method: "POST", body });
}

// Changes

let addressBefore = location.href;
let hasChanged = false;

async function showChange(form) {
  // The button that confirms a change is never focused by itself, so a second Enter does no harm.
  form.tabIndex = -1;
  (one(".fields:not([hidden]) label > *, [data-expect], #done, #stop", form) ?? form).focus();
  const address = one("[data-url]", form)?.dataset.url ?? (one("#done", form) && (dialog.open ? addressBefore : form.action));
  if (address) history.replaceState(null, "", address);
  const next = one("[data-continue]", form);
  if (next) await whileStopped();
  if (form.isConnected) next?.click();
}

const paragraph = (properties) => Object.assign(document.createElement("p"), properties);
const busyNote = (textContent) => paragraph({ role: "status", className: "progress busy", textContent });
const failureNote = (textContent) => paragraph({ id: "problem", role: "alert", className: "notice broken", textContent });

onClick("a[data-dialog]", async (link) => {
  const loading = link.closest(".picked") ? loadPicked(link) : load(link.href);
  if (!loading) return;
  const note = busyNote("Loading…");
  dialog.lastChild.replaceChildren(note);
  addressBefore = location.href;
  isStopped = false;
  dialog.showModal();
  const body = await loading;
  // The viewer may have closed the dialog meanwhile.
  if (!note.isConnected) return;
  note.replaceWith(body ? one("#change, #problem", body) : failureNote("The node did not respond. Close this and try again."));
  showChange(dialog.lastChild.firstChild);
});

on("submit", "#change", async (form, event) => {
  event.preventDefault();
  if (form.ariaBusy) return;
  if (!one("[data-continue]", form)) form.ariaBusy = true;
  hasChanged ||= event.submitter?.value === "apply";
  const isChanging = event.submitter?.matches("[value=apply], [data-continue]");
  const note = busyNote(isChanging ? "Working… Keep this open until it is done." : "Loading…");
  form.append(note);
  if (form.ariaBusy) note.scrollIntoView({ block: "nearest" });
  const body = await load(form.action, { method: "POST", body: new URLSearchParams(new FormData(form, event.submitter)) });
  const fresh = body && one("#change", body);
  form.ariaBusy = null;
  note.remove();
  if (fresh) {
    form.replaceWith(fresh);
    return showChange(fresh);
  }
  const silence = "The node did not respond. A change may have taken effect: reload the page and check before you repeat it.";
  one("#problem", form)?.remove();
  one("h1", form).after(body ? one("#problem", body) : failureNote(silence));
});

on("input", "[data-expect]", (input) => input.setCustomValidity(input.value === input.dataset.expect ? "" : "The name differs."));
onClick("[data-close]", (button) => (dialog.open ? dialog.close() : panel.contains(button) ? open(null) : (location = one(".brand").href)));
dialog.addEventListener("close", () => {
  // This event comes late, so the next dialog may be open already.
  if (dialog.open) return;
  const done = one("a#done", dialog);
  dialog.lastChild.replaceChildren();
  if (done) location = done.href;
  else if (hasChanged) location.reload();
});

// Forms that apply themselves

// A search goes into the address, so a pasted token loses its secret, and a JWT its signature, before any other handler runs.
function removeSecrets({ target }) {
  if (!target.matches("input") || target.form?.method !== "get") return;
  const text = target.value.replace(/(qt_[\da-f]{16}_)[\da-f_]+/gi, "$1").replace(/(eyJ[\w-]+\.eyJ[\w-]+\.)[\w-]+/g, "$1");
  if (text !== target.value) target.value = text;
}
document.addEventListener("input", removeSecrets, { capture: true });

const typed = async (input, value = input.value) => (await pause(150), input.value === value);
on("change", "[data-submit]", (form) => form.submit());
on("input", "[data-filter] input", async (input) => {
  if (!(await typed(input))) return;
  setParameter("page", null);
  setParameter(input.name, input.value);
  refresh(main);
});
on("input", "#search input", async (input) => {
  const { value } = input;
  const body = value && (await typed(input)) && (await load(`${search.action}?suggest=1&q=${encodeURIComponent(value)}`));
  if (input.value === value) one("#suggestions").replaceChildren(...(body ? all(".hit", body) : []));
});

// The keyboard

function move(items, step) {
  const at = items.findIndex((it) => it === document.activeElement);
  const next = items[(at < 0 ? items.findIndex((it) => it.ariaExpanded === "true") : at) + step];
  next?.focus();
  if (!panel.hidden && next?.matches("[data-panel]")) next.click();
}

document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
  const isPlain = !hasModifier && !target.matches("input, textarea, select");
  if (dialog.open || one(".sidebar:popover-open")) return;
  if ((key === "/" && isPlain) || (key === "k" && hasModifier)) one("input", search).focus();
  else if (search.contains(target) && ["ArrowDown", "ArrowUp"].includes(key)) move(all("input, a", search), key === "ArrowUp" ? -1 : 1);
  else if (isPlain && ["j", "k"].includes(key)) move(all("td.title", main).flatMap((it) => one("a", it) ?? []), key === "k" ? -1 : 1);
  else if (key === "Escape" && one(".menu[open]")) one(".menu").open = false;
  else if (key === "Escape") isPlain && !search.contains(target) ? open(null) : target.blur();
  else return;
  event.preventDefault();
});
on("click", "html", (_, event) => all(".menu").forEach((menu) => (menu.open &&= menu.contains(event.target))));

// Times, tips and copying

function clock(date) {
  const shift = localStorage.quipuZone ? date.getTimezoneOffset() * 60000 : 0;
  return new Date(date - shift).toISOString().slice(0, -1).replace("T", " ");
}

// A time of today needs no date, except in the panel. A chart's axis has no room for one.
function showTimes(root) {
  const today = clock(new Date()).slice(0, 11);
  for (const time of all("time", root).filter((it) => !isNaN(new Date(it.dateTime)))) {
    const length = time.matches(".clock") ? 16 : time.closest("td, dl") ? 23 : 19;
    const text = clock(new Date(time.dateTime)).slice(0, length);
    const needsDate = !time.matches(".axis .clock") && (!text.startsWith(today) || !!time.closest("dl"));
    time.textContent = time.classList.toggle("dated", needsDate) ? text : text.slice(11);
  }
  one("#zone span").textContent = localStorage.quipuZone ? "Local time" : "UTC";
  return root;
}
onClick("#zone", () => {
  localStorage.quipuZone = localStorage.quipuZone ? "" : "local";
  showTimes(document);
});

function dated(text) {
  const seconds = (new Date(text) - Date.now()) / 1000;
  const [unit, size] = Object.entries({ day: 86400, hour: 3600, minute: 60 }).find(([, it]) => Math.abs(seconds) >= 2 * it) ?? ["second", 1];
  return isNaN(seconds) ? "" : `${clock(new Date(text)).slice(0, 19)}, ${new Intl.RelativeTimeFormat("en").format(Math.trunc(seconds / size), unit)}`;
}

function showTip(element, text) {
  tip.hidePopover();
  if (!text) return;
  tip.textContent = text;
  tip.style.left = 0;
  tip.showPopover();
  const { x, y, width, bottom } = element.getBoundingClientRect();
  tip.style.left = `${Math.max(8, Math.min(x + (width - tip.offsetWidth) / 2, innerWidth - tip.offsetWidth - 24))}px`;
  tip.style.top = `${y > tip.offsetHeight + 8 ? y - tip.offsetHeight - 4 : bottom + 4}px`;
}

function explain(_, event) {
  // A recipe shows its whole command, and a tip would cover the sentence above it.
  if (event.target.closest(".recipe")) return tip.hidePopover();
  const it = event.target.closest("[data-tip], time, td, .entry p > *");
  const isCut = it?.scrollWidth > it?.clientWidth;
  showTip(it, it && (it.dataset.tip ?? (isCut ? it.textContent : "")) + dated(it.dateTime ?? it.dataset.time));
}
on("pointerover", "html", explain);
on("focusin", "html", explain);
// A touch shows a tip too. The tip follows the finger along a chart, and scrolling hides it.
on("pointerdown", ".chart, .bars", (_, { target, pointerId }) => target.hasPointerCapture(pointerId) && target.releasePointerCapture(pointerId));
on("pointercancel", "html", () => tip.hidePopover());

onClick("[data-copy]", (button) => {
  // `navigator.clipboard` exists only with TLS and on localhost.
  const copy = (event) => (event.clipboardData.setData("text/plain", button.dataset.copy), event.preventDefault());
  document.addEventListener("copy", copy);
  const copying = navigator.clipboard?.writeText(button.dataset.copy) ?? (document.execCommand("copy") ? Promise.resolve() : Promise.reject());
  document.removeEventListener("copy", copy);
  copying.then(() => "Copied", () => "The browser did not allow copying").then((text) => showTip(button, text));
});

// Start

showTimes(document);
fitTables();
const [results, at] = [one("#results"), opened()];
if (results?.dataset.url) history.replaceState(null, "", results.dataset.url);
if (results) follow(results);
if (one("#change")) showChange(one("#change"));
if (at) open(at);
tick();
setInterval(tick, 250);
