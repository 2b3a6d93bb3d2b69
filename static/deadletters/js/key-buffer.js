// Buffer shortcuts pressed while the page loads, and handle them once shortcuts.js is ready.
"use strict";
(() => {
  const SHORTCUT_KEYS = "/jkxarnh?"; // keep in sync with shortcuts.js
  const MAX_BUFFERED = 200;
  let buffer = [];

  // True until the user moves the focus.
  const hasInitialFocus = (element) => element.matches("body, [autofocus][tabindex='-1']");

  function bufferKey(event) {
    const { key } = event;
    if (event.ctrlKey || event.metaKey || event.altKey || event.isComposing || !hasInitialFocus(event.target)) return;
    if (key.length > 1 && !["Enter", "Escape", "Tab"].includes(key)) return;
    if (buffer.length === 0 && !SHORTCUT_KEYS.includes(key)) return;
    event.preventDefault();
    if (buffer.length < MAX_BUFFERED) buffer.push(key);
  }

  // A click or a focus change cancels the buffered keys.
  function discardBuffer({ type, target }) {
    if (type === "pointerdown" || !hasInitialFocus(target)) buffer = [];
  }

  function flushBuffer() {
    document.removeEventListener("keydown", bufferKey);
    document.removeEventListener("focusin", discardBuffer);
    document.removeEventListener("pointerdown", discardBuffer);
    if (buffer.length) document.dispatchEvent(new CustomEvent("buffered-keys", { detail: buffer }));
  }

  document.addEventListener("keydown", bufferKey);
  document.addEventListener("focusin", discardBuffer);
  document.addEventListener("pointerdown", discardBuffer);
  // Deferred scripts have run by DOMContentLoaded. The timeout lets htmx, which uses the same event, initialize first.
  document.addEventListener("DOMContentLoaded", () => setTimeout(flushBuffer));
})();
