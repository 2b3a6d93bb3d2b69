// Apply filters on change, prevent double submits of data-once forms, and save and confirm a note.
"use strict";
{
  // A text input reports its change when the user has moved on, and loading a page would discard what they do next.
  // So unless htmx submits the form, text applies with Enter.
  document.addEventListener("change", ({ target }) => {
    if (!target.form?.matches(".filter-bar")) return;
    const loadsPage = !target.form.matches("[hx-get]");
    const isClicking = document.querySelector(":is(a, button, summary, [data-row]):active");
    if (target.matches("input") && (loadsPage || isClicking)) return;
    if (loadsPage) swapFilterFocus(target.name);
    target.form.requestSubmit();
  });

  // Store the name of the filter to focus on the next page, and return the name that was stored before.
  function swapFilterFocus(name) {
    try {
      const previous = sessionStorage.getItem("deadletters-filter");
      if (name) sessionStorage.setItem("deadletters-filter", name);
      else sessionStorage.removeItem("deadletters-filter");
      return previous;
    } catch {
      return null; // Storage is unavailable.
    }
  }

  const changedFilter = swapFilterFocus("");
  [...document.querySelectorAll(".filter-bar select")].find(({ name }) => name === changedFilter)?.focus();

  document.addEventListener("submit", (event) => {
    if (!event.target.matches("[data-once]")) return;
    if (event.target.dataset.sent) event.preventDefault();
    event.target.dataset.sent = "yes";
  });

  // The first click of a double click can be answered before the second. That would then confirm a refusal that the user
  // has not read, or press another button that has moved under the pointer.
  document.addEventListener("click", (event) => {
    if (event.detail > 1 && event.target.closest("button")?.form?.getAttribute("method") === "post") event.preventDefault();
  }, { capture: true });

  // A click does nothing while the button is disabled, so a second press cannot save the note twice.
  document.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey) || event.isComposing) return;
    if (!event.target.matches("#note-text")) return;
    event.preventDefault();
    event.target.form.querySelector("button").click();
  });

  // The buttons of an empty note form are hidden, so the one that was pressed cannot get the focus back.
  document.addEventListener("note-shown", ({ detail }) => {
    deadletters.toast(detail.message);
    if (document.activeElement === document.body) document.getElementById("note-text")?.focus({ preventScroll: true });
  });

  addEventListener("pageshow", () => {
    for (const form of document.querySelectorAll("[data-once]")) delete form.dataset.sent;
  });

  // The browser suggests only the user names that contain the text, so select the default name to have it replaced.
  document.addEventListener("toggle", ({ target }) => {
    const owner = target.matches(".popover[open]") && target.querySelector("[list=assignees]");
    if (!owner || target.querySelector("[autofocus]")) return;
    owner.focus();
    owner.select();
  }, { capture: true });

  // Popovers share a name, so only one can be open. htmx inserts a rejected form before it removes the submitted one,
  // and the browser would close the new popover with its errors.
  document.addEventListener("htmx:beforeSwap", ({ detail }) => {
    if (!detail.shouldSwap) return;
    for (const popover of detail.target.querySelectorAll("details.popover[open]")) popover.removeAttribute("name");
  });
}
