// What the node has measured about quorums: how long requests wait, and how fresh reads are (`/v1/staleness`).

import { ask, get, ringPath } from "./api.js";
import { bar, el, empty, svg } from "./dom.js";
import { latency, number } from "./format.js";

/** The ages of a write for which the node estimates. */
export const AGES_MS = [0, 1, 2, 5, 10, 25, 50, 100, 250, 1000];
const PROBE_BUCKET = "rondo-probe";
/** Test traffic uses few keys, so that it meets the same replicas often enough in a large cluster. */
const [PROBE_KEYS, CANDIDATES_MAX, ROUND_WRITES, ROUNDS_MAX] = [4, 400, 1100, 8];

function tooFew(staleness) {
  if (!staleness) return empty("…");
  const { samples, samples_needed: needed } = staleness;
  const measured = `This node has measured ${number(samples)} of the ${number(needed)} writes needed for an estimate. `;
  return empty(`${measured}Wait for client traffic, or send test traffic.`);
}

/** The waits for each R and W, with the chosen ones marked, and the latency of the real requests. */
export function waits({ r, w }, staleness, { reads, writes }) {
  const both = ({ p50_ms: p50, p99_ms: p99 }) => `p50 ${latency(p50)}, p99 ${latency(p99)}`;
  const all = staleness?.waits ?? [];
  const longest = Math.max(...all.flatMap(({ read, write }) => [read?.p50_ms ?? 0, write.p50_ms]));
  const row =
    (letter, chosen, kind) =>
    ({ replicas, [kind]: wait }) => {
      const text = wait?.p99_ms === 0 ? "local, no network" : both(wait ?? {});
      return el(
        "li",
        { "aria-current": replicas === chosen && "true", class: kind },
        el("span", {}, `${letter} = ${replicas}`),
        bar(wait?.p50_ms / longest, "var(--line-colour)"),
        el("span", {}, text),
      );
    };
  const list = el("ul", { class: "waits" }, all.map(row("R", r, "read")), all.map(row("W", w, "write")));
  return [
    el("p", { class: "note" }, "How long a request waits for its quorum, based on measured replica response times."),
    el(
      "div",
      { class: "waits-frame", tabindex: 0, role: "group", "aria-label": "Waits" },
      all.length ? list : tooFew(staleness),
    ),
    el("p", { class: "note line" }, `Current read latency: ${both(reads)}`),
    el("p", { class: "note line" }, `Current write latency: ${both(writes)}`),
  ];
}

/** The sentence for an age, which is a place in `AGES_MS`, and the curve over all ages. */
export function freshness({ n, r, w }, staleness, age) {
  const isCertain = r + w > n;
  const estimate = staleness?.estimates.find((each) => each.r === r && each.w === w);
  const shares = isCertain ? AGES_MS.map(() => 1) : estimate?.p_consistent.map(({ p }) => p);
  if (!shares) return el("div", { class: "fresh" }, tooFew(staleness));
  const estimated = shares[age] > 0.9999 ? "more than 99.99" : Number((100 * shares[age]).toFixed(2));
  const sentence = [
    `A read at R=${r}, ${AGES_MS[age]} ms after a write at W=${w}, is `,
    isCertain ? [el("b", {}, "always"), " fresh"] : ["fresh ", el("b", {}, `${estimated} %`), " of the time"],
    ".",
  ];
  return el(
    "div",
    { class: "fresh" },
    el("p", { class: "sentence" }, el("span", { "data-key": [r, w, age, estimated] }, sentence)),
    curve(shares, age),
  );
}

function curve(shares, age) {
  const [x, y] = [(place) => 52 + place * 42, (share) => 112 - 100 * share];
  const line = `M${shares.map((share, place) => `${x(place)} ${y(share).toFixed(1)}`).join("L")}`;
  const level = (share) => [
    svg("path", { class: "grid-line", d: `M${x(0)} ${y(share)}H${x(9)}` }),
    svg("text", { x: 22, y: y(share) }, `${100 * share} %`),
  ];
  return svg(
    "svg",
    { class: "curve", viewBox: "0 0 450 138", role: "img", "aria-label": "Fresh reads by age, in ms" },
    [0, 0.5, 1].map(level),
    AGES_MS.map((ms, place) => svg("text", { x: x(place), y: 128 }, ms)),
    svg("path", { class: "area", d: `${line}V${y(0)}H${x(0)}Z` }),
    svg("path", { class: "line", d: line }),
    svg("circle", { cx: x(age), cy: y(shares[age]), r: 5 }),
  );
}

/** Writes and reads through the node with this name, until it has enough samples for this N. */
export async function measure(node, n) {
  const keys = await ownedKeys(node);
  const line = (fields) => (_, index) =>
    JSON.stringify({ bucket: PROBE_BUCKET, key: keys[index % keys.length], ...fields });
  const lines = [
    ...Array.from({ length: ROUND_WRITES }, line({ op: "put", text: "probe", ttl: 60 })),
    ...Array.from({ length: ROUND_WRITES / 2 }, line({ op: "get", r: "all" })),
  ];
  for (let round = 0; round < ROUNDS_MAX; round++) {
    const headers = { "Content-Type": "application/x-ndjson" };
    const answers = await (await ask("/v1/batch", { method: "POST", headers, body: lines.join("\n") })).text();
    const { error } = JSON.parse(answers.split("\n", 1)[0]);
    if (error) throw new Error(`${error.detail}.`);
    if ((await get(`/v1/staleness?n=${n}`)).estimates.length) return;
  }
}

/** A node measures only the writes that it coordinates, and these are the writes of keys that it owns. */
async function ownedKeys(node) {
  const keys = [];
  for (let number = 0; number < CANDIDATES_MAX && keys.length < PROBE_KEYS; number++) {
    const { owners } = await get(ringPath(PROBE_BUCKET, `probe-${number}`));
    if (owners.some(({ name }) => name === node)) keys.push(`probe-${number}`);
  }
  if (!keys.length) throw new Error("This node owns too few keys. Open the console on another node.");
  return keys;
}
