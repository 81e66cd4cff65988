// Is it all right, what goes on, and what has happened?

import { badge, bar, button, card, el, empty, patch, svg, table } from "./dom.js";
import { ago, bytes, count, latency, number, percent, sum } from "./format.js";
import { address } from "./page.js";
import { workList } from "./work.js";

/** The number of points in a chart. There is one a second while this page is shown. */
const POINTS_MAX = 120;
const EVENTS_STEP = 10;
const EVENTS_MAX = 1000;
const HOT_BUCKETS_MAX = 5;
const EVENT_TONES = {
  down: "bad",
  removed: "bad",
  refused: "bad",
  recovered: "warn",
  drained: "warn",
  leaving: "warn",
  up: "good",
  joined: "good",
  repaired: "good",
  resumed: "good",
  resized: "good",
  backup: "info",
  moved: "info",
};

const history = [];

export async function home(page) {
  let limit = EVENTS_STEP;
  const showOlder = () => {
    limit = Math.min(2 * limit, EVENTS_MAX);
    page.reload("events");
  };
  const sources = {
    nodes: { path: "/v1/nodes", ms: 1000 },
    transfers: { path: "/v1/transfers", ms: 2000 },
    events: { path: () => `/v1/events?limit=${limit}`, ms: 2000 },
    backup: { path: "/v1/admin/backup", ms: 3000, late: true },
    // The members have to count their keys for this one.
    buckets: { path: "/v1/buckets", ms: 60_000, late: true },
  };
  await page.follow(sources, (state) => {
    remember(state.nodes.traffic);
    patch(
      page.place,
      verdict(state.cluster),
      el("div", { class: "tiles" }, trafficTiles(state.nodes.traffic), diskTile(state.cluster.members)),
      el("div", { class: "columns" }, card("In the background", workList(state)), hotBuckets(state.nodes.hot_buckets)),
      events(state.events, limit < EVENTS_MAX && showOlder),
    );
  });
}

function verdict({ verdict, advice, health, members, partitions, n }) {
  const fails = health === "unavailable" || advice.some(({ severity }) => severity === "critical");
  const tone = fails ? "bad" : advice.length ? "warn" : "good";
  const up = members.filter(({ state }) => state !== "down").length;
  const facts =
    `${up} of ${count(members.length, "member")} up. ` +
    `${number(partitions.all_owners)} of ${number(partitions.total)} partitions have all their ${count(n, "owner")}.`;
  const lines = advice.map(({ problem, remedy }) =>
    el("p", { "data-key": problem }, el("b", {}, `${problem}. `), `${remedy}.`),
  );
  return el(
    "section",
    { class: `verdict ${tone}` },
    el("span", { class: "sign", "aria-hidden": "true" }, tone === "good" ? "✓" : "!"),
    el(
      "div",
      { tabindex: 0, role: "group", "aria-label": "Health", "aria-live": "polite" },
      el("h1", {}, verdict),
      lines.length ? lines : el("p", {}, facts),
    ),
  );
}

function remember(traffic) {
  const second = Math.floor(Date.now() / 1000);
  if (history.at(-1)?.second === second) history.pop();
  history.push({ second, traffic });
  while (history[0].second <= second - POINTS_MAX) history.shift();
}

function trafficTiles({ all, reads, writes, errors_per_second: errors }) {
  const rates = `${number(reads.per_second)} reads, ${number(writes.per_second)} writes`;
  const hasFailed = history.some(({ traffic }) => traffic.errors_per_second);
  const failed = errors ? `${percent(errors / all.per_second)} of the requests` : "no request fails";
  return [
    tile("Requests per second", number(all.per_second), rates, chart({ first: (at) => at.all.per_second })),
    tile(
      "Latency, p50",
      latency(all.p50_ms),
      `p99: ${latency(all.p99_ms)}`,
      chart({ second: (at) => at.all.p99_ms, first: (at) => at.all.p50_ms }),
    ),
    tile(
      "Errors per second",
      number(errors),
      failed,
      chart({ [hasFailed ? "failures" : "calm"]: (at) => at.errors_per_second }),
    ),
  ];
}

function diskTile(members) {
  const fullness = ({ disk }) => disk.used_bytes / (disk.used_bytes + disk.available_bytes || 1);
  const fullest = members.reduce((one, other) => (fullness(other) > fullness(one) ? other : one));
  const free = `${bytes(sum(members, ({ disk }) => disk.available_bytes))} free`;
  const text = el("small", {}, `fullest: ${fullest.name}, ${percent(fullness(fullest))}`);
  const used = bytes(sum(members, ({ disk }) => disk.used_bytes));
  return tile("On disk", used, free, el("div", { class: "gauge" }, text, bar(fullness(fullest))));
}

const tile = (title, value, detail, picture) =>
  el(
    "section",
    { class: "card tile" },
    el("h2", {}, title),
    el("p", { class: "value" }, value),
    el("p", { class: "note" }, detail),
    picture,
  );

/** Draws the history. `lines` has a function for each line, by its class. */
function chart(lines) {
  const values = Object.values(lines).flatMap((value) => history.map(({ traffic }) => value(traffic) ?? 0));
  const top = 1.15 * Math.max(...values) || 1;
  const span = Math.max(history.at(-1).second - history[0].second, 1);
  const line = ([name, value]) => {
    const y = ({ traffic }) => (39 - (38 * (value(traffic) ?? 0)) / top).toFixed(1);
    const points = history.map((point) => `${(100 * (point.second - history[0].second)) / span} ${y(point)}`);
    const path = `M${points.join("L")}H100`;
    return svg("g", { class: name }, svg("path", { class: "area", d: `${path}V40H0Z` }), svg("path", { d: path }));
  };
  const frame = { class: "chart", viewBox: "0 0 100 40", preserveAspectRatio: "none", "aria-hidden": "true" };
  return svg("svg", frame, Object.entries(lines).map(line));
}

function hotBuckets(buckets) {
  const row = ({ name, operations_per_second: rate }) =>
    el(
      "li",
      {},
      el("a", { href: address("data", { bucket: name }) }, name),
      el("span", {}, `${number(rate)} / s`),
      bar(rate / buckets[0].operations_per_second),
    );
  const list = el("ol", { class: "hot" }, buckets.slice(0, HOT_BUCKETS_MAX).map(row));
  return card(
    "Busiest buckets",
    el("div", { class: "hot-frame" }, buckets.length ? list : empty("No bucket is in use.")),
  );
}

function events({ events, next }, showOlder) {
  const row = ({ at, kind, subject, detail, by }) => [
    el("time", { datetime: at, title: at }, ago(at)),
    badge(kind, EVENT_TONES[kind]),
    subject ?? "–",
    el("span", { title: detail }, detail || "–"),
    el("span", { title: by }, by ?? "–"),
  ];
  const columns = { When: 7, Event: 8, Member: 8, Detail: 24, "Asked by": 12 };
  const older = button("Show older events", showOlder || null, { disabled: !(next && showOlder), class: "quiet" });
  return el(
    "section",
    { class: "card" },
    el("div", { class: "title" }, el("h2", {}, "What has happened"), older),
    table("Events", columns, events.map(row)),
  );
}
