// Sends requests to the member that served the page.

const READ_SECONDS = 10, PING_SECONDS = 4;
let answeredAt = 0;
let authorization = null;  // The password is kept only in memory, so it is lost when the page is closed.

export function setCredentials(user, password) {
  const raw = new TextEncoder().encode(`${user}:${password}`);
  authorization = user ? `Basic ${btoa(String.fromCharCode(...raw))}` : null;
}

// Use an absolute URL, because the page's URL may contain a user and a password, which fetch() refuses.
const here = (path) => location.origin + path;

export const forMember = (path, name) => `${path}?member=${encodeURIComponent(name)}`;

// Return the message of a response. An error page has it in its last paragraph.
async function messageOf(answer) {
  const text = await answer.text();
  if (!/html.*charset/.test(answer.headers.get("Content-Type") ?? "")) return text;
  const paragraphs = new DOMParser().parseFromString(text, "text/html").querySelectorAll("p");
  return ([...paragraphs].at(-1)?.textContent ?? "").trim().replace(/^(Detail|Error code explanation): /, "");
}

async function get(path, seconds, headers = {}) {
  try {
    const answer = await fetch(here(path), { cache: "no-store", headers, signal: AbortSignal.timeout(seconds * 1000) });
    answeredAt = performance.now();
    return answer;
  } catch (error) {
    throw new Error(error.name === "TimeoutError" ? `no response within ${seconds} s` : "the connection failed");
  }
}

// Throw an error if the member does not respond. Any response counts, because this request may wait behind others.
export async function ping() {
  const began = performance.now();
  await get("/liveness", PING_SECONDS).catch((error) => {
    if (answeredAt < began) throw error;
  });
}

// Return a JSON document. The error that is thrown otherwise has a `status` only if there was a response.
export async function read(path, seconds = READ_SECONDS, headers = {}) {
  const answer = await get(path, seconds, headers);
  if (answer.ok) return answer.json();
  throw Object.assign(new Error(`GET ${path} returned status ${answer.status}`), { status: answer.status });
}

// Like read(), but with the entered credentials, without which secrets are hidden.
export const readWithSecrets = (path) => read(path, READ_SECONDS, authorization ? { Authorization: authorization } : {});

// Send the browser's own credentials (login, cookies, certificates) only if a proxy or TLS requires them for reading.
// Otherwise the browser would prompt for the API's password, and remember it after this page is closed.
async function browserCredentials() {
  try {
    const { status } = await fetch(here("/liveness"),
      { credentials: "omit", cache: "no-store", redirect: "manual", signal: AbortSignal.timeout(READ_SECONDS * 1000) });
    return status === 200 || status === 503 ? "omit" : "same-origin";
  } catch {
    return "same-origin";
  }
}

// Send a request with the entered credentials, and return the status and the message of the response.
export async function send(method, path, body) {
  const credentials = await browserCredentials();
  const options = {
    method,
    cache: "no-store",
    headers: { "X-Patroni-Page": "1", ...(authorization ? { Authorization: authorization } : {}) },
    body: body === undefined ? undefined : JSON.stringify(body),
    signal: method === "GET" ? AbortSignal.timeout(READ_SECONDS * 1000) : undefined,
  };
  let answer = await fetch(here(path), { ...options, credentials });
  let text = await messageOf(answer);
  if (answer.status === 403 && text === "client certificate required") {  // Only changes require one.
    answer = await fetch(here(path), { ...options, credentials: "same-origin" });
    text = await messageOf(answer);
  }
  const remarks = JSON.parse(answer.headers.get("Patroni-Remarks") ?? "[]");
  return { ok: answer.ok, status: answer.status, text, remarks };
}
