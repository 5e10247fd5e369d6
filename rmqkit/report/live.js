// Fills each element with data-source from the server, and sends each form with data-request to the HTTP API.
"use strict";

const INTERVAL_MS = 1000;
const TIMEOUT_MS = 30000;
const TYPING_MS = 200;
const AIMING_MS = 5000;
const byId = (id) => document.getElementById(id);
const regions = [...document.querySelectorAll("[data-source]")];
const newestRequest = new Map();
const searchInputs = byId("search").querySelectorAll("[name]");
let pressed = null;
let typing = null;
let aimingUntil = 0;

// -- Requests

class Refusal extends Error {}

async function request(path, options) {
  const headers = { Authorization: `Bearer ${sessionStorage.token}`, "Content-Type": "application/json" };
  const answer = await fetch(path, { ...options, headers });
  document.body.dataset.state = answer.status === 401 ? "locked" : "live";
  const isRefused = answer.status === 401 && "token" in sessionStorage;
  byId("refusal").value = isRefused ? "This token is wrong. Unless you set one, it changes at each start." : "";
  if (!answer.ok) throw new Refusal((await answer.json()).text);
  return answer.text();
}

function propertiesOf(text) {
  if (text.trim().startsWith("{")) {
    try {
      return JSON.parse(text);
    } catch {
      throw new Error('The properties are not valid JSON. Write {"region": "east"}, or region=east.');
    }
  }
  const pairs = [];
  for (const line of text.split("\n").filter((line) => line.trim())) {
    const match = line.match(/^\s*([^=\s][^=]*)=(.*)$/);
    if (!match) throw new Error(`The property "${line}" needs a name and a value, as in region=east.`);
    pairs.push([match[1].trim(), match[2].trim()]);
  }
  return Object.fromEntries(pairs);
}

function fieldsOf(form) {
  const fields = {};
  for (const input of form.querySelectorAll("[name]:enabled")) {
    if (!input.value || (input.type === "radio" && !input.checked)) continue;
    if (input.type === "number") fields[input.name] = input.valueAsNumber;
    else if (input.type === "checkbox") fields[input.name] = input.checked;
    else if (input.dataset.type === "words") fields[input.name] = input.value.match(/\S+/g) ?? [];
    else if (input.dataset.type === "properties") fields[input.name] = propertiesOf(input.value);
    else fields[input.name] = input.name === "body" ? input.value : input.value.trim();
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
    if ("clears" in form.dataset) setSearch(new URLSearchParams());
  } catch (error) {
    say(output, "error", error instanceof TypeError ? "rmqkit cannot be reached." : error.message);
    output.scrollIntoView({ block: "nearest" });
  }
  form.ariaBusy = null;
  saveSearch();
  refreshAll();
}

function say(output, kind, text) {
  output.className = kind;
  output.value = text;
  for (const animation of output.getAnimations()) animation.currentTime = 0;
}

// -- The search, which the address keeps for a reload

const getSearch = () => new URLSearchParams([...new FormData(byId("search"))].filter(([, value]) => value));

function setSearch(query) {
  for (const input of searchInputs) {
    if (input.type === "checkbox") input.checked = query.has(input.name);
    else input.value = query.get(input.name) ?? "";
  }
}

function saveSearch() {
  const query = String(getSearch());
  history.replaceState(null, "", query ? `?${query}` : location.pathname);
  markOpened(document);
}

function markOpened(root) {
  for (const row of root.querySelectorAll('.row[data-sets="opened"]')) {
    row.setAttribute("aria-current", row.value === byId("opened").value);
  }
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
  // New messages and findings push the rows down, so a click would open another message than the one aimed at.
  const isAimedAt = byId("inbox").contains(region) && Date.now() < aimingUntil;
  region.classList.toggle("aimed", isAimedAt);
  return isSelected || isAimedAt || byId("pause").checked;
}

function showFailure(region, error) {
  const opened = byId("opened");
  // A message that is gone stays for its reader, but must not pass for another one.
  const isOther = region.id === "message" && region.firstElementChild?.dataset.message !== opened.value;
  if (error instanceof Refusal && isOther && document.body.dataset.state === "live") {
    say(byId("notice"), "error", error.message);
    opened.value = "";
    saveSearch();
    region.replaceChildren();
    delete region.dataset.error;
  } else if (error instanceof Refusal) region.dataset.error = error.message;
  else if (error.name === "TimeoutError") region.dataset.error = "rmqkit does not answer. This may be out of date.";
  else document.body.dataset.state = "gone";
}

async function refresh(region, { byUser }) {
  const query = getSearch();
  const answer = request(`${region.dataset.source}?${query}`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  newestRequest.set(region, answer);
  const template = document.createElement("template");
  let isOutdated;
  try {
    template.innerHTML = await answer; // the server has escaped every value
    delete region.dataset.error;
  } catch (error) {
    if (newestRequest.get(region) === answer) showFailure(region, error);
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
  markOpened(template.content);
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
  saveSearch(); // which also removes the token from the address
  refreshAll();
}

const tokenIn = (address) => new URLSearchParams(address.split("#")[1]?.replaceAll("+", "%2B")).get("token");
const readAddress = () => useToken(tokenIn(location.hash));

addEventListener("submit", (event) => {
  event.preventDefault();
  if (event.target.dataset.request) submit(event.target);
  if (event.target.id === "locked") {
    const text = byId("token").value.trim();
    useToken(tokenIn(text) ?? text);
    event.target.reset();
  }
});
addEventListener("keydown", (event) => {
  if (event.key === "Enter" && event.repeat && !event.target.matches("textarea")) event.preventDefault();
});
addEventListener("click", (event) => {
  const button = event.target.closest("button");
  aimingUntil = 0;
  // The first click of a double click may be finished, and another button may have taken its place.
  if (button && event.detail > 1 && !button.closest("nav")) return event.preventDefault();
  if (button?.dataset.opens) byId(button.dataset.opens).showModal();
  if (button?.matches(".close")) button.closest("dialog").close();
  if (button?.dataset.sets) {
    byId(button.dataset.sets).value = button.value;
    if (button.dataset.sets === "topic") byId("start").value = "";
    if (button.dataset.sets === "start") byId("inbox").firstElementChild.scrollIntoView();
    if (button.dataset.sets === "opened" && button.value) scrollTo(0, 0); // on a phone, it replaces the list
    saveSearch();
    const keepsList = byId("pause").checked && button.dataset.sets === "opened";
    if (keepsList) refresh(byId("message"), { byUser: true });
    else refreshAll();
  }
});
addEventListener("pointermove", (event) => {
  aimingUntil = event.target.closest?.("#messages .row") ? Date.now() + AIMING_MS : 0;
});
addEventListener("pointerdown", (event) => (pressed = event.target));
for (const name of ["pointerup", "pointercancel", "contextmenu"]) addEventListener(name, () => (pressed = null));
addEventListener("hashchange", readAddress);
byId("search").addEventListener("input", () => {
  byId("start").value = "";
  saveSearch();
  clearTimeout(typing);
  typing = setTimeout(() => refresh(byId("messages"), { byUser: true }), TYPING_MS); // a search reads every message
});
byId("new-fault").addEventListener("change", (event) => {
  for (const fields of event.target.form.querySelectorAll("[data-fault]")) {
    fields.disabled = fields.dataset.fault !== event.target.form.elements.fault.value;
  }
});
byId("notice").addEventListener("click", (event) => (event.target.value = ""));
setSearch(new URLSearchParams(location.search));
readAddress();
setInterval(poll, INTERVAL_MS);
