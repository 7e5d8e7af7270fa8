// Refreshes pages, shows times in the viewer's zone, keeps unsaved input, and makes `/` focus the search box.
// Pages work without it.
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

// Forms: after Back or a reload, a form gets back all of its fields together. So a hidden field, such as the version of
// a key, always belongs to the input beside it.
function saveDraft(name, form) {
  const fields = [...new FormData(form)].filter(([field]) => !["password", "file"].includes(form.elements.namedItem(field).type));
  const draft = JSON.stringify(fields);
  try {
    sessionStorage.setItem(name, draft);
  } catch {
    sessionStorage.clear(); // older drafts have used up the quota
    sessionStorage.setItem(name, draft);
  }
}

function restoreDraft(name, form) {
  const draft = sessionStorage.getItem(name);
  if (draft === null) return;
  const values = new Map(JSON.parse(draft));
  for (const field of form.querySelectorAll("input, select, textarea")) {
    if (field.type === "checkbox") field.checked = values.has(field.name);
    else if (field.type === "radio") field.checked ||= values.get(field.name) === field.value;
    else if (values.has(field.name)) field.value = values.get(field.name);
  }
  form.querySelectorAll("details input").forEach((field) => (field.closest("details").open ||= field.value !== ""));
}

// Typing a TTL selects it, and selecting something else clears it.
function linkTtlFields(event) {
  const { life, number } = event.target.form?.elements ?? {};
  if (!life) return;
  if (event.target === number && number.value) life.value = "after";
  if (event.target.name === "life" && life.value !== "after") number.value = "";
}

document.addEventListener("input", linkTtlFields, { capture: true });
document.addEventListener("DOMContentLoaded", () => {
  if (document.querySelector("form.sign-in")) return sessionStorage.clear(); // drafts are private to a session
  const isRevisit = performance.getEntriesByType("navigation")[0].type !== "navigate";
  document.querySelectorAll("form.card, form.edit").forEach((form, number) => {
    const name = `draft ${number} ${location.pathname}${location.search}`;
    if (isRevisit) restoreDraft(name, form);
    else sessionStorage.removeItem(name);
    form.addEventListener("input", () => saveDraft(name, form));
  });
});

// An admin service handles a repeated submission once, but a proxy may send the second click to another service.
const DOUBLE_CLICK_MS = 5000;
let submitted = null;
document.addEventListener("input", () => (submitted = null));
document.addEventListener("submit", (event) => {
  if (event.target.method !== "post") return;
  const isRepeat = submitted?.button === event.submitter && event.timeStamp - submitted.at < DOUBLE_CLICK_MS;
  if (isRepeat) event.preventDefault();
  else submitted = { button: event.submitter, at: event.timeStamp };
});
