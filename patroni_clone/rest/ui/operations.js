// The actions that change the cluster. Each one checks the password, states its risk and asks for confirmation.

import { authorize, confirm, field, report, sendWithPassword } from "./dialog.js";
import { el, message } from "./dom.js";
import { sentence, timeZone } from "./format.js";
import { isAbsent, isLeader } from "./members.js";
import { forMember, read, readWithSecrets } from "./requests.js";

let forecasts = 0;

// Run an action if the access check passes.
export async function run(action) {
  try {
    if (await authorize()) await action();
  } catch (error) {
    report("bad", `Nothing was changed, because a request to this member failed: ${sentence(error.message)}`);
  }
}

// Send the request of a confirmed action, and report its outcome. `success` replaces the text of the response.
async function perform(what, method, path, body, success) {
  report("busy", `${what} is in progress.`);
  try {
    const answer = await sendWithPassword(method, path, body);
    if (!answer) report("bad", `${what} was not started, because it requires a password.`);
    else if (answer.ok) report("good", `Done: ${[success ?? answer.text, ...answer.remarks].map(sentence).join(" ")}`);
    else report("bad", `${what} did not succeed: ${sentence(answer.text || `status ${answer.status}`)}`);
  } catch {
    report("warning", `${what} got no response, but it may have started. Check the members before you try again.`);
  }
}

const schedule = (name) => field(`Time in ${timeZone()} (leave empty to start now)`, name, { type: "datetime-local" });

// Show the cluster's own prediction of what a switchover or failover would do.
async function forecast(place, action, leader, candidate) {
  const query = new URLSearchParams({ action, ...(leader ? { leader } : {}), ...(candidate ? { candidate } : {}) });
  const mine = forecasts += 1;
  place.textContent = "Checking what would happen …";
  let text;
  try {
    const { refusal, able, guarantees, slot_warnings: slots = [] } = await read(`/explain?${query}`);
    if (refusal.length) text = `The cluster would refuse this: ${sentence(refusal.map((reason) => reason.text).join("; "))}`;
    else if (able.length) text = `${able.join(" or ")} would be promoted: ${sentence([...guarantees.texts, ...slots].join("; "))}`;
    else text = "No member can be promoted at the moment.";
  } catch (error) {
    text = `The outcome cannot be predicted: ${sentence(error.message)}`;
  }
  if (mine === forecasts) place.replaceChildren(...message(text));  // Otherwise the user has chosen another member.
}

// Return the list of candidates and the forecast for the chosen one. `first` is an optional entry before the members.
function candidateFields(action, leader, members, chosen, first) {
  const note = el("p", { role: "status", id: "forecast" });
  const options = members.filter((member) => member.registered && !isLeader(member))
    .map(({ name, state, site }) => [name, `${name} (${[state, site].filter(Boolean).join(", ")})`]);
  const list = el("select", { name: "candidate", required: !first, change: () => forecast(note, action, leader, list.value) },
    ...[...(first ? [["", first]] : []), ...options].map(([value, text]) => el("option", { value, selected: value === chosen }, text)));
  forecast(note, action, leader, list.value);
  return [el("label", {}, "New primary", list), note];
}

export async function switchover({ members, paused }, candidate) {
  const leader = members.find(isLeader)?.name;
  const risk = `${leader} stops and disconnects its clients. Writes fail until the new primary has been promoted.`;
  const given = await confirm({ title: "Switch over", button: "Switch over", risk },
    ...candidateFields("switchover", leader, members, candidate, paused ? null : "The best standby"),
    !paused && schedule("scheduled_at"));
  if (!given) return;
  const body = { leader, candidate: given.candidate || undefined };
  if (given.scheduled_at) body.scheduled_at = new Date(given.scheduled_at).toISOString();
  await perform("The switchover", "POST", "/switchover", body);
}

export async function failover({ members, successor }) {
  const risk = "Committed transactions that the new primary has not received are lost. "
    + "If the current primary is healthy, use a switchover instead.";
  const standbys = members.filter((member) => member.registered && !isAbsent(member) && !isLeader(member));
  const chosen = successor ?? standbys.find((member) => !member.tags?.nofailover)?.name;
  const given = await confirm({ title: "Fail over", button: "Fail over", risk, dangerous: true },
    ...candidateFields("failover", null, members, chosen),
    field("I accept that committed transactions can be lost", "accept", { type: "checkbox", required: true }));
  if (given) await perform("The failover", "POST", "/failover", { candidate: given.candidate });
}

export async function cancelSwitchover() {
  if (await confirm({ title: "Cancel the scheduled switchover", button: "Cancel the switchover" })) {
    await perform("The cancellation", "DELETE", "/switchover");
  }
}

