// Make scrolling containers without focusable content focusable, so that they can be scrolled with the keyboard.
"use strict";
{
  const SCROLL_CONTAINERS = "main dd, main pre, .trace, .raw, .diff";
  const FOCUSABLE = "a[href], button, input, select, textarea, summary, [tabindex]";

  function updateTabIndex(box) {
    const overflows = box.scrollHeight > box.clientHeight + 1 || box.scrollWidth > box.clientWidth + 1;
    const needsFocus = overflows && /auto|scroll/.test(getComputedStyle(box).overflow) && !box.querySelector(FOCUSABLE);
    if (needsFocus && !box.hasAttribute("tabindex")) {
      box.tabIndex = 0;
      box.dataset.scroller = "yes";
    } else if (!needsFocus && box.dataset.scroller) {
      box.removeAttribute("tabindex");
      delete box.dataset.scroller;
    }
  }

  const updateAll = () => document.querySelectorAll(SCROLL_CONTAINERS).forEach(updateTabIndex);

  document.addEventListener("htmx:afterSettle", updateAll);
  document.addEventListener("toggle", updateAll, true);
  addEventListener("resize", updateAll);
  updateAll();
}
