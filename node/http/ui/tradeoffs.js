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
  const n = slider("N", "copies of each key", defaultN, () => {
    redraw();
    page.reload("staleness");
  });
  const r = slider("R", "copies that a read waits for", majority, redraw);
  const w = slider("W", "copies that a write waits for", majority, redraw);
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
  const apply = button("Use for a bucket", () => applyToBucket(quorum()));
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
      card("Choose", n.element, r.element, w.element, picture),
      card("What that promises", promised),
      card("What it costs here", latencies),
      card("How fresh reads are here", fresh, age.element),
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
  const label = `At worst, a read and a write share ${count(Math.max(r + w - n, 0), "copy", "copies")}`;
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
  const down = (spare) => (spare ? `${spare} of the ${n} owners may be down.` : "Every owner has to answer.");
  const overlaps = r + w > n;
  return el(
    "ul",
    { class: "promises" },
    promise(
      overlaps,
      "A read sees every acknowledged write",
      overlaps
        ? "R + W is more than N, so strict quorums always share a copy."
        : "R + W is at most N, so they can miss each other.",
    ),
    promise(w > 1, "A write survives the loss of a disk", `With fsync, it is on ${count(w, "disk")} at its response.`),
    promise(w < n, "Writes go on when an owner is down", down(n - w)),
    promise(r < n, "Reads go on when an owner is down", down(n - r)),
  );
}

function measureButton(page, n) {
  const run = attempt(async () => {
    start.disabled = true;
    tell("Test traffic is on its way to the bucket rondo-probe. Its keys expire after a minute.");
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
    bucket.quorum === "sloppy" && "Its quorums are sloppy: while an owner is down, a read can miss a write.",
    bucket.durability === "interval" && "It acknowledges writes before they are on disk.",
  ];
  const now = `It has N ${bucket.n}, R ${bucket.r ?? "quorum"} and W ${bucket.w ?? "quorum"} now.`;
  const shown = warnings.filter(Boolean).map((text) => el("p", { class: "bad" }, text));
  return [el("p", {}, `${now} Another N copies or removes its data.`), ...shown];
}

function applyToBucket({ n, r, w }) {
  const bucket = el("input", { required: true });
  const run = async () => {
    await send("PUT", `/v1/buckets/${encodeURIComponent(bucket.value)}`, { n, r, w });
    tell(`${bucket.value} now has N ${n}, R ${r} and W ${w}.`);
  };
  const effect = el("div", { class: "plan", "aria-live": "polite" });
  bucket.addEventListener("input", async () => {
    const name = bucket.value;
    const read = name ? get(`/v1/buckets/${encodeURIComponent(name)}`) : Promise.resolve();
    const shown = await read.then(effectOn, (error) => [el("p", { class: "bad" }, error.message)]);
    if (name === bucket.value) effect.replaceChildren(...shown);
  });
  const content = [field("Bucket", bucket, "A request can still choose its own R and W."), effect];
  openDialog({ title: `Use N ${n}, R ${r} and W ${w}`, content, action: "Apply", run });
}
