// The confirmation dialog, the password prompt, and the message that reports the outcome of an action.

import { $, el, show, symbol } from "./dom.js";
import { sentence } from "./format.js";
import { send, setCredentials } from "./requests.js";

const OUTCOMES = { good: "✓", bad: "✖", busy: "…", warning: "▲" };

export function report(tone, text) {
  const dismiss = el("button", { type: "button", click: () => show("outcome") }, "Dismiss");
  show("outcome", el("div", { class: `notice ${tone}` }, el("p", {}, symbol(OUTCOMES[tone]), text), dismiss));
  $("outcome").scrollIntoView({ block: "nearest" });
}

export function field(label, name, attributes = {}) {
  const input = el("input", { name, ...attributes });
  return attributes.type === "checkbox" ? el("label", { class: "check" }, input, label) : el("label", {}, label, input);
}

// Show a dialog, and return the values of its fields, or null if the user cancels. `risk` says what the action can
// cost. With `dangerous`, the dialog is red and the focus starts on Cancel, so that Enter does not confirm it.
export function confirm({ title, button, risk, dangerous = false }, ...content) {
  const dialog = $("dialog");
  if (dialog.open) return Promise.resolve(null);  // After a double click, one confirmation must not start two actions.
  const warning = risk && el("p", { id: "risk", class: `notice ${dangerous ? "bad" : "warning"}` },
    el("strong", {}, symbol("⚠"), dangerous ? "Danger: " : "Caution: "), risk);
  $("dialog-title").textContent = title;
  $("dialog-body").replaceChildren(...[warning, ...content].filter(Boolean));
  $("confirm").textContent = button;
  $("confirm").className = dangerous ? "danger solid" : "solid";
  dialog.className = dangerous ? "danger" : "";
  dialog.returnValue = "cancel";
  dialog.showModal();
  if (dangerous) $("cancel").focus();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      const fields = [...dialog.querySelectorAll("input, select, textarea")];
      const values = fields.map((one) => [one.name, one.type === "checkbox" ? one.checked : one.value]);
      $("dialog-body").replaceChildren();  // This also removes a password from the document.
      resolve(dialog.returnValue === "confirm" ? Object.fromEntries(values) : null);
    }, { once: true });
  });
}

function signOut() {
  setCredentials(null);
  show("user");
}

// Send a request, and ask for the password for as long as it is refused with status 401. Return the response, or null
// if the user cancels.
export async function sendWithPassword(method, path, body) {
  let answer = await send(method, path, body), user = "";
  while (answer.status === 401) {
    signOut();
    const given = await confirm({ title: "Sign in", button: "Sign in" },
      user && el("p", { class: "notice bad", role: "alert" }, symbol("✖"), "The user name or the password is wrong."),
      el("p", {}, "Actions require the user name and password from ", el("code", {}, "restapi.authentication"),
        ". The page keeps them until you close or reload it."),
      field("User name", "user", { value: user, required: true, autocomplete: "username", spellcheck: "false", autocapitalize: "none" }),
      field("Password", "password", { type: "password", autocomplete: "current-password", autofocus: Boolean(user) }));
    if (!given) return null;
    user = given.user;
    setCredentials(user, given.password);
    answer = await send(method, path, body);
  }
  if (user) show("user", `Signed in as ${user} `, el("button", { type: "button", id: "sign-out", click: signOut }, "Sign out"));
  return answer;
}

// Return true if this client may change the cluster. Ask for the password first if the REST API requires one.
export async function authorize() {
  const answer = await sendWithPassword("GET", "/access");
  if (answer?.status === 403) {
    report("bad", `This browser may not change the cluster: ${sentence(answer.text)} `
      + "Check restapi.allowlist and restapi.verify_client.");
  }
  return answer !== null && answer.status !== 403;
}
