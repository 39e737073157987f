// Operations that change the cluster. Each one asks for confirmation and is sent with the entered credentials.

import { el, leads } from "./view.js";

const $ = (id) => document.getElementById(id);
let authorization = null;  // Kept only in memory, so it is lost when the page is closed.
let forecasts = 0;

export function signIn(user, password) {
  const raw = new TextEncoder().encode(`${user}:${password}`);
  authorization = user ? `Basic ${btoa(String.fromCharCode(...raw))}` : null;
}

// Use an absolute URL, because the page's URL may contain a user and a password, which fetch() refuses.
const here = (path) => location.origin + path;

export async function ask(path) {
  const answer = await fetch(here(path), { cache: "no-store", signal: AbortSignal.timeout(10000) });
  if (!answer.ok) throw new Error(`${path}: ${answer.status} ${answer.statusText}`);
  return answer.json();
}

// Send the browser's own credentials (login, cookies, certificates) only if a proxy or TLS requires them for reading.
// Otherwise the browser would prompt for the API's password, and remember it after this page is closed.
async function credentials() {
  try {
    const { status } = await fetch(here("/patroni"), { credentials: "omit", cache: "no-store", redirect: "manual" });
    return status === 200 || status === 503 ? "omit" : "same-origin";
  } catch {
    return "same-origin";
  }
}

// Return the status and the message of a response. An error page has its message in its paragraphs.
async function send(method, path, body) {
  const headers = authorization ? { Authorization: authorization } : {};
  const options = { method, headers, body: body === undefined ? undefined : JSON.stringify(body) };
  let answer = await fetch(here(path), { ...options, credentials: await credentials() });
  let text = await answer.text();
  if (answer.status === 403 && text === "client certificate required") {  // Only changes require one.
    answer = await fetch(here(path), { ...options, credentials: "same-origin" });
    text = await answer.text();
  }
  const html = (answer.headers.get("Content-Type") ?? "").includes("charset");
  const page = html ? new DOMParser().parseFromString(text, "text/html") : null;
  const sentence = page ? [...page.querySelectorAll("p")].map((one) => one.textContent.trim()).join(" ") : text;
  const remarks = JSON.parse(answer.headers.get("Patroni-Remarks") ?? "[]");
  return { ok: answer.ok, status: answer.status, text: sentence, remarks };
}

function tell(good, text, prefix = good ? "Done: " : "Not done: ") {
  const outcome = $("outcome");
  outcome.className = good ? "notice good" : "notice";
  outcome.textContent = prefix + text;
  outcome.hidden = false;
}

// Show a dialog with fields. Return their values, or null if the user cancels.
function confirm(title, button, ...content) {
  const dialog = $("dialog");
  $("dialog-title").textContent = title;
  $("dialog-body").replaceChildren(...content);
  $("confirm").textContent = button;
  dialog.returnValue = "cancel";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      const fields = [...dialog.querySelectorAll("input, select, textarea")];
      const values = fields.map((field) => [field.name, field.type === "checkbox" ? field.checked : field.value.trim()]);
      resolve(dialog.returnValue === "confirm" ? Object.fromEntries(values) : null);
    }, { once: true });
  });
}

async function perform(what, method, path, body) {
  tell(true, `${what} is under way …`, "");
  try {
    const answer = await send(method, path, body);
    const short = path !== "/config" ? answer.text : answer.ok
      ? ["the configuration is changed", ...answer.remarks].join(". ") : answer.text;
    const hint = answer.status === 401 ? ". Enter user and password above" : "";
    tell(answer.ok, `${short || `${what}: status ${answer.status}`}${hint}`);
  } catch (error) {
    tell(false, `${what}: no answer (${error.message}). It may have begun; look at the members`);
  }
}

function field(label, name, attributes = {}) {
  return el("label", {}, `${label} `, el("input", { name, ...attributes }));
}

function choice(label, name, options, chosen, change = null) {
  const list = el("select", { name, ...(change ? { change } : {}) },
    ...options.map(([value, text]) => el("option", { value, selected: value === chosen }, text)));
  return el("label", {}, `${label} `, list);
}

