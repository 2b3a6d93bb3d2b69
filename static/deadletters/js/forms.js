// What a button says of a field follows the field; a form that begins something is sent once.

function sayCanary(place) {
  const typed = place.closest("form")?.elements.canary.value.trim() ?? "";
  const first = /^\d+$/.test(typed) ? Math.min(Number(typed), Number(place.dataset.canaryOf)) : 0;
  place.hidden = first === 0;
  place.firstElementChild.textContent = first.toLocaleString("en");
}

function follow() {
  document.querySelectorAll("[data-canary-of]").forEach(sayCanary);
}

follow();
document.addEventListener("input", follow);
document.addEventListener("change", follow);
document.addEventListener("htmx:oobAfterSwap", follow); // the button is renewed once it is known what can be sent

document.addEventListener("submit", (event) => {
  if (!event.target.matches("[data-once]")) return;
  if (event.target.dataset.sent) event.preventDefault();
  event.target.dataset.sent = "yes";
});

addEventListener("pageshow", () => {
  follow();
  for (const form of document.querySelectorAll("[data-once]")) delete form.dataset.sent;
});
