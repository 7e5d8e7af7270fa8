// Refreshes pages, shows times in the viewer's zone, and makes `/` focus the search box. Pages work without it.
"use strict";

const REFRESH_MS = 2000;
htmx.config.noSwap = [204, "4xx", "5xx"]; // a page without an answer stays as it is, and `showAge` says since when
htmx.config.morphIgnore.push("open"); // a refresh does not close the details that the viewer is reading

function refresh() {
  const live = document.getElementById("live");
  if (live && !document.hidden && !live.querySelector("input:focus, select:focus, textarea:focus")) htmx.trigger(live, "refresh");
}

// With a numeric offset, so that a restore accepts the text: names such as CST are ambiguous.
function timeText(time, offsetMinutes) {
  const iso = (ms) => new Date(ms).toISOString();
  const offsetMs = offsetMinutes * 60000;
  const offset = offsetMs ? (offsetMs < 0 ? "-" : "+") + iso(Math.abs(offsetMs)).slice(11, 16) : "";
  return `${iso(time.getTime() + offsetMs).slice(0, 19).replace("T", " ")} UTC${offset}`;
}

function showTimes() {
  const local = localStorage.getItem("zone") === "local";
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  for (const element of document.querySelectorAll("time[datetime]")) {
    const time = new Date(element.dateTime);
    const text = timeText(time, local ? -time.getTimezoneOffset() : 0);
    if (element.textContent !== text) element.textContent = text;
  }
  const button = document.getElementById("zone");
  if (!button) return;
  button.hidden = false;
  button.textContent = local ? `Time zone: ${zone}` : "Time zone: UTC";
}

let answered = new Date();

function showAge(event) {
  const stale = document.getElementById("stale");
  if (!stale) return;
  stale.hidden = event.detail.ctx.response?.status < 400;
  if (stale.hidden) answered = new Date();
  stale.querySelector("time").dateTime = answered.toISOString();
  showTimes();
}

document.addEventListener("DOMContentLoaded", () => {
  showTimes();
  document.getElementById("zone")?.addEventListener("click", () => {
    localStorage.setItem("zone", localStorage.getItem("zone") === "local" ? "utc" : "local");
    showTimes();
  });
  setInterval(refresh, REFRESH_MS);
});
document.addEventListener("visibilitychange", refresh);
// Some browsers keep a page for Back despite `no-store`. The session may have ended since.
window.addEventListener("pageshow", (event) => event.persisted && location.reload());
document.addEventListener("htmx:after:swap", showTimes);
document.addEventListener("htmx:finally:request", showAge);
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input, textarea, select")) return;
  const search = document.querySelector("input[type=search]");
  if (search) {
    event.preventDefault();
    search.focus();
  }
});

// Access: a button beside a token copies it. Without TLS, browsers copy only what is selected.
document.addEventListener("DOMContentLoaded", () => {
  for (const button of document.querySelectorAll("[data-copies]")) {
    button.hidden = false;
    button.addEventListener("click", async () => {
      const field = document.getElementById(button.dataset.copies);
      field.select();
      if (navigator.clipboard) await navigator.clipboard.writeText(field.value);
      else document.execCommand("copy");
      button.textContent = "Copied";
    });
  }
});
