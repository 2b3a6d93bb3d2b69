// Apply filters on change, prevent double submits of data-once forms, and save a note with Ctrl+Enter.
"use strict";
{
  document.addEventListener("change", ({ target }) => {
    if (!target.form?.matches(".filter-bar")) return;
    // A text input also reports its change when a click takes the focus away. Loading a page would cancel that click.
    const isLeaving = target.matches("input") && document.querySelector(":is(a, button, summary, [data-row]):active");
    if (!isLeaving) target.form.requestSubmit();
  });

  document.addEventListener("submit", (event) => {
    if (!event.target.matches("[data-once]")) return;
    if (event.target.dataset.sent) event.preventDefault();
    event.target.dataset.sent = "yes";
  });

  // A click does nothing while the button is disabled, so a second press cannot save the note twice.
  document.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey) || event.isComposing) return;
    if (!event.target.matches("#note-text")) return;
    event.preventDefault();
    event.target.form.querySelector("button").click();
  });

  addEventListener("pageshow", () => {
    for (const form of document.querySelectorAll("[data-once]")) delete form.dataset.sent;
  });

  // Popovers share a name, so only one can be open. htmx inserts a rejected form before it removes the submitted one,
  // and the browser would close the new popover with its errors.
  document.addEventListener("htmx:beforeSwap", ({ detail }) => {
    if (!detail.shouldSwap) return;
    for (const popover of detail.target.querySelectorAll("details.popover[open]")) popover.removeAttribute("name");
  });
}
