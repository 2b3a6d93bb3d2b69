// The button that cycles through the system, light and dark themes. theme.js applies the saved choice on load.
"use strict";
{
  const THEMES = ["system", "light", "dark"];
  const root = document.documentElement;

  function updateLabel(button) {
    button.textContent = button.dataset[root.dataset.theme];
  }

  function cycleTheme(button) {
    root.dataset.theme = THEMES[(THEMES.indexOf(root.dataset.theme) + 1) % THEMES.length];
    updateLabel(button);
    try {
      localStorage.setItem("deadletters-theme", root.dataset.theme);
    } catch {
      // Storage is unavailable, so the choice applies to this page only.
    }
  }

  document.addEventListener("click", (event) => {
    const button = event.target.closest("[data-theme-switch]");
    if (button) cycleTheme(button);
  });
  document.querySelectorAll("[data-theme-switch]").forEach(updateLabel);
}
