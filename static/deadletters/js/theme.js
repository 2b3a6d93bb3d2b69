// Apply the saved theme before the first paint, to avoid a flash of the wrong colours.
"use strict";
document.documentElement.classList.add("script");
try {
  document.documentElement.dataset.theme = localStorage.getItem("deadletters-theme") || "system";
} catch {
  // Storage is unavailable; use the system theme.
}
