// Polls the member that served the page for the cluster state, every two seconds while the page is visible.

import { actionsOf, ask, cancelButton, connect } from "./operations.js";
import { el, healthy, leadership, leads, show, timelines, topology } from "./view.js";

const LIVE_SECONDS = 2, SLOW_SECONDS = 5, EVENTS = 50;
const $ = (id) => document.getElementById(id);
let cluster = null, statuses = {}, slowAt = 0, looking = false, seenAt = null;
let own = null;  // Why the DCS cannot be read. The page then shows this member's own view.
let noted = false, asking = false, reached = "";

function note(text) {
  const now = new Date(), list = $("events");
  // A hidden page does not poll, so it can only report between which two polls a change has happened.
  const unseen = now - seenAt > 5000 * LIVE_SECONDS ? ` (some time after ${seenAt.toLocaleString()})` : "";
  if (!noted) list.replaceChildren();
  noted = true;
  list.prepend(el("li", {}, el("time", { datetime: now.toISOString() }, now.toLocaleString()), ` ${text}${unseen}`));
  if (list.children.length > EVENTS) list.lastElementChild.remove();
}

function compare(before, after) {
  if (!before) return;
  const leader = (seen) => seen.members.find(leads)?.name;
  if (leader(before) !== leader(after)) note(leader(after) ? `${leader(after)} leads` : "nobody leads");
  if (Boolean(before.pause) !== Boolean(after.pause)) note(after.pause ? "paused" : "resumed");
  const old = new Map(before.members.map((member) => [member.name, member]));
  for (const member of after.members) {
    const was = old.get(member.name);
    old.delete(member.name);
    if (!was) note(`${member.name} has joined`);
    else if (was.state !== member.state) note(`${member.name}: ${was.state} → ${member.state}`);
    if (was && Boolean(was.pending_restart) !== Boolean(member.pending_restart)) {
      note(`${member.name}: ${member.pending_restart ? "a restart is pending" : "no restart is pending any more"}`);
    }
  }
  for (const name of old.keys()) note(`${name} has left`);
}

function notices() {
  const found = [];
  if (own) {
    found.push(el("p", { class: "notice" }, `The store does not answer (${own}). This is what this member saw last, `
      + "with what the members say now. Another member may lead by now."));
  } else if (!cluster.members.some(leads)) found.push(el("p", { class: "notice" }, "Nobody leads: the cluster takes no writes."));
  const troubled = cluster.members.filter((member) => !healthy(member, statuses[member.name]));
  if (troubled.length) {
    const trouble = (member) => (statuses[member.name]?.unable ? "cannot serve" : member.state);
    const names = troubled.map((member) => `${member.name} (${trouble(member)})`).join(", ");
    found.push(el("p", { class: "notice" }, `${troubled.length} of ${cluster.members.length} members need attention: ${names}`));
  }
  if (cluster.pause) found.push(el("p", { class: "notice" }, "Paused: nobody takes over if the leader fails."));
  const planned = cluster.scheduled_switchover;
  if (planned) {
    const to = planned.to ? ` to ${planned.to}` : "";
    found.push(el("p", { class: "notice good" }, `Switchover${to} at ${planned.at} `, cancelButton(look)));
  }
  return found;
}

function draw() {
  document.title = `${cluster.scope}: PostgreSQL cluster`;
  $("scope").textContent = cluster.scope;
  $("pause").textContent = cluster.pause ? "Resume …" : "Pause …";
  $("pause").disabled = Boolean(own);
  $("switchover").disabled = Boolean(own) || !cluster.members.some(leads) || cluster.members.length < 2;
  $("failover").disabled = Boolean(own) || cluster.members.length < 2;
  const told = notices();
  show("notices", [own, ...told.map((notice) => notice.textContent)], ...told);
  show("members", [cluster, statuses], ...topology(cluster.members, statuses, (member) => actionsOf(cluster, member, look)));
}

async function lookSlowly() {
  slowAt = Date.now();
  whoAmI().catch(() => {});
  const view = own ? "?view=last" : "";
  const [explanation, history, config] = await Promise.allSettled(
    [ask("/explain"), ask(`/history${view}`), ask(`/config${view}`)]);
  const or = (answer, good, id) => (answer.status === "fulfilled" ? good(answer.value)
    : show(id, String(answer.reason), el("p", { class: "notice" }, `Not known: ${answer.reason.message}`)));
  or(explanation, (value) => show("leading", { ...value, view_age_seconds: 0 }, ...leadership(value)), "leading");
  or(history, (value) => show("history", value, timelines(value)), "history");
  or(config, (value) => show("configuration", value, JSON.stringify(value, null, 2)), "configuration");
}

// Nothing else waits for this request, because it takes seconds if a member is down.
async function lookAtMembers() {
  if (asking) return;
  asking = true;
  const { members } = cluster;
  const answers = await Promise.allSettled(members.map((member) =>
    ask(`/patroni?member=${encodeURIComponent(member.name)}`)));
  statuses = Object.fromEntries(members.flatMap((member, at) =>
    (answers[at].status === "fulfilled" ? [[member.name, answers[at].value]] : [])));
  asking = false;
  draw();
}

// A screen reader announces a stable message, but not one that changes with every poll.
function say(text, aloud) {
  $("freshness").setAttribute("aria-live", aloud ? "polite" : "off");
  if ($("freshness").textContent !== text) $("freshness").textContent = text;
}

// Read the cluster state from the DCS. If it is down, use this member's last view, or at least its own status.
async function currentView() {
  try {
    const seen = await ask("/cluster");
    own = null;
    return seen;
  } catch (error) {
    own = error.message;
    try {
      return await ask("/cluster?view=last");
    } catch {
      const { patroni, role, state, timeline, tags } = await ask("/patroni");
      return { scope: patroni.scope, members: [{ name: patroni.name, role, state, timeline, tags, api_url: location.href }] };
    }
  }
}

async function look() {
  if (looking) return;
  looking = true;
  try {
    const before = cluster;
    cluster = await currentView();
    if (!own) compare(before, cluster);
    seenAt = new Date();
    const changed = !before || before.members.find(leads)?.name !== cluster.members.find(leads)?.name;
    draw();
    if (changed || Date.now() - slowAt >= SLOW_SECONDS * 1000) {
      lookAtMembers();
      await lookSlowly();
    }
    say(own ? `⚠ The store does not answer. ${reached}`
      : `Seen at ${seenAt.toLocaleTimeString()}, every ${LIVE_SECONDS} seconds`, Boolean(own));
  } catch (error) {
    const since = seenAt ? ` What is shown is of ${seenAt.toLocaleString()}.` : "";
    say(`⚠ This member does not answer (${error.message}).${since}`, true);
  } finally {
    looking = false;
  }
}

async function whoAmI() {
  const { patroni, dcs_last_seen: last } = await ask("/patroni");
  reached = last ? `This member last reached it at ${new Date(last * 1000).toLocaleString()}` : "";
  $("member").textContent = patroni.name;
  $("version").textContent = patroni.version;
}

connect(() => cluster, look);
look();
setInterval(() => { if (!document.hidden) look(); }, LIVE_SECONDS * 1000);
document.addEventListener("visibilitychange", () => { if (!document.hidden) look(); });
