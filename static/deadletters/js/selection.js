// Row selection for bulk actions: the counter, select all, shift-click ranges and "all matching".

import { toast } from "./toasts.js";
import { strings } from "./strings.js";

export const checkboxes = () => [...document.querySelectorAll("input.pick")];
export const selectedBoxes = () => checkboxes().filter((box) => box.checked);

const bulkForm = () => document.querySelector("form.bulk");
const allMatchingRadio = () => bulkForm()?.querySelector("[data-scope-all]");
const isAllMatching = () => allMatchingRadio()?.checked ?? false;

let lastClicked = null;

function setAllMatching(checked) {
  if (!bulkForm()) return;
  if (checked) allMatchingRadio().checked = true;
  else bulkForm().querySelector("[name=scope][value=picked]").checked = true;
}

function updateBanner(count) {
  const banner = bulkForm().querySelector("[data-line]");
  const boxes = checkboxes().length;
  banner.hidden = count === 0 || count < boxes || Number(bulkForm().dataset.matching) <= boxes;
  banner.querySelector("[data-line-page]").hidden = isAllMatching();
  banner.querySelector("[data-line-all]").hidden = !isAllMatching();
}

function updateSelection() {
  const count = selectedBoxes().length;
  if (count < checkboxes().length || !count) setAllMatching(false); // clearing any row ends "all matching"
  const text = isAllMatching() ? bulkForm().dataset.all : count || "";
  for (const counter of document.querySelectorAll("[data-picked], [data-selected-count]")) {
    if (counter.textContent !== String(text)) counter.textContent = text;
  }
  for (const box of document.querySelectorAll("[data-pick-all], [data-select-all]")) {
    box.checked = count > 0 && count === checkboxes().length;
    box.indeterminate = count > 0 && count < checkboxes().length;
  }
  if (!bulkForm()) return;
  bulkForm().toggleAttribute("data-some", count > 0); // an attribute, because htmx resets classes on swap
  updateBanner(count);
}

function setAllBoxes(checked) {
  for (const box of checkboxes()) box.checked = checked;
  updateSelection();
}

export const clearSelection = () => setAllBoxes(false);

document.addEventListener("click", (event) => {
  const box = event.target.closest("input.pick");
  if (!box) return;
  const boxes = checkboxes();
  if (event.shiftKey && lastClicked?.isConnected) {
    const [from, to] = [boxes.indexOf(lastClicked), boxes.indexOf(box)].sort((one, other) => one - other);
    for (const boxInRange of boxes.slice(from, to + 1)) boxInRange.checked = box.checked;
  }
  lastClicked = box;
  updateSelection();
});

document.addEventListener("click", (event) => {
  if (event.target.closest("[data-pick-none]")) clearSelection();
  const all = event.target.closest("[data-take-all]");
  if (!all && !event.target.closest("[data-take-page]")) return;
  setAllMatching(Boolean(all));
  updateSelection();
  bulkForm().querySelector(all ? "[data-take-page]" : "[data-take-all]").focus();
});

document.addEventListener("change", (event) => {
  if (event.target.matches("[data-pick-all], [data-select-all]")) setAllBoxes(event.target.checked);
});

const currentFilter = () => document.getElementById("results")?.dataset.filter;

const rowState = (box) => box.dataset.state;

export const captureSelection = () => ({ ids: selectedBoxes().map((box) => box.value), states: selectedBoxes().map(rowState), all: isAllMatching(), filter: currentFilter() });

// Accumulate the count in one toast, since another user may be changing the same letters one by one.
let deselected = { count: 0 };
function notifyDeselected(count) {
  if (!count) return;
  const sum = deselected.notice?.isConnected ? deselected.count + count : count;
  deselected.notice?.remove();
  deselected = { count: sum, notice: toast(strings.deselected.replace("%s", sum), { sticky: true }) };
}

// Reselect the rows that are still listed under the same filter and in the same state. Report the others.
export function restoreSelection({ ids, states, all, filter }) {
  const isSameFilter = filter === currentFilter();
  const unchanged = checkboxes().filter((box) => isSameFilter && ids.includes(box.value) && states[ids.indexOf(box.value)] === rowState(box));
  for (const box of unchanged) box.checked = true;
  setAllMatching(all && isSameFilter && unchanged.length === checkboxes().length);
  updateSelection();
  notifyDeselected(ids.length - unchanged.length);
}

// Poll the selected rows for changes. "All matching" is checked by the server on submit instead.
document.addEventListener("htmx:configRequest", (event) => {
  const { elt, parameters } = event.detail;
  if (elt.id !== "picked") return;
  if (!selectedBoxes().length || isAllMatching()) event.preventDefault();
  parameters.seen = selectedBoxes().map((box) => box.value.replaceAll("-", "") + rowState(box)).join(".");
});

// Preserve the selection across swaps.
let savedSelection = null;
document.addEventListener("htmx:beforeSwap", () => {
  savedSelection = captureSelection();
});

function restoreAfterSwap() {
  if (savedSelection) restoreSelection(savedSelection);
  savedSelection = null;
}

addEventListener("pageshow", updateSelection);
document.addEventListener("htmx:afterSwap", restoreAfterSwap);
updateSelection();
