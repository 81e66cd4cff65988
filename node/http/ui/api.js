// Requests to the node that serves the console.

import { openDialog } from "./dialog.js";
import { el, field } from "./dom.js";
import { noteTime } from "./format.js";

/** The path under which a proxy serves the node. Mostly empty. */
const PREFIX = new URL("..", import.meta.url).pathname.slice(0, -1);
/** One origin can have several clusters, and none may get the token of another. */
const TOKEN = `rondo-token${PREFIX}`;
/** Longer than any time limit of the node for the requests of the console. */
const PATIENCE_MS = 15_000;

/** A response that is not a success. Its `status` is 0 if there was no response. */
export class Problem extends Error {
  constructor(status, body, headers) {
    const text = body.detail || body.title || `status ${status}`;
    super(`${text}.`);
    Object.assign(this, { status, body, headers });
  }
}

/** Sends a request, and returns its response if that is a success. Asks for an access token when one is needed. */
export async function ask(path, { method = "GET", headers = {}, body } = {}) {
  for (;;) {
    const token = sessionStorage.getItem(TOKEN);
    const sent = new Headers(token ? { ...headers, Authorization: `Bearer ${token}` } : headers);
    // A proxy may normalise the path to that of another key. The node then refuses the request.
    if (path.includes("%2F")) sent.set("X-Rondo-Path", path.split("?")[0]);
    const signal = method === "GET" ? AbortSignal.timeout(PATIENCE_MS) : undefined;
    // Without "omit", the browser would ask for a password itself.
    const options = { method, headers: sent, body, signal, credentials: "omit", cache: "no-store" };
    const response = await fetch(location.origin + PREFIX + path, options).catch(() => {
      throw new Problem(0, { detail: "This node is not responding" });
    });
    noteTime(response.headers.get("Date"));
    if (response.ok) return response;
    const problem = new Problem(response.status, await response.json().catch(() => ({})), response.headers);
    if (response.status !== 401) throw problem;
    if (token === sessionStorage.getItem(TOKEN)) await signIn(token && problem.message);
  }
}

/** Returns the JSON that a GET responds with. */
export const get = async (path) => (await ask(path)).json();

/** Sends a JSON body, and returns the JSON of the response. */
export async function send(method, path, body) {
  const by = path.startsWith("/v1/admin/") ? { "Rondo-By": "the console" } : {};
  const headers = { "Content-Type": "application/json", ...by };
  return (await ask(path, { method, headers, body: JSON.stringify(body) })).json();
}

/** The path of a key under a route such as `kv`. */
export function keyPath(route, bucket, key) {
  if (key === "." || key === "..") throw new Error(`Browsers cannot open the key “${key}”. Use the command line.`);
  return `/v1/${route}/${encodeURIComponent(bucket)}/${encodeURIComponent(key)}`;
}

export const ringPath = (bucket, key) => `/v1/ring?${new URLSearchParams({ bucket, key })}`;

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

export function signOut() {
  sessionStorage.removeItem(TOKEN);
  location.reload();
}

let signingIn;

/** Asks for a token, once for all requests that wait for it. `why` says what was wrong with the last one. */
function signIn(why) {
  signingIn ??= new Promise((resolve) => {
    const token = el("input", { type: "password", autocomplete: "off", required: true, pattern: "\\s*[!-~]+\\s*" });
    const how = el("code", {}, "rondo token create ada --scope read,write,admin");
    const dialog = openDialog({
      title: "This cluster requires an access token",
      content: [
        why && el("p", { class: "bad" }, why),
        field("Token", token),
        el("p", { class: "note" }, "The token is stored only in this tab. To create one, run ", how),
      ],
      action: "Sign in",
      isRequired: true,
      run: () => sessionStorage.setItem(TOKEN, token.value.trim()),
    });
    dialog.addEventListener("close", () => {
      signingIn = undefined;
      resolve();
    });
  });
  return signingIn;
}
