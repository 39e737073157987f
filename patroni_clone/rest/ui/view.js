// Builds DOM elements from API responses. Strings are never parsed as HTML, because names and states are untrusted.

export function el(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element[`on${name}`] = value;
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, value);
  }
  element.append(...children.filter((child) => child !== null && child !== undefined));
  return element;
}

// Update only the nodes that differ. Unchanged nodes keep the focus, the selection and a click in progress, and a
// screen reader does not announce them again.
export function show(id, content, ...nodes) {
  const place = document.getElementById(id);
  const key = JSON.stringify(content);
  if (place.dataset.shown === key) return;
  const open = [...place.querySelectorAll("details[open][data-key]")].map((one) => one.dataset.key);
  const focused = place.contains(document.activeElement) ? document.activeElement.dataset.key : null;
  place.dataset.shown = key;
  renew(place, nodes.map((node) => (typeof node === "string" ? document.createTextNode(node) : node)));
  for (const one of place.querySelectorAll("details[data-key]")) if (open.includes(one.dataset.key)) one.open = true;
  if (focused && !place.contains(document.activeElement)) place.querySelector(`[data-key="${CSS.escape(focused)}"]`)?.focus();
}

const same = (old, fresh) => old.nodeName === fresh.nodeName && old.dataset?.key === fresh.dataset?.key;

function renew(place, nodes) {
  let next = place.firstChild;
  for (const fresh of nodes) {
    let old = next;
    while (old && !same(old, fresh)) old = old.nextSibling;
    if (!old) {
      place.insertBefore(fresh, next);
      continue;
    }
    while (next !== old) next = remove(next);
    next = old.nextSibling;
    adopt(old, fresh);
  }
  while (next) next = remove(next);
}

function remove(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function adopt(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes]) if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  old.onclick = fresh.onclick;
  renew(old, [...fresh.childNodes]);
}

const ROLES = {
  leader: "★ leader",
  standby_leader: "☆ leader of a standby cluster",
  sync_standby: "⇄ synchronous standby",
  quorum_standby: "⇄ standby of the quorum",
  replica: "→ replica",
  primary: "primary",
};

export function bytes(number) {
  if (typeof number !== "number") return String(number ?? "unknown");
  const units = ["B", "kB", "MB", "GB", "TB"];
  let value = number, unit = 0;
  while (value >= 1024 && unit < units.length - 1) { value /= 1024; unit += 1; }
  return `${unit ? value.toFixed(1) : value} ${units[unit]}`;
}

export function plain(value) {
  return value === null || value === undefined ? "–" : typeof value === "object" ? JSON.stringify(value) : String(value);
}

function pairs(facts, kind = "") {
  const shown = facts.filter(([, value]) => value !== undefined && value !== null);
  const wrap = (name, value) => (kind ? [el("dt", {}, name), el("dd", {}, value)]
    : [el("div", {}, el("dt", {}, name), el("dd", {}, value))]);
  return el("dl", kind ? { class: kind } : {}, ...shown.flatMap(([name, value]) => wrap(name, plain(value))));
}

export function leads(member) {
  return member.role === "leader" || member.role === "standby_leader";
}

export function healthy(member, status) {
  return !status?.unable && (["running", "streaming"].includes(member.state)
    || (!leads(member) && member.state === "in archive recovery"));
}

function notes(member, status) {
  const found = [];
  if (status?.unable) found.push(`Cannot serve, although it runs: ${plain(status.unable.why)}`);
  else if (status?.doubtful) found.push(`May be unable to serve: ${plain(status.doubtful.why)}`);
  if (member.pending_restart) {
    const reasons = Object.entries(member.pending_restart_reason ?? {});
    found.push(`Restart pending: ${reasons.length ? reasons.map(([name, change]) =>
      `${name} ${plain(change.old_value)} → ${plain(change.new_value)}`).join(", ") : "parameters have changed"}`);
  }
  if (member.scheduled_restart) found.push(`Restart scheduled at ${plain(member.scheduled_restart.schedule)}`);
  if (!healthy(member)) found.push(`Needs attention: ${plain(member.state)}`);
  return found.map((text) => el("p", { class: "notice" }, text));
}

function progressOf(progress) {
  if (!progress || typeof progress !== "object") return null;
  const { percent } = progress;
  const bar = typeof percent === "number" ? el("progress", { max: 100, value: percent, "aria-label": "progress" }) : null;
  const shown = Object.entries(progress).map(([name, value]) => [name, name.startsWith("bytes") ? bytes(value) : value]);
  return el("div", { class: "progress" }, bar, pairs(shown, "long"));
}

