// Toast notifications. A sticky toast stays until the user closes it.
"use strict";
{
  const { strings } = deadletters;

  const container = document.getElementById("toasts");
  const DISMISS_AFTER_MS = 8000;

  function closeButton(element) {
    const button = document.createElement("button");
    button.type = "button";
    button.className = "quiet-button";
    button.setAttribute("aria-label", strings.close);
    button.textContent = "×";
    button.addEventListener("click", () => element.remove());
    return button;
  }

  function toast(text, { sticky = false } = {}) {
    for (const element of [...container.children]) if (element.firstChild.textContent === text) element.remove();
    const element = document.createElement("p");
    element.className = "toast";
    const message = document.createElement("span");
    message.textContent = text;
    element.append(message, closeButton(element));
    container.append(element);
    if (!sticky) setTimeout(() => element.remove(), DISMISS_AFTER_MS);
    return element;
  }

  // Remove the previous action's flash messages when a new action starts.
  document.addEventListener("htmx:beforeRequest", ({ detail }) => {
    if (detail.requestConfig.verb === "post") document.querySelector("[data-flash-messages]")?.remove();
  });

  Object.assign(deadletters, { toast });
}
