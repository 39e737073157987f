// The editor of the dynamic configuration. It keeps the user's text until the change has been applied or cancelled.

import { confirm, report } from "./dialog.js";
import { el } from "./dom.js";
import { sentence } from "./format.js";
import { ofAnswer, ofDcs } from "./obstacles.js";
import { readWithSecrets, send } from "./requests.js";
import { snapshot } from "./sources.js";

const readConfiguration = () => readWithSecrets("/config?view=current");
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

// Return the values of the difference `theirs` that the difference `ours` would overwrite, as "key = value".
function conflicts(ours, theirs, prefix = "") {
  return Object.keys(ours).filter((key) => Object.hasOwn(theirs, key)).flatMap((key) => {
    if (isObject(ours[key]) && isObject(theirs[key])) return conflicts(ours[key], theirs[key], `${prefix}${key}.`);
    const value = JSON.stringify(theirs[key]);
    return value === JSON.stringify(ours[key]) ? [] : [`${prefix}${key} = ${value}`];
  });
}

function parse(text) {
  try {
    const value = JSON.parse(text);
    return isObject(value) ? { value } : { problem: "The configuration must be a JSON object, enclosed in { and }." };
  } catch (error) {
    return { problem: `The text is not valid JSON: ${sentence(error.message)}` };
  }
}

// Apply a change, or return why that has failed. `known.current` is the configuration of which the user knows.
async function apply(change, known) {
  const current = await readConfiguration(), overwritten = conflicts(change, difference(known.current, current));
  known.current = current;
  if (overwritten.length) {
    return `Nothing was changed, because another client has meanwhile set ${overwritten.join(", ")}. `
      + "If you apply your text again, it overwrites that.";
  }
  const answer = await send("PATCH", "/config", change);
  if (!answer.ok) return `The change was not applied: ${ofAnswer(answer)}`;
  const done = `Done: The configuration was changed (${Object.keys(change).join(", ")})`;
  report(answer.remarks.length ? "warning" : "good", [done, ...answer.remarks].map(sentence).join(" "));
}

export async function editConfiguration() {
  const before = await readConfiguration(), known = { current: before };
  const risk = "All members apply these changes within seconds. A value of null removes the key.";
  let text = JSON.stringify(before, null, 2), problem;
  for (;;) {
    const given = await confirm({ title: "Edit the dynamic configuration", button: "Review the changes" },
      problem && el("p", { class: "notice bad", role: "alert" }, problem),
      el("label", {}, "Configuration as JSON", el("textarea", { name: "text", spellcheck: "false" }, text)));
    if (!given) return;
    const parsed = parse(given.text);
    [text, problem] = [given.text, parsed.problem];
    if (problem) continue;
    const change = difference(before, parsed.value);
    if (!Object.keys(change).length) return report("good", "The configuration is unchanged.");
    const question = { title: "Apply these changes?", button: "Apply", risk, obstacle: () => ofDcs(snapshot()) };
    if (!await confirm(question, el("pre", {}, JSON.stringify(change, null, 2)))) continue;
    problem = await apply(change, known).catch((error) => `The change may not have been applied: ${sentence(error.message)}`);
    if (!problem) return;
  }
}
