// Keep the row under the pointer in its place while a poll updates the page, so that a click hits the intended row.
"use strict";
{
  const main = document.getElementById("main");
  const ROW = ":is([data-row], tr:has(button), li:has(button), .queue-pause, .pause-notice)";
  const rowsOf = (element) => (element.matches(ROW) ? [element] : [...element.querySelectorAll(ROW)]);
  const rowKey = (row) => row?.id || row?.querySelector("a")?.getAttribute("href");
  // On a touch screen, :hover stays on the element that was tapped last.
  const pointedRow = () => (matchMedia("(hover: hover)").matches ? document.querySelector(`${ROW}:hover`) : null);

  // Return true if another row, or none, would take the place of the row under the pointer.
  function displacesRow({ current, next }) {
    const row = pointedRow();
    const index = rowsOf(current).indexOf(row);
    return index >= 0 && rowKey([...next.querySelectorAll(ROW), next][index]) !== rowKey(row);
  }

  // Call this before a swap. If the content above the row changes its height, scroll by the difference.
  function anchorRow(replaced) {
    const row = pointedRow();
    if (!row) {
      main.style.marginTop = document.body.style.minHeight = "";
      return;
    }
    const top = row.getBoundingClientRect().top;
    const part = replaced.find((element) => element.contains(row));
    const index = part && rowsOf(part).indexOf(row);
    // htmx swaps synchronously, so this runs after the swap and before the browser paints.
    queueMicrotask(() => {
      const successor = row.isConnected ? row : rowsOf(document.getElementById(part.id) ?? main)[index];
      if (!successor || Math.abs(successor.getBoundingClientRect().top - top) < 1) return;
      main.style.marginTop = "";
      const target = scrollY + successor.getBoundingClientRect().top - top;
      // Add room where the page cannot scroll that far.
      main.style.marginTop = `${Math.max(-target, 0)}px`;
      document.body.style.minHeight = `${target + innerHeight}px`;
      scrollTo(scrollX, target);
    });
  }

  Object.assign(deadletters, { displacesRow, anchorRow });
}
