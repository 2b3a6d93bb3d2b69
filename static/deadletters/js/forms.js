// Keep the canary size on the Recover button in sync with its field, and prevent double submits of data-once forms.

function updateCanaryLabel(label) {
  const value = label.closest("form")?.elements.canary.value.trim() ?? "";
  const size = /^\d+$/.test(value) ? Math.min(Number(value), Number(label.dataset.canaryOf)) : 0;
  label.hidden = size === 0;
  label.firstElementChild.textContent = size.toLocaleString("en");
}

function updateLabels() {
  document.querySelectorAll("[data-canary-of]").forEach(updateCanaryLabel);
}

updateLabels();
document.addEventListener("input", updateLabels);
document.addEventListener("change", updateLabels);
document.addEventListener("htmx:oobAfterSwap", updateLabels); // the button is replaced when the preview has loaded

document.addEventListener("submit", (event) => {
  if (!event.target.matches("[data-once]")) return;
  if (event.target.dataset.sent) event.preventDefault();
  event.target.dataset.sent = "yes";
});

addEventListener("pageshow", () => {
  updateLabels();
  for (const form of document.querySelectorAll("[data-once]")) delete form.dataset.sent;
});
