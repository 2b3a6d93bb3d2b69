// Keyboard shortcuts. An action's shortcut only focuses its control; Enter activates it. Shortcuts are off while the
// user types in a field.
"use strict";
{
  const { ROW_CHECKBOX, selectedBoxes, clearSelection, isPoll, currentRow, moveCurrentRow, rows } = deadletters;

  const helpDialog = document.getElementById("keys");
  const TEXT_INPUTS = "input:not([type=checkbox], [type=radio]), textarea, select, [contenteditable]";
  const PAGE_CONTROLS = {
    a: "[data-key~=a]",
    r: "[data-key~=r]",
    n: "[data-key~=n], #note-text",
    h: "[data-key~=h]",
  };

  // The equivalent controls inside a list row.
  const ROW_CONTROLS = {
    a: "[data-key~=a]",
    r: "[data-key~=r], [data-row-key=r]",
    n: "[data-key~=n]",
    h: "[data-key~=h], [data-row-key=h]",
  };

  const isCollapsed = (element) => element.closest("details:not([open])") !== null;
  const isUsable = (element) => !element.disabled && !element.closest("dialog") && (isCollapsed(element) || element.checkVisibility());

  function pageControl(key) {
    const candidates = [...document.querySelectorAll(PAGE_CONTROLS[key])].filter(isUsable);
    const isBulkControl = (element) => selectedBoxes().length > 0 && element.form === selectedBoxes()[0].form;
    return candidates.find(isBulkControl) ?? candidates.find((element) => element.matches(`[data-key~=${key}]`)) ?? candidates[0];
  }

  const rowControl = (key) => [...(currentRow()?.querySelectorAll(ROW_CONTROLS[key]) ?? [])].find(isUsable);

  // Return the link to the row's detail page if that page supports the shortcut.
  function rowLink(key) {
    const row = currentRow() ?? rows()[0];
    return row?.closest("[data-row-keys]")?.dataset.rowKeys.includes(key) ? row.querySelector("a") : null;
  }

  function focusControl(element) {
    for (let details = element.parentElement?.closest("details"); details; details = details.parentElement.closest("details")) {
      details.open = true;
    }
    element.focus();
    element.scrollIntoView({ block: "nearest" });
  }

  function openWithShortcut(link, key) {
    const target = new URL(link.href);
    target.hash = `key-${key}`;
    location.assign(target);
  }

  // Precedence: the selected rows, then the current row, then the page.
  function goToControl(key) {
    const inRow = selectedBoxes().length ? null : rowControl(key);
    const link = selectedBoxes().length || !currentRow() ? null : rowLink(key);
    const element = inRow ?? (link ? null : pageControl(key));
    if (element) focusControl(element);
    else if (link) openWithShortcut(link, key);
  }

  // On a detail page, the link to the next or previous letter in the list.
  const adjacentLink = (step) => document.querySelector(`main a[rel~=${step > 0 ? "next" : "prev"}]`);

  function step(direction) {
    if (rows().length) moveCurrentRow(direction);
    else adjacentLink(direction)?.click();
  }

  const rowCheckbox = () => currentRow()?.querySelector(ROW_CHECKBOX) ?? rows()[0]?.querySelector(ROW_CHECKBOX);
  // A list's own filter comes before the search box in the header.
  const searchInput = () => document.querySelector("[data-search]") ?? document.getElementById("site-search");

  const SHORTCUTS = {
    "/": { isAvailable: searchInput, run: () => searchInput()?.select() },
    j: { isAvailable: () => rows().length || adjacentLink(1) || adjacentLink(-1), run: () => step(1) },
    k: { isAvailable: () => false, run: () => step(-1) }, // shares its help entry with j
    Enter: { isAvailable: () => rows().length, run: null },
    x: { isAvailable: rowCheckbox, run: () => rowCheckbox()?.click() },
    "?": { isAvailable: () => true, run: showHelp },
    Escape: { isAvailable: () => true, run: handleEscape },
  };
  for (const key of Object.keys(PAGE_CONTROLS)) SHORTCUTS[key] = { isAvailable: () => rowControl(key) ?? pageControl(key) ?? rowLink(key), run: () => goToControl(key) };

  function showHelp() {
    for (const entry of helpDialog.querySelectorAll("[data-shortcut]")) entry.hidden = !SHORTCUTS[entry.dataset.shortcut].isAvailable();
    helpDialog.showModal();
  }

  // Each press leaves one level: a menu, a field, the selection, then the current row.
  function handleEscape() {
    const menu = [...document.querySelectorAll("details:is(.menu, .popover)[open]")].at(-1); // the innermost
    if (menu) {
      menu.open = false;
      menu.querySelector("summary").focus();
    } else if (document.activeElement?.matches(TEXT_INPUTS)) {
      (currentRow()?.querySelector("a") ?? document.getElementById("main")).focus({ preventScroll: true });
    } else if (selectedBoxes().length) clearSelection();
    else {
      currentRow()?.classList.remove("current");
      document.activeElement?.blur();
    }
  }

  function focusNext(from) {
    const candidates = [...document.querySelectorAll("a[href], button, input, select, textarea, summary, [tabindex]")];
    const next = candidates.slice(candidates.indexOf(from) + 1).find((element) => element.tabIndex >= 0 && !element.disabled && element.checkVisibility());
    next?.focus();
  }

  // Handle a buffered key. Return false if the remaining keys should be dropped.
  function handleBufferedKey(key) {
    const focused = document.activeElement;
    if (key === "Enter") {
      if (focused.matches("input, select")) focused.form?.requestSubmit();
      else if (focused !== document.body) focused.click();
      return false; // Enter may load different content
    }
    if (key === "Tab") focusNext(focused);
    else if (key !== "Escape" && focused.matches(TEXT_INPUTS)) document.execCommand("insertText", false, key);
    else SHORTCUTS[key]?.run?.();
    return true;
  }

  // Buffer keys while rows are being replaced, so that they do not act on a row that is about to disappear.
  const BUFFERABLE_KEY = /^(.|Enter|Tab|Escape)$/u;
  const BUFFER_TIMEOUT_MS = 5000;
  const pendingRequests = new Set();
  let buffer = [];

  const replacesRows = ({ target }) => target?.closest("[data-row]") || target?.querySelector("[data-row]") || target?.id === "results";

  document.addEventListener("htmx:beforeSend", ({ detail }) => {
    if (!isPoll(detail.elt) && replacesRows(detail)) pendingRequests.add(detail.xhr);
  });
  document.addEventListener("htmx:afterRequest", ({ detail }) => {
    if (pendingRequests.has(detail.xhr)) setTimeout(() => finishRequest(detail.xhr)); // after the swap handlers
  });

  function finishRequest(xhr) {
    pendingRequests.delete(xhr);
    if (pendingRequests.size) return;
    const keys = buffer.filter(({ pressedAt }) => Date.now() - pressedAt < BUFFER_TIMEOUT_MS).map(({ key }) => key);
    buffer = [];
    keys.every(handleBufferedKey);
  }

  document.addEventListener("buffered-keys", (event) => event.detail.every(handleBufferedKey));

  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.isComposing || event.defaultPrevented) return;
    if (event.target.closest("dialog")) return;
    if (event.key !== "Escape" && event.target.closest(TEXT_INPUTS)) return;
    const { run } = SHORTCUTS[event.key] ?? {};
    const shouldBuffer = pendingRequests.size > 0 && (buffer.length > 0 ? BUFFERABLE_KEY.test(event.key) : run && event.key !== "Escape");
    if (!run && !shouldBuffer) return;
    event.preventDefault();
    if (shouldBuffer) buffer.push({ key: event.key, pressedAt: Date.now() });
    else run();
  });

  const hashShortcut = /^#key-([arnh])$/.exec(location.hash);
  if (hashShortcut) {
    history.replaceState(history.state, "", location.pathname + location.search);
    goToControl(hashShortcut[1]);
  }
}
