// A page follows some routes of the API for as long as it is shown.

import { get, hasToken, signOut } from "./api.js";
import { badge, button, el, patch } from "./dom.js";
import { colour } from "./members.js";

/** Gossip needs three seconds to find that a member is down. The page adds at most this. */
const CLUSTER_MS = 500;
const RETRY_MS = 1000;
const TONES = { healthy: "good", degraded: "warn", unavailable: "bad" };

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export class Page {
  /** The element that the page fills. */
  place = el("div");
  /** The last answer of each source. */
  state = {};
  #isOpen = true;
  #sources = {};
  #draw;
  /** The last answers as text, and the messages of the sources that fail. */
  #texts = new Map();
  #troubles = new Map();

  /** `query` has the parameters in the address. */
  constructor(query) {
    this.query = query;
  }

  get isOpen() {
    return this.#isOpen;
  }

  close() {
    this.#isOpen = false;
  }

  /**
   * Calls `draw` with the answers of all sources, and again whenever one changes. `cluster` is always among them.
   * A source has a `path` or a function for it, and a pause in `ms`. The first drawing does not wait for a `late` one.
   * Each source has its own pace, so that a slow one does not hold back the others.
   */
  async follow(sources = {}, draw = () => {}) {
    this.#sources = { cluster: { path: "/v1/cluster", ms: CLUSTER_MS }, ...sources };
    const names = Object.keys(this.#sources);
    const early = names.filter((name) => !this.#sources[name].late);
    while (this.#isOpen && !(await Promise.all(early.map((name) => this.reload(name)))).every(Boolean)) {
      await pause(RETRY_MS);
    }
    if (!this.#isOpen) return;
    this.#draw = draw;
    draw(this.state);
    names.forEach((name) => this.#poll(name));
  }

  async #poll(name) {
    const { ms, late } = this.#sources[name];
    await pause(late ? 0 : ms);
    while (this.#isOpen) {
      const isLoaded = !document.hidden && (await this.reload(name));
      await pause(isLoaded ? ms : RETRY_MS);
    }
  }

  /** Asks a source now. Returns false if it fails. */
  async reload(name) {
    const source = this.#sources[name];
    const path = typeof source.path === "function" ? source.path : () => source.path;
    const asked = path();
    const [answer, error] = await get(asked).then(
      (found) => [found],
      (failure) => [undefined, failure],
    );
    if (!this.#isOpen || asked !== path()) return true;
    this.#noteTrouble(name, error);
    if (answer) this.#take(name, answer);
    return !error;
  }

  #take(name, answer) {
    const text = JSON.stringify(answer);
    if (this.#texts.get(name) === text) return;
    this.#texts.set(name, text);
    this.state[name] = answer;
    if (name === "cluster") showStanding(answer);
    this.#draw?.(this.state);
  }

  #noteTrouble(name, error) {
    if (error) this.#troubles.set(name, `${error.message} Retrying…`);
    else this.#troubles.delete(name);
    const [first = ""] = this.#troubles.values();
    patch(document.querySelector("#trouble"), first);
    document.body.classList.toggle("stale", this.#troubles.has("cluster"));
  }
}

/** Shows the health in the header of every page. */
function showStanding({ health, insecure, members }) {
  // Colours are given in the order of the names, so that all pages and tabs agree on them.
  members.forEach(({ name }) => colour(name));
  patch(
    document.querySelector("#standing"),
    el("a", { href: "#home", class: "health", "data-key": health }, badge(health, TONES[health])),
    insecure.length > 0 && badge("insecure", "warn", `This node is open to the network without ${insecure.join(", ")}`),
    hasToken() && button("Sign out", signOut, { class: "quiet" }),
  );
}

/** The address of a page. The parameters are an object or pairs. Those without a value are left out. */
export function address(name, parameters = {}) {
  const pairs = Array.isArray(parameters) ? parameters : Object.entries(parameters);
  const query = new URLSearchParams(pairs.filter(([, value]) => value)).toString();
  return query ? `#${name}?${query}` : `#${name}`;
}

/** Links to the buckets, to this bucket, and to each folder of a name. The rest of the name follows as text. */
export function folderLinks(bucket, name) {
  const parts = name.split("/");
  const link = (text, prefix) => [" / ", el("a", { href: address("data", { bucket, prefix }) }, text)];
  const folders = parts.slice(0, -1).map((part, at) => link(part || "(empty)", `${parts.slice(0, at + 1).join("/")}/`));
  return [el("a", { href: "#data" }, "Data"), link(bucket), folders, parts.at(-1) && ` / ${parts.at(-1)}`];
}
