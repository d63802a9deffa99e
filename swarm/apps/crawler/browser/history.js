// Keeps the rows that a page removes while it is scrolled or clicked, as virtual lists and Next buttons do.
//
// Each state of the page is a tree of its elements that have content. A new state is compared with the previous one,
// and inherits the rows that have left each list. `copyPage` returns a copy of the DOM, and the original of each node.
function createHistory(copyPage, rowSelector) {
  "use strict";

  // Rows are siblings that share more than this fraction of their tags and classes, down to this depth.
  const MIN_LIKENESS = 0.5;
  const SHAPE_DEPTH = 3;
  // A row is compared with this many siblings on each side.
  const NEIGHBOURS = 3;
  const DISPLAY_ATTRIBUTES = ["hidden", "style", "class", "aria-hidden"];
  const PARKING_PX = 5000;
  const PLACEHOLDER = /^(loading|please wait)\W*$|^loading[\w ]*(\.\.\.|…)$/i;
  // Clocks, counters and quotes change by themselves.
  const VOLATILE = /^[\d\s:.,/+-]{0,4}$|^\W*[\d,]+\.\d+\W*$|\d:\d\d|\bago$/;

  // Equal content gets the same key.
  const keys = new Map();
  // Kept rows move here, so that the rest of their state can be freed.
  const store = document.implementation.createHTMLDocument();
  // For each element, the attributes that it had when it was last displayed, or null if it has always been hidden.
  const displayed = new WeakMap();
  let current = null;
  // The size and the earlier texts of the largest list that clicks have added rows to.
  const mainList = { size: 0, texts: new Set() };

  // States

  function readNode(copy, originals, parent) {
    const element = originals.get(copy);
    if (!element || copy.matches("script, style, link, template, noscript, svg")) return null;
    const { top, left, height } = element.getBoundingClientRect();
    const node = { element, copy, tag: copy.localName, children: [], kept: [], start: Infinity, height, left };
    node.top = top + (parent?.scrollTop ?? 0);
    node.scrollTop = (parent?.scrollTop ?? 0) + element.scrollTop;
    node.texts = [...copy.childNodes]
      .map((child) => child.nodeType === Node.TEXT_NODE && child.data.trim())
      .filter(Boolean);
    node.values = [...node.texts, ...["href", "src", "value"].map((name) => copy.getAttribute(name)).filter(Boolean)];
    node.children = [...copy.children].map((child) => readNode(child, originals, node)).filter(Boolean);
    // Lists that reuse their elements position them in any order, and park the spare ones out of sight.
    node.isPositioned =
      node.children.length > 1 &&
      node.children.every(({ element }) => getComputedStyle(element).position === "absolute");
    if (node.isPositioned) {
      const isParked = (child) => child.top < node.top - PARKING_PX;
      for (const child of node.children.filter(isParked)) child.copy.remove();
      node.children = node.children
        .filter((child) => !isParked(child))
        .sort((a, b) => a.top - b.top || a.left - b.left);
    }
    node.size = node.children.reduce((size, child) => size + child.size, node.values.length);
    if (!node.size && parent) return null;
    node.children.forEach((child, index) => Object.assign(child, { index, siblings: node.children }));
    node.isNamed = Boolean(rowSelector) && copy.matches(rowSelector);
    node.holdsNamed = node.children.some((child) => child.isNamed || child.holdsNamed);
    const content = JSON.stringify([node.tag, node.values, node.children.map((child) => child.key)]);
    node.isNew = !keys.has(content);
    if (node.isNew) keys.set(content, keys.size);
    node.key = keys.get(content);
    return node;
  }

  // Some lists hide their other pages instead of removing them. Shows those rows in the copy, and returns whether any
  // element has appeared for the first time.
  function trackDisplay(node) {
    const attributes = displayed.get(node.element);
    if (node.height || getComputedStyle(node.element).display !== "none") {
      displayed.set(
        node.element,
        DISPLAY_ATTRIBUTES.map((name) => [name, node.copy.getAttribute(name)]),
      );
      return node.children.map(trackDisplay).includes(true) || attributes === null;
    }
    if (!attributes) displayed.set(node.element, null);
    else if (node.siblings && isRow(node)) {
      for (const [name, value] of attributes)
        value === null ? node.copy.removeAttribute(name) : node.copy.setAttribute(name, value);
    }
    return false;
  }

  const collect = (node, name) => [...node[name], ...node.children.flatMap((child) => collect(child, name))];
  const count = (values) =>
    values.reduce((counts, value) => counts.set(value, (counts.get(value) ?? 0) + 1), new Map());

  function subtract(values, others) {
    const counts = count(others);
    return values.filter((value) => counts.set(value, (counts.get(value) ?? 0) - 1).get(value) < 0);
  }

  // Rows

  const listFeatures = (node, depth) => [
    `${depth} ${node.tag}`,
    ...node.copy.classList,
    ...(depth < SHAPE_DEPTH ? node.children.flatMap((child) => listFeatures(child, depth + 1)) : []),
  ];

  function areAlike(a, b) {
    const [one, other] = [a, b].map((node) => (node.shape ??= new Set(listFeatures(node, 0))));
    const shared = [...one].filter((feature) => other.has(feature)).length;
    return a.tag === b.tag && shared > MIN_LIKENESS * (one.size + other.size - shared);
  }

  const isField = (node) =>
    /^t[dh]$/.test(node.tag) || (/^(span|b|i|em|strong|time)$/.test(node.tag) && !node.children.length);

  function isRow(node) {
    if (node.isNamed || isField(node)) return node.isNamed;
    const near = node.siblings.slice(Math.max(0, node.index - NEIGHBOURS), node.index + NEIGHBOURS + 1);
    return (node.isRow ??= near.some(
      (other) => other !== node && other.holdsNamed === node.holdsNamed && areAlike(node, other),
    ));
  }

  const holdsRows = (node) => node.hasKept || node.children.some((child) => isRow(child) || holdsRows(child));
  const isPlaceholder = (node) => node.size === 1 && PLACEHOLDER.test(collect(node, "texts")[0]);
  const isInPlace = (a, b) => Math.abs(a.top - b.top) <= a.height / 2 && Math.abs(a.left - b.left) < 1;
  const haveSameNeighbour = (a, b) =>
    [-1, 1].some(
      (side) => a.siblings[a.index + side] && a.siblings[a.index + side].key === b.siblings[b.index + side]?.key,
    );

  // Returns the new version of each child that is still there.
  function pairChildren(before, after, action) {
    const pairs = new Map();
    const taken = new Set();
    const listUnpaired = () => before.children.filter((child) => !pairs.has(child));
    function pair(property, test) {
      const groups = new Map();
      for (const b of after.children) {
        if (!taken.has(b)) (groups.get(b[property]) ?? groups.set(b[property], []).get(b[property])).push(b);
      }
      for (const a of listUnpaired()) {
        const b = groups.get(a[property])?.find((b) => !taken.has(b) && test(a, b));
        if (b) (pairs.set(a, b), taken.add(b));
      }
    }

    // Equal content is not enough, because a list may have equal rows.
    const hasAll = !subtract(...[before, after].map((node) => node.children.map((child) => child.key))).length;
    pair("element", (a, b) => a.key === b.key);
    pair("key", isInPlace);
    pair("key", (a, b) => hasAll || !isRow(a) || haveSameNeighbour(a, b));
    if (pairs.size === before.children.length) return pairs;

    // A row has been updated, and not reused for another, if it still has the values that set it apart.
    const counts = count(before.children.flatMap((child) => [...new Set(collect(child, "values"))]));
    const isLonger = !action.isScroll && after.children.length > before.children.length;
    function isUpdate(a, b) {
      if (action.rowElements?.has(a.element)) return true;
      const own = collect(a, "values").filter((value) => counts.get(value) === 1);
      const left = own.length - subtract(own, collect(b, "values")).length;
      return left > (isLonger && isInPlace(a, b) ? 0 : own.length / 2);
    }
    pair("element", (a, b) => (action.isScroll && isInPlace(a, b)) || isUpdate(a, b));
    pair("tag", (a, b) => isInPlace(a, b) && isUpdate(a, b));

    // The remaining rows are gone. Other elements may hold a list, or have been created again.
    const rowTags = new Set(
      listUnpaired()
        .filter(isRow)
        .map((row) => row.tag),
    );
    const isContainer = (node) => (node.holdsNamed && !isRow(node)) || !rowTags.has(node.tag);
    pair("element", isContainer);
    pair("tag", (a, b) => isContainer(a) && (a.copy.className === b.copy.className || areAlike(a, b)));
    return pairs;
  }

  // Gives a node the rows that its previous version had, and adds the differences to `change`.
  function merge(before, after, action, change, isInNamedRow) {
    if (before.key === after.key && !before.hasKept) return;
    const pairs = pairChildren(before, after, action);
    for (const [a, b] of pairs) merge(a, b, action, change, isInNamedRow || a.isNamed);

    const paired = new Set(pairs.values());
    const arrived = after.children.filter((child) => !paired.has(child));
    const hasMoved = (node) => !node.hasKept && node.element.isConnected && !after.element.contains(node.element);
    const gone = before.children.filter((child) => !pairs.has(child) && !hasMoved(child) && !isPlaceholder(child));
    const rows = gone.filter(isRow);
    // A click that replaces one of several similar elements has more likely changed a field than turned a page.
    const isFieldChange =
      rows.length === 1 && !arrived.some((child) => child.index !== rows[0].index && areAlike(child, rows[0]));
    const hasAdvanced =
      rows.length > 0 && (!isFieldChange || action.isScroll || before.kept.length > 0 || rows[0].isNamed);
    const isControl = (node) =>
      node.element.contains(action.button) && !(isRow(node) || node.holdsNamed || node.hasKept);
    const isWorthKeeping = (node) =>
      !isInNamedRow && (hasAdvanced || node.holdsNamed || node.hasKept || (!isRow(node) && holdsRows(node)));
    const kept = gone.filter((node) => isWorthKeeping(node) && !isControl(node));
    for (const node of kept) (store.adoptNode(node.copy), (node.siblings = null));

    // A list that scrolls back draws the same rows again.
    const hasReturned = (row) =>
      action.isScroll && arrived.some((child) => child.key === row.key && isInPlace(row, child));
    after.kept = [...before.kept.filter((row) => !hasReturned(row)), ...kept];
    // Kept rows go after the children that came before them, such as a header.
    const start = Math.min(before.start, kept[0]?.index ?? Infinity);
    if (after.kept.length) after.start = [...pairs.keys()].filter((child) => child.index < start).length;
    after.hasKept = after.kept.length > 0 || after.children.some((child) => child.hasKept);

    const dropped = gone.filter((node) => !kept.includes(node) && !isControl(node));
    const hasUpdated = action.isScroll && isInPlace(before, after);
    change.dropped.push(...(hasUpdated ? [] : before.texts), ...dropped.flatMap((node) => collect(node, "texts")));
    change.kept += kept.length;
    const isNewRow = (child) => !isPlaceholder(child) && (kept.length > 0 || isRow(child) || holdsRows(child));
    if (arrived.some(isNewRow)) change.lists.push({ before, size: measure(after), hasReplaced: kept.length > 0 });
  }

  const measure = (node) =>
    node.hasKept
      ? [...node.kept, ...node.children].reduce((size, child) => size + measure(child), node.values.length)
      : node.size;

  function restoreRows(node) {
    if (!node.hasKept) return;
    [...node.kept, ...node.children].forEach(restoreRows);
    if (!node.kept.length) return;
    const copies = (nodes) => nodes.map((child) => child.copy);
    if (node.isPositioned) node.copy.append(...copies(node.children));
    const next = node.children[node.start]?.copy ?? null;
    for (const copy of copies(node.kept)) node.copy.insertBefore(copy, next);
  }

  return {
    // Records the page's state after an action, and returns how it has changed.
    record(action) {
      const { copy, originals } = copyPage();
      const [before, after] = [current, readNode(copy.documentElement, originals, null)];
      const result = {
        hasChanged: false,
        hasGrown: false,
        hasNewRows: false,
        hasAppended: false,
        hasReplaced: false,
        isRepeat: false,
        lost: [],
        added: [],
      };
      const hasRevealed = trackDisplay(after);
      current = after;
      if (!before) return result;
      const [oldTexts, newTexts] = [before, after].map((node) => collect(node, "texts"));
      const label = action.button?.textContent.trim();
      const added = subtract(newTexts, oldTexts).filter((text) => text !== label);
      const isLasting = (text) => !VOLATILE.test(text) && !PLACEHOLDER.test(text);
      const hasChanged = before.key !== after.key;
      // A button that returns to an earlier page, or folds up what it has shown, must not undo anything.
      if (
        action.isRepeated &&
        hasChanged &&
        !hasRevealed &&
        (!after.isNew || (!added.length && after.size < before.size))
      ) {
        current = before;
        // Clocks, tickers and carousels also return to earlier values.
        const isContent = (text) =>
          mainList.size ? mainList.texts.has(text) && !PLACEHOLDER.test(text) : isLasting(text);
        return { ...result, isRepeat: !after.isNew && added.some(isContent) };
      }
      const size = measure(before);
      const change = { dropped: [], kept: 0, lists: [] };
      merge(before, after, action, change, false);
      const [list] = change.lists.sort((a, b) => b.size - a.size);
      const hasNewRows = Boolean(list || (hasRevealed && action.button));
      if (action.button && list?.size > mainList.size) {
        mainList.size = list.size;
        for (const text of collect(list.before, "texts")) mainList.texts.add(text);
      }
      const shown = new Set(newTexts);
      const lost = change.dropped.filter((text) => !shown.has(text) && isLasting(text));
      const hasGrown = after.isNew && (measure(after) > size || hasNewRows);
      return {
        ...result,
        hasChanged: hasChanged || hasRevealed,
        hasGrown,
        hasNewRows,
        hasAppended: list?.hasReplaced === false,
        hasReplaced: change.kept > 0,
        lost,
        added: added.filter(isLasting),
      };
    },

    // Returns the last state's root element with all rows, or null if nothing was recorded.
    restore() {
      if (current) restoreRows(current);
      return current?.copy ?? null;
    },
  };
}
