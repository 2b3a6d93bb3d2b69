// Polled sections (data-poll). An update waits while the user works in a part that it would replace, and a status note
// shows when updates are paused or failing.
"use strict";
{
  const { strings, displacesRow, anchorRow } = deadletters;

  const statusNote = document.getElementById("poll-status");
  const updatedAt = new Map(); // section key -> time of the last successful poll
  const versions = new Map(); // section key -> X-Version of the response that it shows
  const paused = new Set();
  const stale = new Set();
  const requestedAt = new Map(); // section key -> start of the pending request
  const STALE_AFTER_MS = 4000; // a slower request continues, but its section is reported as stale
  const loadedAt = Date.now();
  let actedAt = 0;
  let isSignedOut = false;
  let staleReason = ""; // the server's explanation of the latest failed poll

  // Swaps replace the element, so identify a section by its id or URL.
  const sectionKey = (section) => section.id || section.getAttribute("hx-get")?.split("?")[0] || "";

  const isPoll = (element) => element?.hasAttribute?.("data-poll") ?? false;

  const contains = (section, element) => element !== null && section.contains(element);
  const CONTROLS = "input:not([type=hidden], [type=checkbox], [type=radio]), textarea, select";

  function isEdited(field) {
    if (field.type === "checkbox" || field.type === "radio") return field.checked !== field.defaultChecked;
    if (field.tagName === "SELECT") {
      const options = [...field.options];
      if (!options.some((option) => option.defaultSelected)) return field.selectedIndex > 0;
      return options.some((option) => option.selected !== option.defaultSelected);
    }
    return field.value !== field.defaultValue;
  }

  const IN_USE = [
    "[data-select-row]:checked:not([hx-preserve])",
    "details:is(.menu, .popover)[open]",
    "[data-opened][open]",
    ".current",
    "[role=alert]:focus",
    "form.htmx-request",
    // A user who is about to press Recover has no time to read a new note or hold. The old form is refused instead.
    ":is([name=latest_note] ~ button, #recover-letter button, [data-row-key=r]):is(:hover, :focus-visible)",
  ].join();

  // A poll must not discard input, a selection, an element that the user expanded or the target of a pending action.
  // A section with data-poll="unfocused" also waits while it contains the focus.
  function isInUse(section) {
    const selection = getSelection();
    return (
      (contains(section, document.activeElement) && document.activeElement.matches(CONTROLS)) ||
      (!selection.isCollapsed && selection.containsNode(section, true)) ||
      section.querySelector(IN_USE) !== null ||
      [...section.querySelectorAll(CONTROLS)].some(isEdited) ||
      (section.dataset.poll === "unfocused" && contains(section, document.activeElement))
    );
  }

  // Pair each element that a response would replace with its replacement. Table rows can be inside a template.
  function listReplacements(section, html) {
    const template = document.createElement("template");
    template.innerHTML = html;
    const roots = [template, ...template.content.querySelectorAll("template")].map(({ content }) => content);
    const parts = roots.flatMap((root) => [...root.querySelectorAll(section.getAttribute("hx-select-oob") ?? "[hx-swap-oob]")]);
    const pairs = parts.map((next) => ({ current: document.getElementById(next.id), next }));
    return [{ current: section, next: template.content }, ...pairs.filter(({ current }) => current)];
  }

  // Distinguish details elements opened by the user from those rendered open.
  document.addEventListener("click", (event) => {
    const details = event.target.closest("summary")?.parentElement;
    if (!details) return;
    if (details.open) delete details.dataset.opened;
    else details.dataset.opened = "yes";
  });

  function updateStatus() {
    const present = new Set([...document.querySelectorAll("[data-poll]")].map(sectionKey));
    for (const names of [stale, paused]) for (const name of [...names]) if (!present.has(name)) names.delete(name);
    let text = "";
    if (isSignedOut) text = strings.signedOut;
    else if (stale.size) {
      const since = Math.min(...[...stale].map((name) => updatedAt.get(name) ?? loadedAt));
      text = `${staleReason} ${strings.stale} ${new Date(since).toLocaleTimeString(undefined, { timeStyle: "short" })}`.trim();
    } else if (paused.size) text = strings.paused;
    statusNote.classList.toggle("stale", isSignedOut || stale.size > 0);
    if (statusNote.textContent !== text) statusNote.textContent = text;
  }

  function markStale(section, reason = "") {
    staleReason = reason;
    stale.add(sectionKey(section));
    updateStatus();
  }

  function markFresh(section) {
    updatedAt.set(sectionKey(section), Date.now());
    stale.delete(sectionKey(section));
    staleReason = "";
    updateStatus();
  }

  // When the session has expired, a background request must not redirect to the login page if there is unsaved input.
  const USER_EVENTS = ["click", "submit"];
  const redirectUrl = (xhr) => xhr?.getResponseHeader("HX-Redirect");
  const hasUnsavedInput = () => [...document.querySelectorAll("main form[method=post]")].some((form) => [...form.querySelectorAll(CONTROLS)].some(isEdited));

  // Nor must it interrupt a submitted form, whose response may bring a new session.
  let isSubmitted = false;
  window.addEventListener("submit", (event) => {
    isSubmitted ||= !event.defaultPrevented && event.target.matches("[method=post]");
  });

  document.addEventListener("htmx:beforeOnLoad", (event) => {
    const { requestConfig, xhr } = event.detail;
    if (USER_EVENTS.includes(requestConfig?.triggeringEvent?.type) || !redirectUrl(xhr)) return;
    if (!isSubmitted && !hasUnsavedInput()) return;
    event.preventDefault();
    isSignedOut = true;
    updateStatus();
  });

  document.addEventListener("htmx:beforeRequest", (event) => {
    if (isPoll(event.detail.elt) && (document.hidden || isSignedOut)) event.preventDefault();
  });

  // Polls repeat anyway, so they get a shorter timeout than user actions. Only user actions count as activity.
  document.addEventListener("htmx:configRequest", ({ detail }) => {
    if (!isPoll(detail.elt)) {
      if (detail.triggeringEvent) detail.headers["X-User-Activity"] = "true";
      return;
    }
    detail.timeout = window.htmx.config.pollTimeout;
    detail.headers["X-Version"] ??= versions.get(sectionKey(detail.elt)) ?? "none";
    if (detail.elt.dataset.poll === "rows") {
      detail.headers["X-Rows"] = [...document.querySelectorAll("[data-row]")].map((row) => row.dataset.row).join();
    }
  });

  document.addEventListener("htmx:beforeSend", ({ detail }) => {
    if (isPoll(detail.elt)) requestedAt.set(sectionKey(detail.elt), Date.now());
  });

  function markSlowRequests() {
    for (const [name, since] of requestedAt) if (Date.now() - since > STALE_AFTER_MS) stale.add(name);
  }

  // A note that a poll brings may go unnoticed, so it still stops the next recovery once. Call this before the swap.
  function keepLatestNote(section) {
    const seen = section.querySelector("[name=latest_note]")?.value;
    if (seen === undefined) return;
    queueMicrotask(() => {
      for (const field of document.querySelectorAll("[name=latest_note]")) field.value = seen;
    });
  }

  // The parts of a response are swapped together or not at all, so a form never has a newer version than the page shows.
  document.addEventListener("htmx:beforeSwap", ({ detail }) => {
    const section = detail.requestConfig?.elt;
    if (!isPoll(section)) return;
    paused.delete(sectionKey(section));
    const replacements = detail.shouldSwap ? listReplacements(section, detail.serverResponse) : [];
    if (replacements.some((pair) => isInUse(pair.current) || displacesRow(pair))) {
      detail.shouldSwap = false;
      paused.add(sectionKey(section));
      return;
    }
    versions.set(sectionKey(section), detail.xhr.getResponseHeader("X-Version"));
    if (!detail.shouldSwap) return;
    anchorRow(replacements.map(({ current }) => current));
    keepLatestNote(section);
  });

  // The response to an earlier poll would undo on the page what an action has just done.
  document.addEventListener("htmx:beforeSwap", ({ detail }) => {
    if (detail.requestConfig?.verb === "post") actedAt = Date.now();
  });
  document.addEventListener("htmx:beforeOnLoad", (event) => {
    const section = event.detail.requestConfig?.elt;
    if (isPoll(section) && requestedAt.get(sectionKey(section)) < actedAt) event.preventDefault();
  });

  document.addEventListener("htmx:afterRequest", (event) => {
    const { requestConfig, successful, xhr } = event.detail;
    if (isPoll(requestConfig?.elt)) requestedAt.delete(sectionKey(requestConfig.elt));
    if (successful && !redirectUrl(xhr) && isPoll(requestConfig?.elt)) markFresh(requestConfig.elt);
  });

  // Refresh immediately when the tab becomes visible again.
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) return;
    for (const section of document.querySelectorAll("[data-poll][hx-get]")) {
      window.htmx.ajax("GET", section.getAttribute("hx-get"), { source: section });
    }
  });

  setInterval(() => {
    markSlowRequests();
    updateStatus();
  }, 1000);

  Object.assign(deadletters, { isPoll, isEdited, markStale });
}
