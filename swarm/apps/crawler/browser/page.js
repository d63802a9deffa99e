// Runs before the scripts of every document. It tracks the work that they start, and defines __swarm for tab.py,
// which loads it together with actions.js and history.js.
function install(willScroll, rowSelector) {
  "use strict";
  if (window !== top) return;

  // Longer timers are usually for carousels, session expiry and the like.
  const MAX_TIMER_MS = 2000;
  // Before scrolling or clicking gives up, it also waits for the timers up to this length that it has started.
  const MAX_LATE_TIMER_MS = 10000;
  // Work that repeats without changing the text is polling or animation, and is not waited for.
  const MAX_REPEATS = 3;
  const MAX_FRAMES = 60;
  const MAX_TIMESTAMP_AGE_S = 600;
  // A turn ends with a task of the lowest priority, so it lasts longer on a busy machine.
  const TURN_MS = 33;
  const QUIET_TURNS = 3;
  const MAX_ALERT_CHARS = 200;
  // Content this far below the viewport is treated as visible, so that it loads without scrolling.
  const LAZY_MARGIN = "8000px";
  const WHOLE_PAGE_MARGIN = "10000000px";
  // A list with this many rows and this much blank space after them draws only its visible part.
  const MIN_VIRTUAL_ROWS = 4;
  const MIN_VIRTUAL_GAP_PX = 1000;
  // Less space is enough in a box that has to be scrolled to see it.
  const MIN_SCROLLED_GAP_PX = 100;
  const MAX_SOCKETS = 5;
  const MAX_ERROR_CHARS = 150;

  // Pages replace these, for example with polyfills.
  const { Promise, Map, Set, Proxy, Reflect, setTimeout, requestAnimationFrame, IntersectionObserver } = window;
  const postTask = scheduler.postTask.bind(scheduler);
  const replaceState = history.replaceState.bind(history);
  const now = performance.now.bind(performance);
  const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
  const nextFrame = () => new Promise((resolve) => requestAnimationFrame(resolve));

  // Pending work

  const pending = new Set();
  const repeats = new Map();
  const cleanups = [];
  // For each running interval, a function that makes its next tick pending.
  const intervals = new Map();
  // For each long timer since the last action, a function that makes it pending.
  const lateTimers = new Map();
  let activity = 0;
  let isStopped = false;

  // Records the start of some work, and returns a function to call when it has ended.
  function begin(key, limit = MAX_REPEATS) {
    if (key !== undefined) {
      repeats.set(key, (repeats.get(key) ?? 0) + 1);
      if (repeats.get(key) > limit) return () => {};
    }
    const end = () => {
      if (pending.delete(end)) activity++;
    };
    pending.add(end);
    return end;
  }

  function wrap(owner, name, around) {
    owner[name] = new Proxy(owner[name], {
      apply: (original, self, args) => around(args, () => Reflect.apply(original, self, args), self),
      construct: (original, args, type) => around(args, () => Reflect.construct(original, args, type)),
    });
  }

  function trackPromise(promise, key) {
    const end = begin(key);
    promise.then(end, end);
    return promise;
  }

  function trackEvents(target, types, key) {
    const end = begin(key);
    for (const type of types) target.addEventListener(type, end, { once: true });
    return end;
  }

  function trackCallbacks(start, cancels, describe, limit) {
    const ends = new Map();
    const ids = new Set();
    const cancel = window[cancels[0]];
    cleanups.push(() => ids.forEach((id) => cancel(id)));
    wrap(window, start, (args, schedule) => {
      function call() {
        const id = schedule();
        ids.add(id);
        return id;
      }
      const [callback, delay] = args;
      const key = typeof callback === "function" && describe(callback, Number(delay) || 0);
      if (!key) return call();
      args[0] = function (...values) {
        finish(id);
        return Reflect.apply(callback, this, values);
      };
      const id = call();
      const expect = () => ends.has(id) || ends.set(id, begin(key, limit));
      if (delay > MAX_TIMER_MS) {
        if (start === "setTimeout") lateTimers.set(id, expect);
        return id;
      }
      expect();
      if (start === "setInterval") intervals.set(id, expect);
      return id;
    });
    function finish(id) {
      if (start === "setTimeout") lateTimers.delete(id);
      ends.get(id)?.();
      ends.delete(id);
    }
    for (const name of cancels) wrap(window, name, ([id], call) => (finish(id), call()));
  }

  // Delays are rounded, because polling often adds jitter.
  const describeTimer = (callback, ms) =>
    ms <= MAX_LATE_TIMER_MS &&
    `${Math.round(Math.log2(ms + 1))} ${Function.prototype.toString.call(callback).slice(0, 200)}`;
  trackCallbacks("setTimeout", ["clearTimeout", "clearInterval"], describeTimer);
  trackCallbacks("setInterval", ["clearTimeout", "clearInterval"], describeTimer);
  for (const name of ["clearTimeout", "clearInterval"])
    wrap(window, name, ([id], call) => (intervals.delete(id), call()));
  trackCallbacks("requestAnimationFrame", ["cancelAnimationFrame"], () => "frame", MAX_FRAMES);
  trackCallbacks("requestIdleCallback", ["cancelIdleCallback"], () => "idle");

  // Random numbers and the current time only defeat caches. Other long numbers identify items.
  const describeRequest = (url, body) =>
    `${url} ${typeof body === "string" ? body : ""}`.replace(/\b0\.\d{10,}|(\d{10})\d*/g, (number, seconds) =>
      Math.abs(seconds - Date.now() / 1000) > MAX_TIMESTAMP_AGE_S ? number : "",
    );

  // For each URL, whether a script waits for the response, and whether that script is the site's own.
  const requests = new Map();
  const networkErrors = new WeakSet();
  const isOwn = (source) => source.includes(`${location.origin}/`);
  function noteRequest(url) {
    const key = URL.canParse(url, document.baseURI) ? new URL(url, document.baseURI).href.split("#")[0] : "";
    const request = requests.get(key) ?? { isRead: false, isOwn: false };
    request.isOwn ||= isOwn(String(new Error().stack));
    requests.set(key, request);
    return request;
  }

  wrap(window, "fetch", ([input, init], call) => {
    const request = noteRequest(String(input?.url ?? input));
    const promise = trackPromise(call(), describeRequest(input?.url ?? input, init?.body));
    promise.catch((error) => error instanceof Object && networkErrors.add(error));
    if (init?.mode === "no-cors") return promise; // its response cannot be read
    wrap(promise, "then", ([onResponse], then) => ((request.isRead ||= Boolean(onResponse)), then()));
    promise.constructor = Object; // otherwise `await` would bypass `then`
    return promise;
  });
  for (const name of ["arrayBuffer", "blob", "json", "text"]) {
    wrap(Response.prototype, name, (_, call, response) => trackPromise(call(), describeRequest(response.url, name)));
  }
  const requestUrls = new WeakMap();
  wrap(XMLHttpRequest.prototype, "open", ([, url], call, request) => {
    requestUrls.get(request)?.end?.(); // opening a request again aborts it without an event
    requestUrls.set(request, { url });
    noteRequest(String(url)).isRead = true;
    return call();
  });
  wrap(XMLHttpRequest.prototype, "send", ([body], call, request) => {
    call();
    const state = requestUrls.get(request);
    if (state && request.readyState !== XMLHttpRequest.DONE) {
      state.end = trackEvents(request, ["loadend"], describeRequest(state.url, body));
    }
  });
  for (const name of ["compile", "compileStreaming", "instantiate", "instantiateStreaming"]) {
    wrap(WebAssembly, name, (_, call) => trackPromise(call()));
  }
  wrap(IDBFactory.prototype, "open", (_, call) => {
    const request = call();
    trackEvents(request, ["success", "error", "blocked"], "database");
    return request;
  });
  wrap(IDBDatabase.prototype, "transaction", (_, call) => {
    const transaction = call();
    trackEvents(transaction, ["complete", "abort"], "transaction");
    return transaction;
  });
  // A worker may never reply, so it gets as long as a timer.
  const trackReply = (worker) => (
    setTimeout(trackEvents(worker, ["message", "error"], "worker"), MAX_TIMER_MS),
    worker
  );
  wrap(window, "Worker", (_, call) => {
    const worker = call();
    cleanups.push(() => worker.terminate());
    return trackReply(worker);
  });
  wrap(Worker.prototype, "postMessage", (_, call, worker) => (trackReply(worker), call()));
  // A busy browser requests the next document some time after a script has asked for it. The request may be refused
  // without an event, so it too gets as long as a timer.
  window.navigation?.addEventListener("navigate", ({ destination, downloadRequest, signal }) => {
    if (destination.sameDocument || downloadRequest !== null) return;
    setTimeout(trackEvents(signal, ["abort"], "navigation"), MAX_TIMER_MS);
  });

  // The first uncaught error in the site's own scripts. Those of advertisements and trackers rarely affect content.

  let error = "";
  function noteError(source, value) {
    if (!error && isOwn(source)) error = String(value).slice(0, MAX_ERROR_CHARS).toWellFormed();
  }
  addEventListener("error", (event) => event.error != null && noteError(event.filename, event.error));
  // The interceptor decides whether a failed request matters.
  addEventListener(
    "unhandledrejection",
    ({ reason }) => networkErrors.has(reason) || noteError(String(reason?.stack), reason),
  );

  // Features that cannot work here

  const sockets = new Set();
  wrap(window, "WebSocket", ([url], call) => {
    if (sockets.size < MAX_SOCKETS) sockets.add(String(url));
    return call();
  });
  // These would outlive the page. Applications fall back to ordinary requests without them.
  delete Navigator.prototype.serviceWorker;
  delete window.SharedWorker;

  // Lazy loading

  // For each observer, its callback, its options and its targets.
  const observers = new Map();
  wrap(window, "IntersectionObserver", (args, call) => {
    const [callback, options] = args;
    const targets = new Set();
    if (!willScroll) args[1] = { ...options, rootMargin: LAZY_MARGIN };
    const observer = call();
    wrap(observer, "observe", ([target], observe) => {
      observe();
      observers.set(observer, { callback, options, targets: targets.add(target) });
      trackPromise(nextFrame(), "observer"); // the first results come with the next frame
    });
    wrap(observer, "unobserve", ([target], unobserve) => (targets.delete(target), unobserve()));
    wrap(observer, "disconnect", (_, disconnect) => (targets.clear(), observers.delete(observer), disconnect()));
    return observer;
  });

  const revealed = new WeakSet();
  const isOutOfReach = (target) =>
    !revealed.has(target) && target.getBoundingClientRect().top > innerHeight + parseInt(LAZY_MARGIN);

  // Reports the targets that pass a test to their observers again, if they are within the margins. Returns all that pass.
  function notifyObservers(test = () => true, margins = {}) {
    return [...observers].flatMap(([observer, { callback, options, targets }]) => {
      const chosen = [...targets].filter(test);
      if (!chosen.length) return [];
      const twin = new IntersectionObserver(
        (entries) => {
          twin.disconnect();
          const visible = entries.filter((entry) => entry.isIntersecting && targets.has(entry.target));
          if (visible.length) Reflect.apply(callback, observer, [visible, observer]);
        },
        { ...options, ...margins },
      );
      for (const target of chosen) twin.observe(target);
      trackPromise(nextFrame().then(nextFrame));
      return chosen;
    });
  }

  // The DOM, including shadow trees

  const shadowRoots = new WeakMap();
  const shadowOf = (node) => node.shadowRoot ?? shadowRoots.get(node);
  const lengths = new Set();
  const roots = [document];
  let hasChanged = true;
  let mutations = 0;
  const observer = new MutationObserver(() => ((hasChanged = true), mutations++));
  const observe = (root) => observer.observe(root, { subtree: true, childList: true, characterData: true });
  observe(document);
  wrap(Element.prototype, "attachShadow", (_, call, host) => {
    const root = call();
    shadowRoots.set(host, root);
    roots.push(root);
    observe(root);
    return root;
  });

  // A text length that the page has not had before is progress. A clock or a carousel soon runs out of those.
  function noteProgress() {
    if (!hasChanged) return;
    hasChanged = false;
    const length = roots.reduce((sum, root) => sum + ((root.documentElement ?? root).textContent?.length ?? 0), 0);
    if (lengths.has(length)) return;
    lengths.add(length);
    repeats.clear();
    activity++;
  }

  function* walk(root) {
    for (const element of root.querySelectorAll("*")) {
      yield element;
      if (shadowOf(element)) yield* walk(shadowOf(element));
    }
  }

  function hasShadowTrees() {
    for (const element of document.querySelectorAll("*")) if (shadowOf(element)) return true;
    return false;
  }

  // With scripts enabled, the content of <noscript> is text, which the copy would escape.
  function copyMarkup(node, copy) {
    try {
      copy.innerHTML = node.innerHTML;
    } catch {} // the page requires Trusted Types
  }

  // Form controls keep their current state in properties, which are not part of the HTML.
  function storeFormState() {
    for (const control of roots.flatMap((root) => [...root.querySelectorAll("input, option, textarea")])) {
      const { localName, type, value } = control;
      if (localName === "option") {
        // A list selects its first option by default.
        const isImplied =
          control.selected && !control.defaultSelected && control.index === 0 && !control.closest("select")?.multiple;
        if (!isImplied) control.toggleAttribute("selected", control.selected);
      } else if (type === "checkbox" || type === "radio") control.toggleAttribute("checked", control.checked);
      else if (value !== control.defaultValue && type !== "password" && type !== "file") control.defaultValue = value;
    }
  }

  // Returns a copy of the page as it is displayed, and the original of each node. The copy runs no scripts.
  function flatten() {
    const inert = document.implementation.createHTMLDocument();
    const originals = new Map();
    function copyInto(parent, node) {
      if (node instanceof HTMLSlotElement && node.getRootNode() !== document) {
        const assigned = node.assignedNodes();
        for (const child of assigned.length ? assigned : node.childNodes) copyInto(parent, child);
        return;
      }
      const copy = parent.appendChild(inert.importNode(node, node instanceof HTMLTemplateElement));
      originals.set(copy, node);
      if (node.localName === "noscript") return copyMarkup(node, copy);
      const shadow = shadowOf(node);
      for (const child of (shadow ?? node).childNodes) copyInto(copy, child);
    }
    inert.documentElement.remove();
    copyInto(inert, document.documentElement);
    return { copy: inert, originals };
  }

  function select(selector) {
    const matches = [...document.querySelectorAll(selector)];
    if (!hasShadowTrees()) return matches;
    const { copy, originals } = flatten();
    return [...matches, ...[...copy.querySelectorAll(selector)].map((match) => originals.get(match))];
  }

  // Lists that draw only their visible rows often declare the total for screen readers.
  function countMissingRows(root) {
    const countDrawn = (parent, name) =>
      new Set([...parent.querySelectorAll(`[${name}]`)].map((row) => row.getAttribute(name))).size;
    let missing = 0;
    for (const grid of root.querySelectorAll("[aria-rowcount]")) {
      const drawn = countDrawn(grid, "aria-rowindex");
      if (drawn) missing += Math.max(0, (grid.ariaRowCount | 0) - drawn);
    }
    return missing;
  }

  // Others reserve the space of the missing rows, with an inline style on the list or on an empty element after them.
  function hasUndrawnRows() {
    return roots.some((root) =>
      [...root.querySelectorAll('[style*="height"], [style*="padding"]')].some((element) => {
        const { height, minHeight, paddingBottom } = element.style;
        if (
          ![height, minHeight, paddingBottom].some(
            (size) => size.endsWith("px") && parseFloat(size) > MIN_SCROLLED_GAP_PX,
          )
        )
          return false;
        let list = element.textContent.trim() ? element : element.parentElement;
        while (list?.childElementCount === 1) list = list.firstElementChild;
        const rows = [...(list?.children ?? [])].filter((row) => row.textContent.trim() && row.checkVisibility());
        if (rows.length < MIN_VIRTUAL_ROWS || new Set(rows.map((row) => row.localName)).size > 1) return false;
        const boxes = rows.map((row) => row.getBoundingClientRect());
        const drawn = Math.max(...boxes.map((box) => box.bottom)) - Math.min(...boxes.map((box) => box.top));
        const gap = element.offsetHeight - (element.contains(list) ? drawn : 0);
        const isScrolled = [list.parentElement, list.parentElement?.parentElement].some(
          (box) =>
            box &&
            box !== element &&
            box.clientHeight < drawn &&
            box.scrollHeight >= drawn + gap - 1 &&
            /auto|scroll/.test(getComputedStyle(box).overflowY),
        );
        return gap > (isScrolled ? MIN_SCROLLED_GAP_PX : Math.max(MIN_VIRTUAL_GAP_PX, drawn));
      }),
    );
  }

  const listRequests = (test) => [...requests].filter(([, request]) => test(request)).map(([url]) => url);
  const listAsyncScripts = () =>
    [...document.querySelectorAll("script[src]:not([type=module])")].filter(({ async }) => async).map(({ src }) => src);

  function isSelector(selector) {
    try {
      document.querySelector(selector);
      return true;
    } catch {
      return false;
    }
  }

  // Returns a function that tells whether the page has since changed or has work left.
  function watch() {
    const before = mutations;
    return () => mutations !== before || pending.size > 0;
  }

  // A table that has failed may keep some rows and disable its pager. Without rows, an alert may only say so.
  function readTableAlert(root) {
    const rows = [...root.querySelectorAll("tr + tr:has(> [role=alert]:only-child), tr + tr[role=alert]")];
    return rows.find((row) => row.previousElementSibling.querySelector("td + td"))?.textContent.trim() ?? "";
  }

  let isRecordStale = watch();
  const states = createHistory(
    () => (storeFormState(), (isRecordStale = watch()), flatten()),
    rowSelector && isSelector(rowSelector) ? rowSelector : null,
  );
  const actions = createActions(
    {
      select,
      walk,
      nextFrame,
      notifyObservers,
      watch,
      beginAction() {
        repeats.clear();
        lateTimers.clear();
      },
      expectIntervals() {
        repeats.clear();
        for (const expect of intervals.values()) expect();
      },
    },
    states,
  );

  const api = {
    async settle(selector, timeoutMs) {
      if (isStopped) throw new Error("the next page has not loaded yet");
      const deadline = now() + timeoutMs;
      let quietTurns = 0;
      // A run of quiet turns may pass the deadline, or a slow machine could never complete one.
      while (quietTurns < QUIET_TURNS && (quietTurns || now() < deadline)) {
        noteProgress();
        const before = activity;
        await sleep(TURN_MS);
        const isIdle = await Promise.race([postTask(() => true, { priority: "background" }), sleep(MAX_TIMER_MS)]);
        noteProgress();
        const isQuiet = isIdle && document.readyState === "complete" && !pending.size && activity === before;
        quietTurns = isQuiet ? quietTurns + 1 : 0;
      }
      return {
        isParsed: document.readyState !== "loading",
        isQuiet: quietTurns === QUIET_TURNS,
        hasMatch: !selector || select(selector).length > 0,
      };
    },

    getUrl: () => location.href,

    ...actions,

    isSelector,

    // Makes the next `settle` wait for the long timers and the transitions of the last action.
    // Returns whether it has any, or whether some have run since the page was recorded.
    expectLateWork() {
      repeats.clear();
      const isFinite = (animation) =>
        animation.playState === "running" && animation.effect?.getComputedTiming().endTime <= MAX_TIMER_MS;
      const work = [
        ...lateTimers.values(),
        ...document
          .getAnimations()
          .filter(isFinite)
          .map(
            ({ finished }) =>
              () =>
                trackPromise(finished),
          ),
      ];
      for (const expect of work) expect();
      return work.length > 0 || isRecordStale();
    },

    // Stops waiting for work that has already outlasted a time limit.
    abandonWork() {
      pending.clear();
      return true;
    },

    // Treats everything below the lazy margin as visible, once. Returns whether there is anything new.
    revealRest() {
      const targets = notifyObservers(isOutOfReach, { rootMargin: WHOLE_PAGE_MARGIN, scrollMargin: WHOLE_PAGE_MARGIN });
      for (const target of targets) revealed.add(target);
      return targets.length > 0;
    },

    loadImages() {
      for (const element of walk(document)) if (element.matches('img[loading="lazy"]')) element.loading = "eager";
      return true;
    },

    snapshot(maxChars) {
      storeFormState();
      const root =
        states.restore() ??
        (hasShadowTrees() ? flatten().copy : document).documentElement ??
        document.createElement("html");
      for (const meta of root.querySelectorAll("meta[charset]")) meta.setAttribute("charset", "utf-8");
      for (const meta of root.querySelectorAll('meta[http-equiv="content-type" i]')) {
        meta.setAttribute("content", "text/html; charset=utf-8");
      }
      const html = (document.compatMode === "CSS1Compat" ? "<!DOCTYPE html>" : "") + root.outerHTML;
      return {
        url: location.href,
        html: html.length > maxChars ? null : html.toWellFormed(),
        sockets: [...sockets],
        missing: countMissingRows(root),
        isVirtual: !willScroll && hasUndrawnRows(),
        unread: listRequests((request) => !request.isRead),
        optional: [...listRequests((request) => !request.isOwn), ...listAsyncScripts()],
        error,
        alert: readTableAlert(root).slice(0, MAX_ALERT_CHARS).toWellFormed(),
      };
    },

    // Leaves nothing that could run or be read when the tab loads its next page.
    stop() {
      isStopped = true;
      for (const cancel of cleanups) cancel();
      document.open(); // removes all event listeners
      document.close();
      // Otherwise a URL that differs only in its fragment would not load a new document.
      replaceState(null, "", `${location.origin}/.stopped`);
      sessionStorage.clear();
      window.name = "";
      return true;
    },
  };
  Object.defineProperty(window, "__swarm", { value: Object.freeze(api) });
}
