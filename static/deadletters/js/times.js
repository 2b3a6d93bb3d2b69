// Show times in the viewer's time zone and keep relative times up to date.
"use strict";
{
  const { strings } = deadletters;

  const REFRESH_MS = 15000;
  const UNITS = [["seconds", 1, 60], ["minutes", 60, 60], ["hours", 3600, 24], ["days", 86400, Infinity]];
  const localFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long", hourCycle: "h23" });
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  // Relative times use the server's clock, because the client's may be wrong.
  const clockOffsetMs = Date.parse(strings.now) - Date.now();

  function formatRelative(timestamp, isPast) {
    const seconds = Math.trunc((Date.now() + clockOffsetMs - timestamp) / 1000);
    if (seconds < -2 && !isPast) return strings.future.replace("%s", formatDuration(-seconds));
    return seconds < 1 ? strings.justNow : strings.ago.replace("%s", formatDuration(seconds));
  }

  // Must match format_duration() in Python.
  function formatDuration(seconds) {
    const [unit, size] = UNITS.find(([, length, limit]) => Math.round(seconds / length) < limit);
    return strings[unit].replace("%s", Math.round(seconds / size).toLocaleString("en"));
  }

  function localize(time) {
    if (time.dataset.utc) return;
    const local = localFormat.format(new Date(time.dateTime));
    time.dataset.utc = time.title;
    time.title = zone === "UTC" ? time.title : `${local} (${zone})\n${time.dataset.utc}`;
    if (time.classList.contains("clock")) time.textContent = local;
    // Make the tooltip reachable by keyboard, except in tables, where it would add a tab stop to every row.
    if (!time.closest("table, a, button, summary, label")) time.tabIndex = 0;
  }

  function localizeAll() {
    for (const time of document.querySelectorAll("time[datetime]")) localize(time);
    refreshRelativeTimes(); // keep swapped-in content consistent with the rest of the page
  }

  function refreshRelativeTimes() {
    for (const time of document.querySelectorAll("time.ago")) {
      const text = formatRelative(Date.parse(time.dateTime), time.matches("[data-past] *"));
      if (time.textContent !== text) time.textContent = text;
    }
  }

  setInterval(refreshRelativeTimes, REFRESH_MS);
  document.addEventListener("visibilitychange", () => document.hidden || refreshRelativeTimes());

  // Tell the server the time zone, for charts and date-time inputs.
  document.cookie = `deadletters_zone=${zone}; path=/; max-age=31536000; samesite=lax${location.protocol === "https:" ? "; secure" : ""}`;

  document.addEventListener("htmx:afterSwap", localizeAll);
  document.addEventListener("htmx:oobAfterSwap", localizeAll);
  localizeAll();
}