export async function pause() {
  const risk = "Automatic failover is disabled until you resume the cluster. If the primary fails, no standby is promoted.";
  if (await confirm({ title: "Pause the cluster", button: "Pause", risk })) {
    await perform("Pausing", "PATCH", "/config", { pause: true }, "The cluster is paused");
  }
}

export async function resume() {
  const effect = el("p", {}, "Automatic failover is enabled again, and the daemons start any server that is stopped.");
  if (await confirm({ title: "Resume the cluster", button: "Resume" }, effect)) {
    await perform("Resuming", "PATCH", "/config", { pause: null }, "The cluster is resumed");
  }
}

async function restart(member) {
  const { name } = member, dangerous = member.role === "primary";
  const risk = dangerous ? `${name} is the primary. Its clients are disconnected, and all writes fail until it has started again.`
    : `The clients of ${name} are disconnected, and it serves no queries until it has started again.`;
  const given = await confirm({ title: `Restart PostgreSQL on ${name}`, button: "Restart", risk, dangerous },
    field("Restart only if a changed parameter requires it", "pending", { type: "checkbox", checked: Boolean(member.pending_restart) }),
    schedule("schedule"));
  if (!given) return;
  const body = given.pending ? { restart_pending: true } : {};
  if (given.schedule) body.schedule = new Date(given.schedule).toISOString();
  await perform(`The restart of ${name}`, "POST", forMember("/restart", name), body);
}

async function reload({ name }) {
  const effect = el("p", {}, `The daemon of ${name} reads its configuration file again. Clients stay connected.`);
  if (await confirm({ title: `Reload ${name}`, button: "Reload" }, effect)) {
    await perform(`The reload of ${name}`, "POST", forMember("/reload", name));
  }
}

async function reinitialize({ name }) {
  const risk = `The data directory of ${name} is deleted and replaced with a new base backup. `
    + `Until that has finished, ${name} serves no queries and cannot be promoted.`;
  const pattern = name.replace(/[\^$\\.*+?()[\]{}|/]/g, "\\$&");
  const given = await confirm({ title: `Reinitialize ${name}`, button: "Delete and clone", risk, dangerous: true },
    field("Cancel any operation that is running on this member", "force", { type: "checkbox" }),
    field("Take the base backup from the primary", "from_leader", { type: "checkbox" }),
    field(`To confirm, enter the member's name (${name})`, "name", { required: true, pattern, autocomplete: "off", autocapitalize: "none" }));
  if (given?.name !== name) return;
  const { force, from_leader } = given;
  await perform(`The reinitialization of ${name}`, "POST", forMember("/reinitialize", name), { force, from_leader });
}

async function cancelRestart({ name }) {
  if (await confirm({ title: `Cancel the scheduled restart of ${name}`, button: "Cancel the restart" })) {
    await perform("The cancellation", "DELETE", forMember("/restart", name));
  }
}

// Return the actions for one member. `act` takes the current view of the cluster and the member's entry in it.
export function memberActions(member, canSwitchOver) {
  const standby = !isLeader(member), own = (action) => (_view, current) => action(current);
  return [
    { label: "Reload", act: own(reload) },
    standby && canSwitchOver && { label: "Switch over to", act: (view, { name }) => switchover(view, name) },
    member.scheduled_restart && { label: "Cancel restart of", act: own(cancelRestart) },
    { label: "Restart", act: own(restart), dangerous: member.role === "primary" },
    standby && { label: "Reinitialize", act: own(reinitialize), dangerous: true },
  ].filter(Boolean);
}

const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value);

// Return the body for PATCH /config that turns one object into the other. A null removes a key.
function difference(before, after) {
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

// Let the user edit the text until it is a JSON object. Return that object, or null if the user cancels.
async function editObject(text, problem) {
  const given = await confirm({ title: "Edit the dynamic configuration", button: "Review the changes" },
    problem && el("p", { class: "notice bad", role: "alert" }, problem),
    el("label", {}, "Configuration as JSON", el("textarea", { name: "text", spellcheck: "false" }, text)));
  if (!given) return null;
  try {
    const value = JSON.parse(given.text);
    return isObject(value) ? value : editObject(given.text, "The configuration must be a JSON object, enclosed in { and }.");
  } catch (error) {
    return editObject(given.text, `The text is not valid JSON: ${sentence(error.message)}`);
  }
}

export async function editConfiguration() {
  const before = await readWithSecrets("/config");
  const after = await editObject(JSON.stringify(before, null, 2));
  if (!after) return;
  const change = difference(before, after);
  if (!Object.keys(change).length) {
    report("good", "The configuration is unchanged.");
    return;
  }
  const risk = "All members apply these changes within seconds. A value of null removes the key.";
  if (await confirm({ title: "Apply these changes?", button: "Apply", risk }, el("pre", {}, JSON.stringify(change, null, 2)))) {
    await perform("The configuration change", "PATCH", "/config", change, "The configuration has been changed");
  }
}
