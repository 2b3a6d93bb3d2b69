// Remove revealed secrets from the page after data-hide-after seconds.
"use strict";
{
  const scheduled = new WeakSet();

  function scheduleHiding() {
    for (const element of document.querySelectorAll("[data-hide-after]")) {
      if (scheduled.has(element)) continue;
      scheduled.add(element);
      setTimeout(() => element.replaceChildren(), Number(element.dataset.hideAfter) * 1000);
    }
  }

  document.addEventListener("htmx:afterSwap", scheduleHiding);
  scheduleHiding();
}
