// Scrolls and clicks for actions.py, which lets the page settle after each step and then calls `record`.
function createActions(page, history) {
  "use strict";

  // Steps overlap, so that no row falls between two of them.
  const STEP_SCREENS = 0.9;
  const MIN_SCROLLER_PX = 40;
  // A call returns after this many steps, to stay within its time limit.
  const MAX_STEPS_PER_CALL = 30;
  // A spinner, a counter or a button may disappear without any loss of data.
  const MAX_HARMLESS_LOSSES = 5;
  // A button that has loaded something gets a second chance, in case the page ignored a click.
  const TRIES_AFTER_LOADING = 2;
  const DISABLED = ":disabled, [aria-disabled=true], .disabled, li.disabled > *";
  // A pager is at most this many levels above its Next button.
  const PAGER_LEVELS = 3;
  const CURRENT = "[aria-current]:not([aria-current=false]), [class*=active i], [class*=current i], [class*=selected i]";

  let action = {};
  let lastAdded = new Set();

  // Scrolling

  // The position of each scroller. Its scrollTop would skip rows, because browsers keep a visible footer in view.
  let positions = new WeakMap();
  let route = [];

  const getBottom = (scroller) => scroller.scrollHeight - scroller.clientHeight;
  const getPosition = (scroller) => Math.min(positions.get(scroller) ?? 0, scroller.scrollTop);

  function findScrollers() {
    const isScroller = (element) =>
      element.clientHeight >= MIN_SCROLLER_PX &&
      getBottom(element) > 0 &&
      /auto|scroll/.test(getComputedStyle(element).overflowY);
    return [...new Set([document.scrollingElement, ...[...page.walk(document)].filter(isScroller)])].filter(Boolean);
  }

  // Clicking

  // For each button that was clicked, its label at the time and the number of further clicks that it gets.
  const clicked = new WeakMap();
  let hasClicked = false;
  let mostButtons = 0;
  let idleClicks = 0;
  let isLoadMore = false;

  const getLabel = (button) => button.textContent.replace(/[\d\s,.]+/g, "");
  const findButtons = (selector) =>
    [...new Set(page.select(selector))].filter(
      (match) => match?.checkVisibility({ visibilityProperty: true }) && !match.matches(DISABLED),
    );

  // Each match gets its turn, because every row may have a button. One that is now labelled "Hide" gets no other.
  function chooseButton(selector) {
    const buttons = findButtons(selector);
    const isWorthRepeating = (button) =>
      clicked.get(button).tries > 0 && (buttons.length === 1 || clicked.get(button).label === getLabel(button));
    // A page that creates its buttons again has new ones after every click.
    const fresh = buttons.find((button) => !clicked.has(button));
    if (fresh) return idleClicks < Math.max(buttons.length, mostButtons) ? fresh : undefined;
    return buttons.find(isWorthRepeating);
  }

  const listAncestors = (element) => (element ? [element, ...listAncestors(element.parentElement)] : []);

  // The page numbers that the pager around a button has marked as current, and the highest that it has shown.
  const visitedPages = new Set();
  let lastPage = 0;

  function notePage(button) {
    const isNumber = (element) => !element.children.length && /^\d+$/.test(element.textContent.trim());
    for (const pager of listAncestors(button).slice(1, 1 + PAGER_LEVELS)) {
      const numbers = [...pager.querySelectorAll("*")].filter(isNumber);
      const current = numbers.find((element) => element.matches(CURRENT) || element.parentElement.matches(CURRENT));
      // Between its ends, a narrow pager may show only the current number.
      if (!current || (numbers.length < 2 && !visitedPages.size)) continue;
      visitedPages.add(Number(current.textContent));
      lastPage = numbers.reduce((last, element) => Math.max(last, Number(element.textContent)), lastPage);
      return;
    }
  }

  return {
    // Plans a pass over every scroller, down to where it ends now.
    startScroll() {
      page.beginAction();
      route = findScrollers().map((scroller) => ({
        scroller,
        top: getPosition(scroller),
        bottom: getBottom(scroller),
      }));
      // A list that is too short to scroll gets no event, and the element at its end never comes into view again.
      for (const { scroller, top, bottom } of route) {
        if (top >= bottom - 1)
          (scroller === document.scrollingElement ? document : scroller).dispatchEvent(
            new Event("scroll", { bubbles: true }),
          );
      }
      page.notifyObservers();
      return true;
    },

    // Scrolls a screen at a time until the page reacts. Returns whether the pass goes on.
    async scroll() {
      action = { isScroll: true };
      const hasReacted = page.watch();
      for (let steps = 0; route.length && steps < MAX_STEPS_PER_CALL && !hasReacted(); steps++) {
        const [leg] = route;
        const { scroller, bottom } = leg;
        if (leg.top < bottom) {
          if (scroller !== document.scrollingElement)
            scroller.scrollIntoView({ block: "nearest", behavior: "instant" });
          // The first step returns to where the last pass ended.
          if (scroller.scrollTop <= leg.top + 1 || leg.hasStarted) {
            leg.top = Math.min(
              bottom,
              leg.top + STEP_SCREENS * Math.max(MIN_SCROLLER_PX, Math.min(scroller.clientHeight, innerHeight)),
            );
          }
          leg.hasStarted = true;
          scroller.scrollTo({ top: leg.top, behavior: "instant" });
          positions.set(scroller, leg.top);
          await page.nextFrame();
          await page.nextFrame();
        }
        if (leg.top >= bottom) route.shift();
      }
      if (!route.length) page.expectIntervals(); // many pages check the position periodically instead of on each event
      return route.length > 0;
    },

    canScroll: () => findScrollers().some((scroller) => getPosition(scroller) < getBottom(scroller) - 1),

    // A dialog often holds the page in place by fixing its body.
    isLocked: () =>
      [document.body, ...(document.body?.children ?? [])].some(
        (element) =>
          element?.offsetHeight &&
          element.scrollHeight > innerHeight &&
          element.innerText.length > document.body.innerText.length / 2 &&
          getComputedStyle(element).position === "fixed" &&
          !/auto|scroll/.test(getComputedStyle(element).overflowY),
      ) && getBottom(document.scrollingElement ?? document.documentElement) <= 0,

    hasButton: (selector) => findButtons(selector).length > 0,

    hasDisabledButton: (selector) => page.select(selector).some((match) => match?.matches(DISABLED)),

    hasVisitedAllPages: () => lastPage > 1 && visitedPages.size === lastPage,

    hasSkippedPages(selector) {
      notePage(page.select(selector)[0]);
      return !isLoadMore && Math.max(...visitedPages) - Math.min(...visitedPages) >= visitedPages.size;
    },

    canClick: (selector) => Boolean(chooseButton(selector)),

    click(selector) {
      const button = chooseButton(selector);
      if (!button) return false;
      mostButtons = Math.max(mostButtons, findButtons(selector).length);
      // The ancestors are noted now, because a row's button may remove itself.
      const rowElements = mostButtons > 1 ? new Set(listAncestors(button)) : null;
      action = { button, rowElements, isRepeated: hasClicked };
      notePage(button);
      hasClicked = true;
      clicked.set(button, { label: getLabel(button), tries: (clicked.get(button)?.tries ?? 0) - 1 });
      idleClicks++;
      page.beginAction();
      button.dispatchEvent(new MouseEvent("click", { bubbles: true, cancelable: true, composed: true, view: window }));
      return true;
    },

    record() {
      const { lost, added, hasNewRows, hasAppended, ...change } = history.record(action);
      isLoadMore ||= hasAppended && Boolean(action.button) && !action.rowElements;
      // What one click has shown and the next has removed, such as a dialog, is lost however little it is.
      // Beside a button that appends rows, it is a ticker.
      const isOverwritten =
        action.button &&
        !isLoadMore &&
        !hasNewRows &&
        !change.hasReplaced &&
        added.length > 0 &&
        lost.some((text) => lastAdded.has(text));
      if (change.isRepeat) clicked.get(action.button).tries = 0;
      if (action.button && change.hasChanged) {
        lastAdded = new Set(added);
        const hasLoaded = hasNewRows || change.hasGrown || added.length > 0;
        if (hasNewRows || (hasLoaded && mostButtons === 1)) clicked.get(action.button).tries = TRIES_AFTER_LOADING;
        if (hasLoaded) idleClicks = 0;
        if (change.hasReplaced) positions = new WeakMap(); // another page has to be scrolled from its top
      }
      return {
        ...change,
        hasNewRows,
        hasLost: Boolean(isOverwritten) || lost.length > Math.max(MAX_HARMLESS_LOSSES, added.length / 2),
      };
    },
  };
}