// Link to a member's own page, unless it runs Patroni, which has none. The URL that a member publishes is not trusted
// to be a web address.
function link(member, status) {
  if (status && !status.patroni?.release) return null;
  const origin = URL.canParse(member.api_url) ? new URL(member.api_url).origin : "null";
  return /^https?:/.test(origin) ? el("a", { href: `${origin}/ui` }, `Page of ${member.name}`) : null;
}

function card(member, status, actions) {
  const details = el("details", { "data-key": `status ${member.name}` }, el("summary", {}, "Status of this member"),
    status ? pairs(Object.entries(status), "long") : el("p", {}, "It has given no answer yet."));
  return el("article", {
    class: `member ${leads(member) ? "leads" : ""} ${healthy(member, status) ? "" : "troubled"}`,
    "data-member": member.name, "data-role": member.role, "data-state": member.state,
  },
  el("h3", {}, el("span", {}, member.name), el("span", { class: "role" }, ROLES[member.role] ?? member.role)),
  ...notes(member, status),
  progressOf(status?.progress ?? member.progress),
  pairs([
    ["State", member.state],
    ["Timeline", member.timeline],
    ["Address", member.host && `${member.host}:${member.port}`],
    ["Lag in replay", leads(member) ? undefined : bytes(member.replay_lag ?? member.lag)],
    ["Lag in receive", leads(member) ? undefined : bytes(member.receive_lag ?? member.lag)],
    ["Tags", member.tags && Object.entries(member.tags).map(([key, value]) => `${key}: ${plain(value)}`).join(", ")],
  ]),
  details,
  el("div", { class: "row" }, ...actions.map(([label, act]) => el("button", {
    type: "button", "data-key": `${label} ${member.name}`, "aria-label": `${label} ${member.name}`, click: act }, label)),
  link(member, status)));
}

// The replication tree. The leader is the root, and a member that names no other upstream is its child.
export function topology(members, statuses, actionsOf) {
  const names = new Set(members.map((member) => member.name));
  const leader = members.find(leads)?.name;
  const upstream = (member) => {
    const wanted = member.tags?.replicatefrom;
    if (leads(member)) return null;
    return wanted !== member.name && names.has(wanted) ? wanted : leader ?? null;
  };
  const place = (member, followers) => el("li", { "data-key": `member ${member.name}` },
    card(member, statuses[member.name], actionsOf(member)), followers);
  const drawn = new Set();
  const below = (parent) => {
    const found = members.filter((member) => !drawn.has(member.name) && upstream(member) === parent);
    found.forEach((member) => drawn.add(member.name));
    return found.length ? el("ul", { class: "tree" }, ...found.map((member) => place(member, below(member.name)))) : null;
  };
  const tree = [below(null)];
  const left = members.filter((member) => !drawn.has(member.name));  // These replicate from each other in a cycle.
  if (left.length) tree.push(el("ul", { class: "tree" }, ...left.map((member) => place(member, null))));
  return tree.filter(Boolean);
}

export function leadership(explanation) {
  const { candidates, guarantees, awaited } = explanation;
  const rows = candidates.map((one) => el("tr", {}, el("th", { scope: "row" }, one.name),
    el("td", {}, one.able ? (one.stale ? "only with loss" : "✓ yes") : one.yields_to ? `would yield to ${one.yields_to}` : "✗ no"),
    el("td", {}, one.lag_bytes === null ? "unknown" : bytes(one.lag_bytes)),
    el("td", {}, one.reasons.map((reason) => reason.text).join("; ") || "every test is passed")));
  return [
    el("p", { id: "why" }, explanation.why),
    ...(explanation.trouble ?? []).map((text) => el("p", { class: "notice" }, text)),
    el("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Candidates" }, el("table", {},
      el("thead", {}, el("tr", {}, ...["Member", "Could take over", "Behind the leader", "Because"].map((name) =>
        el("th", { scope: "col" }, name)))), el("tbody", {}, ...rows))),
    el("ul", {}, ...guarantees.texts.map((text) => el("li", {}, text))),
    awaited.length ? el("p", {}, `Awaited: ${awaited.join("; ")}`) : null,
  ].filter(Boolean);
}

export function timelines(lines) {
  if (!lines.length) return el("p", {}, "The cluster is on its first timeline.");
  const head = ["Timeline", "Ended at (bytes)", "Reason", "When", "New leader"];
  return el("table", {},
    el("thead", {}, el("tr", {}, ...head.map((name) => el("th", { scope: "col" }, name)))),
    el("tbody", {}, ...[...lines].reverse().map((line) =>
      el("tr", {}, ...head.map((_, column) => el("td", {}, plain(line[column])))))));
}
