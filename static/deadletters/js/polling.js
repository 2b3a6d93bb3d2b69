// Polled sections (data-poll). Polling pauses while the user works in a section, and a status note shows when updates
// are paused or failing.
"use strict";
{
  const { strings } = deadletters;

  const statusNote = document.getElementById("poll-status");
  const updatedAt = new Map(); // section key -> time of the last successful poll
  const paused = new Set();
  const stale = new Set();
  const requestedAt = new Map(); // section key -> start of the pending request
  const STALE_AFTER_MS = 4000; // a slower request continues, but its section is reported as stale
  const loadedAt = Date.now();
  let isSignedOut = false;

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

  // A poll must not discard input, a selection or an element that the user expanded. A section with
  // data-poll="unfocused" also waits while it contains the focus.
  function isInUse(section) {
    const selection = getSelection();
    return (
      (contains(section, document.activeElement) && document.activeElement.matches(CONTROLS)) ||
      (!selection.isCollapsed && contains(section, selection.anchorNode)) ||
      section.querySelector("[data-select-row]:checked, details:is(.menu, .popover)[open], .current, [data-opened][open]") !== null ||
      [...section.querySelectorAll(CONTROLS)].some(isEdited) ||
      (section.dataset.poll === "unfocused" && contains(section, document.activeElement))
    );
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
    for (const name of [...stale]) if (!present.has(name)) stale.delete(name);
    let text = "";
    if (isSignedOut) text = strings.signedOut;
    else if (stale.size) {
      const since = Math.min(...[...stale].map((name) => updatedAt.get(name) ?? loadedAt));
      text = `${strings.stale} ${new Date(since).toLocaleTimeString(undefined, { timeStyle: "short" })}`;
    } else if (paused.size) text = strings.paused;
    statusNote.classList.toggle("stale", isSignedOut || stale.size > 0);
    if (statusNote.textContent !== text) statusNote.textContent = text;
  }

  function markStale(section) {
    stale.add(sectionKey(section));
    updateStatus();
  }

  function markFresh(section) {
    updatedAt.set(sectionKey(section), Date.now());
    stale.delete(sectionKey(section));
    paused.delete(sectionKey(section));
    updateStatus();
  }

  // When the session has expired, a background request must not redirect to the login page if there is unsaved input.
  const USER_EVENTS = ["click", "submit"];
  const redirectUrl = (xhr) => xhr?.getResponseHeader("HX-Redirect");
  const hasUnsavedInput = () => [...document.querySelectorAll("main form[method=post]")].some((form) => [...form.querySelectorAll(CONTROLS)].some(isEdited));

  document.addEventListener("htmx:beforeOnLoad", (event) => {
    const { requestConfig, xhr } = event.detail;
    if (USER_EVENTS.includes(requestConfig?.triggeringEvent?.type) || !redirectUrl(xhr) || !hasUnsavedInput()) return;
    event.preventDefault();
    isSignedOut = true;
    updateStatus();
  });

  document.addEventListener("htmx:beforeRequest", (event) => {
    const section = event.detail.elt;
    if (!isPoll(section)) return;
    if (document.hidden || isSignedOut) event.preventDefault();
    else if (isInUse(section)) {
      event.preventDefault();
      paused.add(sectionKey(section));
      updateStatus();
    }
  });

  // Polls repeat anyway, so they get a shorter timeout than user actions. Only user actions count as activity.
  document.addEventListener("htmx:configRequest", (event) => {
    if (isPoll(event.detail.elt)) event.detail.timeout = window.htmx.config.pollTimeout;
    else if (event.detail.triggeringEvent) event.detail.headers["X-User-Activity"] = "true";
  });

  document.addEventListener("htmx:beforeSend", ({ detail }) => {
    if (isPoll(detail.elt)) requestedAt.set(sectionKey(detail.elt), Date.now());
  });

  function markSlowRequests() {
    for (const [name, since] of requestedAt) if (Date.now() - since > STALE_AFTER_MS) stale.add(name);
  }

  // The user may have started typing while the request was pending.
  document.addEventListener("htmx:beforeSwap", (event) => {
    const section = event.detail.requestConfig?.elt;
    if (!isPoll(section) || !event.detail.shouldSwap || !isInUse(section)) return;
    event.detail.shouldSwap = false;
    paused.add(sectionKey(section));
    updateStatus();
  });

  document.addEventListener("htmx:afterRequest", (event) => {
    const { requestConfig, successful, xhr } = event.detail;
    if (isPoll(requestConfig?.elt)) requestedAt.delete(sectionKey(requestConfig.elt));
    if (successful && !redirectUrl(xhr) && isPoll(requestConfig?.elt) && !paused.has(sectionKey(requestConfig.elt))) markFresh(requestConfig.elt);
  });

  // Refresh immediately when the tab becomes visible again.
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) return;
    for (const section of document.querySelectorAll("[data-poll][hx-get]")) {
      window.htmx.ajax("GET", section.getAttribute("hx-get"), { source: section });
    }
  });

  // Update the status note between polls, for example after the user leaves a field.
  setInterval(() => {
    const inUse = new Set([...document.querySelectorAll("[data-poll]")].filter(isInUse).map(sectionKey));
    for (const name of [...paused]) if (!inUse.has(name)) paused.delete(name);
    markSlowRequests();
    updateStatus();
  }, 1000);

  Object.assign(deadletters, { isPoll, isEdited, markStale });
}
