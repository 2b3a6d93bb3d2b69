// Row selection for bulk actions: the counter, "select all" and shift-click ranges.
"use strict";
{
  const ROW_CHECKBOX = "input[data-select-row]";

  const checkboxes = () => [...document.querySelectorAll(ROW_CHECKBOX)];
  const selectedBoxes = () => checkboxes().filter((box) => box.checked);

  let lastClicked = null;

  function updateSelection() {
    const selected = selectedBoxes().length;
    const total = checkboxes().length;
    for (const counter of document.querySelectorAll("[data-selected-count]")) {
      const text = selected ? String(selected) : "";
      if (counter.textContent !== text) counter.textContent = text; // it is a live region
    }
    for (const box of document.querySelectorAll("[data-select-all]")) {
      box.checked = selected > 0 && selected === total;
      box.indeterminate = selected > 0 && selected < total;
    }
  }

  // Changing the selection means that the user wants these rows, not all matching letters.
  function onSelectionChange() {
    const scope = document.querySelector("[type=radio][name=scope][value=selected]");
    if (scope) scope.checked = true;
    updateSelection();
  }

  function setAll(checked) {
    for (const box of checkboxes()) box.checked = checked;
    onSelectionChange();
  }

  const clearSelection = () => setAll(false);

  const captureSelection = () => ({ ids: selectedBoxes().map((box) => box.value) });

  function restoreSelection({ ids }) {
    for (const box of checkboxes()) box.checked = ids.includes(box.value);
    updateSelection();
  }

  document.addEventListener("click", ({ target, shiftKey }) => {
    if (target.matches("[data-select-all]")) setAll(target.checked);
    if (!target.matches(ROW_CHECKBOX)) return;
    if (shiftKey && lastClicked?.isConnected) {
      const boxes = checkboxes();
      const [first, last] = [boxes.indexOf(lastClicked), boxes.indexOf(target)].sort((a, b) => a - b);
      for (const box of boxes.slice(first, last + 1)) box.checked = target.checked;
    }
    lastClicked = target;
    onSelectionChange();
  });

  addEventListener("pageshow", updateSelection);
  document.addEventListener("htmx:afterSwap", updateSelection);
  updateSelection();

  Object.assign(deadletters, { ROW_CHECKBOX, selectedBoxes, clearSelection, captureSelection, restoreSelection });
}