const to = (member) => `?member=${encodeURIComponent(member.name)}`;

// Show the cluster's own prediction of what the operation would do.
async function forecast(place, action, leader, candidate) {
  const query = new URLSearchParams({ action, ...(leader ? { leader } : {}), ...(candidate ? { candidate } : {}) });
  const mine = forecasts += 1;
  place.textContent = "Asking what would happen …";
  try {
    const told = await ask(`/explain?${query}`);
    if (mine !== forecasts) return;  // The user has since chosen another member.
    const refused = told.refusal.map((reason) => reason.text).join("; ");
    place.textContent = refused ? `It would be refused: ${refused}` : told.able.length
      ? `Could take over: ${told.able.join(", ")}. ${told.guarantees.texts.join(". ")}.` : "Nobody could take over.";
  } catch (error) {
    if (mine === forecasts) place.textContent = `What would happen is not known (${error.message}).`;
  }
}

async function handOver(action, cluster, target) {
  const leader = cluster.members.find(leads);
  const others = cluster.members.filter((member) => member !== leader);
  const anyone = action === "switchover" && !cluster.pause ? [["", "the best standby"]] : [];
  const note = el("p", { role: "status", id: "forecast" });
  const look = (candidate) => forecast(note, action, action === "switchover" ? leader?.name : null, candidate);
  const options = [...anyone, ...others.map((member) => [member.name, `${member.name} (${member.state})`])];
  const chosen = target?.name ?? options[0]?.[0] ?? "";
  const fields = [choice("To", "candidate", options, chosen, (event) => look(event.target.value))];
  if (action === "switchover" && !cluster.pause) fields.push(field("At (empty: now)", "scheduled_at", { type: "datetime-local" }));
  if (action === "switchover" || chosen) look(chosen);
  const about = action === "switchover"
    ? `${leader?.name ?? "The leader"} stops taking writes, and another member becomes the leader. Clients are disconnected.`
    : "The named member becomes the leader even where a switchover is not possible. Rows that it has not received are lost.";
  const title = action === "switchover" ? "Switch over" : "Fail over";
  const given = await confirm(title, title, el("p", {}, about), ...fields, note);
  if (!given) return;
  const body = { ...(action === "switchover" ? { leader: leader?.name } : {}) };
  if (given.candidate) body.candidate = given.candidate;
  if (given.scheduled_at) body.scheduled_at = new Date(given.scheduled_at).toISOString();
  await perform(title, "POST", `/${action}`, body);
}

async function restart(member) {
  const given = await confirm(`Restart PostgreSQL of ${member.name}`, "Restart",
    el("p", {}, `Clients of ${member.name} are disconnected${leads(member) ? ", and nobody takes writes meanwhile" : ""}.`),
    field("Only if a restart is pending", "pending", { type: "checkbox", checked: Boolean(member.pending_restart) }),
    field("At (empty: now)", "schedule", { type: "datetime-local" }));
  if (!given) return;
  const body = { ...(given.pending ? { restart_pending: true } : {}) };
  if (given.schedule) body.schedule = new Date(given.schedule).toISOString();
  await perform(`Restart of ${member.name}`, "POST", `/restart${to(member)}`, body);
}

async function reload(member) {
  if (await confirm(`Reload ${member.name}`, "Reload", el("p", {}, "It reads its configuration file again."))) {
    await perform(`Reload of ${member.name}`, "POST", `/reload${to(member)}`);
  }
}

async function reinitialize(member) {
  const given = await confirm(`Reinitialize ${member.name}`, "Remove and copy",
    el("p", {}, `The data directory of ${member.name} is removed, and copied from another member.`),
    field("Also if something else is in progress", "force", { type: "checkbox" }),
    field("Copy from the leader", "from_leader", { type: "checkbox" }),
    field(`To confirm, enter its name (${member.name})`, "name", { required: true, pattern: member.name.replace(/[\^$\\.*+?()[\]{}|/]/g, "\\$&"),
      autocomplete: "off" }));
  if (!given || given.name !== member.name) return;
  await perform(`Copy of ${member.name}`, "POST", `/reinitialize${to(member)}`, { force: given.force, from_leader: given.from_leader });
}

