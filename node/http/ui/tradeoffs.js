// N, R and W: what they promise, and what they cost in this cluster.

import { get, send } from "./api.js";
import { attempt, openDialog, tell } from "./dialog.js";
import { badge, button, card, el, field, patch, svg } from "./dom.js";
import { count } from "./format.js";
import { AGES_MS, freshness, measure, waits } from "./measured.js";

const N_MAX = 7;

export async function tradeoffs(page) {
  const defaultN = (await get("/v1/cluster")).n;
  const majority = Math.floor(defaultN / 2) + 1;
  const redraw = () => draw(page.state);
  const n = slider("N", "replicas per key (replication factor)", defaultN, () => {
    redraw();
    page.reload("staleness");
  });
  const r = slider("R", "replicas a read waits for", majority, redraw);
  const w = slider("W", "replicas a write waits for", majority, redraw);
  const age = slider("Age", "time between the write and the read", AGES_MS.indexOf(10), redraw);
  const [picture, promised, latencies, fresh] = [el("div"), el("div"), el("div"), el("div")];
  const quorum = () => ({ n: n.value(), r: r.value(), w: w.value() });

  function draw({ cluster, nodes, staleness }) {
    n.show(1, Math.min(N_MAX, cluster.members.length));
    [r, w].forEach((each) => each.show(1, n.value()));
    age.show(0, AGES_MS.length - 1, (place) => `${AGES_MS[place]} ms`);
    const measured = staleness?.n === n.value() ? staleness : undefined;
    patch(picture, overlap(quorum()));
    patch(promised, promises(quorum()));
    patch(latencies, waits(quorum(), measured, nodes.traffic));
    patch(fresh, freshness(quorum(), measured, age.value()));
  }

  const sources = {
    nodes: { path: "/v1/nodes", ms: 2000 },
    staleness: { path: () => `/v1/staleness?n=${n.value()}`, ms: 2000, late: true },
  };
  await page.follow(sources, draw);
  const apply = button("Apply to a bucket", () => applyToBucket(quorum()));
  page.place.append(
    el(
      "div",
      { class: "title" },
      el("h1", {}, "Trade-offs"),
      el("div", { class: "buttons" }, measureButton(page, n), apply),
    ),
    el(
      "div",
      { class: "halves" },
      card("Settings", n.element, r.element, w.element, picture),
      card("Guarantees", promised),
      card("Latency in this cluster", latencies),
      card("Read freshness in this cluster", fresh, age.element),
    ),
  );
}

function slider(name, meaning, initial, oninput) {
  const input = el("input", { type: "range", min: 0, max: 100, value: initial, oninput });
  const shown = el("b", { "aria-hidden": "true" });
  const value = () => Number(input.value);
  const show = (min, max, text = String) => {
    Object.assign(input, { min, max });
    input.ariaValueText = text(value());
    patch(shown, text(value()));
  };
  const label = el("span", {}, el("b", {}, name), " ", el("span", { class: "note" }, meaning));
  return { value, show, element: el("label", { class: "slider" }, label, input, shown) };
}

/** The worst case: the write reaches the copies at one end, and the read asks those at the other end. */
function overlap({ n, r, w }) {
  const [step, left] = [62, 220 - 31 * n];
  const span = (kind, from, length, y, text) =>
    svg(
      "g",
      { class: kind },
      svg("rect", { x: left + from * step + 3, y: y.box, width: length * step - 6, height: 60, rx: 14 }),
      svg("text", { x: left + (from + length / 2) * step, y: y.text }, text),
    );
  const copy = (_, place) =>
    svg("circle", { cx: left + (place + 0.5) * step, cy: 62, r: 17, class: place < w ? "written" : "" });
  const label = `In the worst case, a read and a write overlap in ${count(Math.max(r + w - n, 0), "replica")}`;
  return [
    svg(
      "svg",
      { class: "overlap", viewBox: "0 0 440 124", role: "img", "aria-label": label },
      span("write", 0, w, { box: 26, text: 14 }, "write"),
      span("read", n - r, r, { box: 38, text: 112 }, "read"),
      Array.from({ length: n }, copy),
    ),
    el("p", { class: "note" }, `${label}.`),
  ];
}

function promises({ n, r, w }) {
  const promise = (holds, title, text) =>
    el("li", {}, badge(holds ? "yes" : "no", holds ? "good" : "warn"), el("b", {}, title), el("span", {}, text));
  const down = (spare) => (spare ? `${spare} of ${n} replicas can be down.` : "Every replica must respond.");
  const overlaps = r + w > n;
  return el(
    "ul",
    { class: "promises" },
    promise(
      overlaps,
      "A read sees every acknowledged write",
      overlaps
        ? "R + W > N, so strict read and write quorums always overlap."
        : "R + W ≤ N, so a read can miss the latest write.",
    ),
    promise(
      w > 1,
      "A write survives the loss of a disk",
      `With fsync, a write reaches ${count(w, "disk")} before it is acknowledged.`,
    ),
    promise(w < n, "Writes stay available when a replica is down", down(n - w)),
    promise(r < n, "Reads stay available when a replica is down", down(n - r)),
  );
}

function measureButton(page, n) {
  const run = attempt(async () => {
    start.disabled = true;
    tell("Sending test traffic to the rondo-probe bucket. The test keys expire after a minute.");
    await measure(page.state.nodes.answered_by, n.value()).finally(() => (start.disabled = false));
    await page.reload("staleness");
  });
  const start = button("Send test traffic", run);
  return start;
}

/** What a bucket has now, and which promises its other properties break. */
function effectOn(bucket) {
  if (!bucket) return [];
  const warnings = [
    bucket.quorum === "sloppy" && "This bucket uses sloppy quorums: reads can miss writes while a replica is down.",
    bucket.durability === "interval" && "This bucket acknowledges writes before they reach the disk.",
  ];
  const now = `Current settings: N=${bucket.n}, R=${bucket.r ?? "quorum"}, W=${bucket.w ?? "quorum"}.`;
  const shown = warnings.filter(Boolean).map((text) => el("p", { class: "bad" }, text));
  return [el("p", {}, `${now} Changing N adds or removes replicas of the data.`), ...shown];
}

function applyToBucket({ n, r, w }) {
  const bucket = el("input", { required: true });
  const run = async () => {
    await send("PUT", `/v1/buckets/${encodeURIComponent(bucket.value)}`, { n, r, w });
    tell(`${bucket.value} now uses N=${n}, R=${r}, W=${w}.`);
  };
  const effect = el("div", { class: "plan", "aria-live": "polite" });
  bucket.addEventListener("input", async () => {
    const name = bucket.value;
    const read = name ? get(`/v1/buckets/${encodeURIComponent(name)}`) : Promise.resolve();
    const shown = await read.then(effectOn, (error) => [el("p", { class: "bad" }, error.message)]);
    if (name === bucket.value) effect.replaceChildren(...shown);
  });
  const content = [field("Bucket", bucket, "Individual requests can still override R and W."), effect];
  openDialog({ title: `Apply N=${n}, R=${r}, W=${w}`, content, action: "Apply", run });
}
