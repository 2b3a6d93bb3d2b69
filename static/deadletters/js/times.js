// Times in the viewer's zone, with UTC behind them; how long ago goes on while the page is open.

import { words } from "./words.js";

const AGAIN_MS = 15000;
const UNITS = [[60, 1, "seconds"], [3600, 60, "minutes"], [86400, 3600, "hours"], [Infinity, 86400, "days"]];
const clock = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
// The server's clock decides; a laptop that is an hour off would turn every age into nonsense.
const ahead = Date.parse(words.now) - Date.now();

function ago(at) {
  const seconds = Math.floor((Date.now() + ahead - at) / 1000);
  if (seconds < -60) return words.coming.replace("%s", span(-seconds));
  return seconds < 1 ? words.justNow : words.ago.replace("%s", span(seconds));
}

function span(seconds) {
  const [, size, unit] = UNITS.find(([below]) => seconds < below);
  return words[unit].replace("%s", Math.floor(seconds / size).toLocaleString("en"));
}

function dress(time) {
  if (time.dataset.utc) return;
  const local = clock.format(new Date(time.dateTime));
  time.dataset.utc = time.title;
  time.title = zone === "UTC" ? time.title : `${local} (${zone})\n${time.dataset.utc}`;
  if (time.classList.contains("clock")) time.textContent = local;
  // In a table of fifty rows each time would be a stop of the Tab key; there the row's page has it.
  if (!time.closest("table, a, button, summary, label")) time.tabIndex = 0;
}

function localTimes() {
  for (const time of document.querySelectorAll("time[datetime]")) dress(time);
  goOn(); // else a part that is new says another age than the rest of the page
}

function goOn() {
  for (const time of document.querySelectorAll("time.ago")) {
    const said = ago(Date.parse(time.dateTime));
    if (time.textContent !== said) time.textContent = said;
  }
}

setInterval(goOn, AGAIN_MS);
document.addEventListener("visibilitychange", () => document.hidden || goOn());

// What the server draws and what is typed is in the viewer's zone, too, once the server knows it.
document.cookie = `deadletters_zone=${zone}; path=/; max-age=31536000; samesite=lax${location.protocol === "https:" ? "; secure" : ""}`;

document.addEventListener("htmx:afterSwap", localTimes);
document.addEventListener("htmx:oobAfterSwap", localTimes);
localTimes();
