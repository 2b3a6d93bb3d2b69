// List rows: track the current row and open a row on click. Also closes menus and popovers on an outside click.
"use strict";
{
  const rows = () => [...document.querySelectorAll("[data-row]")];
  const currentRow = () => document.querySelector("[data-row].current");

  function moveCurrentRow(step) {
    const allRows = rows();
    if (!allRows.length) return;
    const index = allRows.indexOf(currentRow());
    const next = allRows[Math.min(Math.max(index + step, 0), allRows.length - 1)];
    allRows[index]?.classList.remove("current");
    next.classList.add("current");
    next.querySelector("a").focus({ preventScroll: true });
    next.scrollIntoView({ block: "nearest" });
  }

  // Ignore clicks on a row's own controls and clicks that select text.
  document.addEventListener("click", (event) => {
    const row = event.target.closest("[data-row]");
    if (!row || event.target.closest("a, button, input, select, textarea, label, summary, details, form")) return;
    if (getSelection().isCollapsed) row.querySelector("a").click();
  });

  document.addEventListener("click", (event) => {
    for (const menu of document.querySelectorAll("details:is(.menu, .popover)[open]")) {
      if (!menu.contains(event.target)) menu.open = false;
    }
  });

  // Keep a row current when htmx replaces it.
  let currentId = null;
  document.addEventListener("htmx:beforeSwap", () => {
    currentId = currentRow()?.id;
  });
  document.addEventListener("htmx:afterSwap", ({ target }) => {
    if (currentId && target.id === currentId && target.matches("[data-row]")) target.classList.add("current");
  });

  Object.assign(deadletters, { rows, currentRow, moveCurrentRow });
}