async function cancelRestart(member) {
  if (await confirm(`Cancel the scheduled restart of ${member.name}`, "Cancel the restart")) {
    await perform("Cancelling", "DELETE", `/restart${to(member)}`);
  }
}

export function actionsOf(cluster, member, after) {
  const list = [["Restart", restart], ["Reload", reload]];
  if (!leads(member)) list.push(["Reinitialize", reinitialize], ["Switch over to", (to_) => handOver("switchover", cluster, to_)]);
  if (member.scheduled_restart) list.push(["Cancel restart of", cancelRestart]);
  return list.map(([label, act]) => [label, async () => { await act(member); after(); }]);
}

async function pause(cluster) {
  const given = await confirm(cluster.pause ? "Resume" : "Pause", cluster.pause ? "Resume" : "Pause",
    el("p", {}, cluster.pause ? "Automatic failover is enabled again."
      : "Automatic failover is disabled: no member takes over if the leader fails, until somebody resumes the cluster."));
  if (given) await perform(cluster.pause ? "Resume" : "Pause", "PATCH", "/config", { pause: cluster.pause ? null : true });
}

// Return the body for PATCH /config that turns one object into the other. A null removes a key.
export function difference(before, after) {
  const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value);
  const found = {};
  for (const key of new Set([...Object.keys(before), ...Object.keys(after)])) {
    const [old, now] = [before[key], after[key]];
    if (!(key in after)) found[key] = null;
    else if (isObject(old) && isObject(now)) {
      const inner = difference(old, now);
      if (Object.keys(inner).length) found[key] = inner;
    } else if (JSON.stringify(old) !== JSON.stringify(now)) found[key] = now;
  }
  return found;
}

async function edit() {
  const before = await ask("/config");
  let text = JSON.stringify(before, null, 2), problem = "";
  for (;;) {
    const given = await confirm("Configuration of the cluster", "Show the changes", el("p", { role: "alert" }, problem),
      el("label", {}, "As JSON", el("textarea", { name: "text", spellcheck: "false" }, text)));
    if (!given) return;
    text = given.text;
    try {
      const change = difference(before, JSON.parse(text));
      if (!Object.keys(change).length) return tell(true, "nothing was changed");
      const agreed = await confirm("Apply these changes?", "Apply", el("pre", {}, JSON.stringify(change, null, 2)),
        el("p", {}, "null removes a key."));
      return agreed ? await perform("Change", "PATCH", "/config", change) : undefined;
    } catch (error) {
      problem = `This is not JSON: ${error.message}`;
    }
  }
}

async function cancelSwitchover() {
  if (await confirm("Cancel the scheduled switchover", "Cancel the switchover")) {
    await perform("Cancelling", "DELETE", "/switchover");
  }
}

// `current` returns the last known cluster state, and `after` refreshes it.
export function connect(current, after) {
  const on = (id, act) => $(id).addEventListener("click", async () => {
    const cluster = current();
    if (!cluster) return;
    try { await act(cluster); } catch (error) { tell(false, error.message); }
    after();
  });
  on("switchover", (cluster) => handOver("switchover", cluster));
  on("failover", (cluster) => handOver("failover", cluster));
  on("pause", pause);
  on("edit", edit);
  $("sign-in").addEventListener("submit", (event) => {
    event.preventDefault();
    signIn($("user").value, $("password").value);
    $("password").value = "";
    $("signed-in").textContent = $("user").value ? `(operations are done as ${$("user").value})` : "";
    $("credentials").open = false;
  });
}

export function cancelButton(after) {
  return el("button", { type: "button", "data-key": "cancel switchover", click: async () => { await cancelSwitchover(); after(); } },
    "Cancel it …");
}
