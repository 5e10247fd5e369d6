// Fills each element with data-source from the server, and sends each form with data-request to the HTTP API.
"use strict";

const INTERVAL_MS = 1000;
const TIMEOUT_MS = 30000;
const byId = (id) => document.getElementById(id);
const regions = [...document.querySelectorAll("[data-source]")];
const newestRequest = new Map();
let pressed = null;

// -- Requests

class Refusal extends Error {}

async function request(path, options) {
  const headers = { Authorization: `Bearer ${sessionStorage.token}`, "Content-Type": "application/json" };
  const answer = await fetch(path, { ...options, headers });
  document.body.dataset.state = answer.status === 401 ? "locked" : "live";
  if (!answer.ok) throw new Refusal((await answer.json()).text);
  return answer.text();
}

function fieldsOf(form) {
  const fields = {};
  for (const input of form.querySelectorAll("[name]")) {
    if (!input.value || (input.type === "radio" && !input.checked)) continue;
    if (input.type === "number") fields[input.name] = input.valueAsNumber;
    else if (input.dataset.type === "words") fields[input.name] = input.value.trim().split(/\s+/);
    else if (input.dataset.type === "json") fields[input.name] = JSON.parse(input.value);
    else fields[input.name] = input.value;
  }
  return fields;
}

async function submit(form) {
  if (form.ariaBusy) return;
  const [method, path] = form.dataset.request.split(" ");
  const done = form.dataset.done;
  const output = form.querySelector("output") ?? byId("notice");
  form.ariaBusy = "true";
  say(output, "busy", "Working…");
  try {
    await request(path, { method, body: JSON.stringify(fieldsOf(form)) });
    output.value = "";
    form.closest("dialog")?.close();
    say(byId("notice"), "done", done);
  } catch (error) {
    say(output, "error", error.message);
  }
  form.ariaBusy = null;
  refreshAll();
}

function say(output, kind, text) {
  output.className = kind;
  output.value = text;
  for (const animation of output.getAnimations()) animation.currentTime = 0;
}

// -- Refreshing

// Changes only what differs, so that the rest keeps its focus and its scroll position.
function update(parent, wanted) {
  const present = [...parent.childNodes];
  for (const node of [...wanted.childNodes]) {
    const old = present.shift();
    if (!old) parent.append(node);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) update(old, node);
    else if (!old.ariaBusy || old.id !== node.id) old.replaceWith(node);
  }
  for (const old of present) old.remove();
}

function isHeld(region) {
  const selection = getSelection();
  const isEmpty = region.querySelector(".empty"); // copying the address there must not hide the first message
  const isSelected = !isEmpty && !selection.isCollapsed && selection.containsNode(region, true);
  region.classList.toggle("held", isSelected);
  return isSelected || byId("pause").checked;
}

async function refresh(region, { byUser }) {
  const query = new URLSearchParams(new FormData(byId("search")));
  const answer = request(`${region.dataset.source}?${query}`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  newestRequest.set(region, answer);
  const template = document.createElement("template");
  let isOutdated;
  try {
    template.innerHTML = await answer; // the server has escaped every value
    delete region.dataset.error;
  } catch (error) {
    if (error instanceof Refusal) region.dataset.error = error.message;
    else if (error.name === "TimeoutError") region.dataset.error = "rmqkit does not answer. This may be out of date.";
    else document.body.dataset.state = "gone";
    return;
  } finally {
    isOutdated = newestRequest.get(region) !== answer;
    if (!isOutdated) newestRequest.delete(region);
  }
  if (isOutdated || region.contains(pressed)) return; // replacing a pressed button would lose the click
  if (isHeld(region) && !byUser) return;
  for (const element of template.content.querySelectorAll("[data-time]")) {
    element.textContent = new Date(1000 * element.dataset.time).toLocaleTimeString(); // a container has another zone
  }
  const focused = document.activeElement;
  update(region, template.content);
  if (!focused.isConnected) byId(focused.id)?.focus({ preventScroll: true });
}

function refreshAll() {
  for (const region of regions) refresh(region, { byUser: true });
}

function poll() {
  for (const region of regions) {
    if (!document.hidden && !newestRequest.has(region)) refresh(region, { byUser: false });
  }
}

// -- Events

function useToken(token) {
  if (token) sessionStorage.token = token.replace(/[^ -~]/g, ""); // a header cannot have other characters
  history.replaceState(null, "", location.pathname);
  refreshAll();
}

const readAddress = () => useToken(decodeURIComponent(location.hash.split("#token=")[1] ?? ""));

addEventListener("submit", (event) => {
  event.preventDefault();
  if (event.target.dataset.request) submit(event.target);
  if (event.target.id === "locked") useToken(byId("token").value);
});
addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (button?.dataset.opens) byId(button.dataset.opens).showModal();
  if (button?.matches(".close")) button.closest("dialog").close();
  if (button?.dataset.sets) {
    byId(button.dataset.sets).value = button.value;
    if (button.dataset.sets === "topic") byId("start").value = "";
    if (button.dataset.sets === "start") byId("inbox").firstElementChild.scrollIntoView();
    const keepsList = byId("pause").checked && button.dataset.sets === "opened";
    if (keepsList) refresh(byId("message"), { byUser: true });
    else refreshAll();
  }
});
addEventListener("pointerdown", (event) => (pressed = event.target));
for (const name of ["pointerup", "pointercancel", "contextmenu"]) addEventListener(name, () => (pressed = null));
addEventListener("hashchange", readAddress);
byId("search").addEventListener("input", () => {
  byId("start").value = "";
  refresh(byId("messages"), { byUser: true });
});
byId("notice").addEventListener("click", (event) => (event.target.value = ""));
readAddress();
setInterval(poll, INTERVAL_MS);
