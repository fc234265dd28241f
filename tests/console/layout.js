// Returns what makes the page unreadable at its current width, as sentences.
() => {
  // About five letters.
  const VISIBLE_WIDTH_MIN = 40;
  const LETTERS_PER_LINE_MIN = 4;
  const FIELD_WIDTH_MIN = 96;
  const NAMES = "h1, h1 > span, h2, td, .name:not(td *), .hit .mono, .lane summary > :first-child, .cluster, .status";

  const faults = new Set();
  const report = (element, fault) => faults.add(`${element.localName} "${element.textContent.slice(0, 40)}" ${fault}`);
  const shown = (selector) => [...document.querySelectorAll(selector)].filter((it) => it.checkVisibility());
  const box = (element) => element.getBoundingClientRect();

  // The length of each rendered text in an element, and the rectangles of its lines.
  function texts(element) {
    const walker = document.createTreeWalker(element, NodeFilter.SHOW_TEXT);
    const found = [];
    for (let node; (node = walker.nextNode()); ) {
      if (!node.data.trim() || !node.parentElement.checkVisibility()) continue;
      const range = new Range();
      range.selectNodeContents(node);
      found.push({ letters: node.length, lines: [...range.getClientRects()] });
    }
    return found.filter((it) => it.lines.length);
  }

  function extent(element) {
    const lines = texts(element).flatMap((it) => it.lines);
    return { left: Math.min(...lines.map((it) => it.left)), right: Math.max(...lines.map((it) => it.right)) };
  }

  function isCut(element) {
    const whole = extent(element);
    let [left, right] = [Math.max(whole.left, 0), Math.min(whole.right, innerWidth)];
    for (let it = element; it; it = it.parentElement) {
      if (getComputedStyle(it).overflowX === "visible") continue;
      [left, right] = [Math.max(left, box(it).left), Math.min(right, box(it).right)];
    }
    // A heading or a state is shortened only next to the side panel.
    const needed = element.matches("h1, h2, .status") && !shown("#panel").length ? Infinity : VISIBLE_WIDTH_MIN;
    return right - left + 1 < Math.min(whole.right - whole.left, needed);
  }

  function isBroken({ letters, lines }) {
    const count = new Set(lines.map((it) => Math.round(it.top))).size;
    return count > 2 && letters / count < LETTERS_PER_LINE_MIN;
  }

  const overlap = (a, b) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1 && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 1;

  for (const name of shown(NAMES).filter((it) => texts(it).length)) {
    if (isCut(name)) report(name, "is cut off");
    if (texts(name).some(isBroken)) report(name, "is broken letter by letter");
  }
  for (const text of shown(":is(.tools, .progress) > span")) {
    const isTall = texts(text).length && box(text).height > box(text).width;
    if (isTall) report(text, "is squeezed into a column");
  }
  for (const row of shown("tbody tr")) {
    if (!row.querySelector(".title")?.checkVisibility()) report(row, "has no name");
  }
  const figures = shown(".figure, .chart");
  for (const figure of figures) {
    const neighbours = figures.filter((it) => it !== figure && it.parentElement === figure.parentElement);
    if (neighbours.some((it) => overlap(box(it), box(figure)))) report(figure, "overlaps another figure");
    if (extent(figure).right > box(figure).right + 1) report(figure, "is wider than its box");
  }
  for (const drawing of shown("svg.span, .chart > svg")) {
    if (box(drawing).width < VISIBLE_WIDTH_MIN) report(drawing.parentElement, "has no space for its drawing");
  }
  for (const field of shown(".field input")) {
    if (box(field).width < FIELD_WIDTH_MIN) faults.add(`the field "${field.ariaLabel}" has no space for text`);
  }
  for (const part of shown("html, #main, #panel, dialog, .scroll")) {
    if (part.scrollWidth > part.clientWidth) faults.add(`${part.localName} scrolls sideways`);
  }
  return [...faults];
}
