// Is it all right, what goes on, and what has happened?

import { chart } from "./chart.js";
import { badge, bar, button, card, el, empty, patch, table } from "./dom.js";
import { ago, bytes, count, duration, latency, number, percent, secondsUntil, sum } from "./format.js";
import { regionBadge } from "./members.js";
import { address } from "./page.js";
import { workList } from "./work.js";

/** For this long, a chart has a point for each answer. The history of the nodes has the older ones. */
const RECENT_SECONDS = 120;
const CONFLICT_BUCKETS_MAX = 3;
const EVENTS_STEP = 10;
const EVENTS_MAX = 1000;
const HOT_MAX = 5;
const EVENT_TONES = {
  down: "bad",
  removed: "bad",
  refused: "bad",
  recovered: "warn",
  drained: "warn",
  deleted: "warn",
  leaving: "warn",
  up: "good",
  joined: "good",
  repaired: "good",
  resumed: "good",
  resized: "good",
  backup: "info",
  moved: "info",
};

export async function home(page) {
  const recent = [];
  let limit = EVENTS_STEP;
  const showOlder = () => {
    limit = Math.min(2 * limit, EVENTS_MAX);
    page.reload("events");
  };
  const sources = {
    nodes: { path: "/v1/nodes", ms: 1000 },
    past: { path: "/v1/nodes?history=true", ms: 30_000 },
    transfers: { path: "/v1/transfers", ms: 2000 },
    events: { path: () => `/v1/events?limit=${limit}`, ms: 2000 },
    backup: { path: "/v1/admin/backup", ms: 3000, late: true },
    // The members have to count their keys for this one.
    buckets: { path: "/v1/buckets", ms: 20_000, late: true },
  };
  await page.follow(sources, (state) => {
    const { traffic } = state.nodes;
    const points = pointsOf(state.past.history ?? [], recent, traffic);
    patch(
      page.place,
      verdict(state.cluster),
      conflicts(state.buckets),
      el("div", { class: "tiles" }, trafficTiles(traffic, points), diskTile(state.cluster.members)),
      ...(state.cluster.regions ? [regions(state.cluster.regions)] : []),
      el("div", { class: "columns" }, card("Background work", workList(state)), hotBuckets(state.nodes.hot_buckets)),
      hotKeysAndTokens(state.nodes),
      events(state.events, limit < EVENTS_MAX && showOlder),
    );
  });
}

function verdict({ verdict, verdict_sentences: sentences, advice, health, members, partitions }) {
  const fails = health === "unavailable" || advice.some(({ severity }) => severity === "critical");
  const tone = fails ? "bad" : advice.length ? "warn" : "good";
  const up = members.filter(({ state }) => state !== "down").length;
  const facts =
    `${up} of ${count(members.length, "member")} up. ` +
    `${number(partitions.all_owners)} of ${count(partitions.total, "partition")} ` +
    (partitions.all_owners === 1 ? "is fully replicated." : "are fully replicated.");
  const [headline, ...consequences] = sentences;
  // Lines are replaced when the verdict changes, because they would jump if it got longer or shorter.
  const line = (key, ...content) => el("p", { "data-key": `${verdict} ${key}` }, content);
  const lines = advice.map(({ problem, remedy }) => line(problem, el("b", {}, `${problem}. `), `${remedy}.`));
  return el(
    "section",
    { class: `verdict ${tone}` },
    el("span", { class: "sign", "aria-hidden": "true" }, tone === "good" ? "✓" : "!"),
    el(
      "div",
      { role: "group", "aria-label": "Health", "aria-live": "polite" },
      el("h1", {}, headline),
      consequences.map((sentence) => line(sentence, sentence)),
      lines.length ? lines : line("facts", facts),
    ),
  );
}

/** The line has its room before the counts arrive, so that nothing jumps. */
function conflicts(counts) {
  const line = (key, ...content) => el("p", { class: `conflicts line ${key}`, "data-key": key }, content);
  if (!counts) return line("counting", "Looking for conflicts…");
  const buckets = counts.buckets.filter(({ siblings }) => siblings).sort((one, other) => other.siblings - one.siblings);
  if (!buckets.length) return line("none", "No conflicts found.");
  const link = ({ name }, at) =>
    [at > 0 && ", ", el("a", { href: address("data", { bucket: name, siblings: true }) }, name)];
  const more = buckets.length - CONFLICT_BUCKETS_MAX;
  const total = count(sum(buckets, ({ siblings }) => siblings), "key has", "keys have");
  const links = buckets.slice(0, CONFLICT_BUCKETS_MAX).map(link);
  const others = more > 0 && [" and ", el("a", { href: "#data" }, `${more} more`)];
  return line("warn", el("span", { "data-key": total + buckets[0].name }, `${total} siblings in `, links, others));
}

/** Adds the present traffic to the `recent` points, and returns all points with their ages. */
function pointsOf(history, recent, { all, errors_per_second: errors }) {
  const second = Math.floor(Date.now() / 1000);
  if (recent.at(-1)?.second === second) recent.pop();
  recent.push({ second, ...all, errors_per_second: errors });
  while (recent[0].second <= second - RECENT_SECONDS) recent.shift();
  const past = history.map((point) => ({ ...point, age: -secondsUntil(point.at) }));
  const present = recent.map((point) => ({ ...point, age: second - point.second }));
  return [...past.filter(({ age }) => age > present[0].age), ...present];
}

function trafficTiles({ all, reads, writes, errors_per_second: errors }, points) {
  const rates = `${count(reads.per_second, "read")}, ${count(writes.per_second, "write")}`;
  const hasFailed = points.some((at) => at.errors_per_second);
  const failed = errors ? `${percent(errors / all.per_second)} of requests` : "no failed requests";
  return [
    tile("Requests per second", number(all.per_second), rates, chart(points, { first: (at) => at.per_second }, number)),
    tile(
      "Latency, p50",
      latency(all.p50_ms),
      `p99: ${latency(all.p99_ms)}`,
      chart(points, { second: (at) => at.p99_ms, first: (at) => at.p50_ms }, latency),
    ),
    tile(
      "Errors per second",
      number(errors),
      failed,
      chart(points, { [hasFailed ? "failures" : "calm"]: (at) => at.errors_per_second }, number),
    ),
  ];
}

function diskTile(members) {
  const fullness = ({ disk }) => disk.used_bytes / (disk.used_bytes + disk.available_bytes || 1);
  const fullest = members.reduce((one, other) => (fullness(other) > fullness(one) ? other : one));
  const free = `${bytes(sum(members, ({ disk }) => disk.available_bytes))} free`;
  const text = el("small", {}, `fullest: ${fullest.name}, ${percent(fullness(fullest))}`);
  const used = bytes(sum(members, ({ disk }) => disk.used_bytes));
  return tile("Disk usage", used, free, el("div", { class: "gauge" }, text, bar(fullness(fullest))));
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

function regions(all) {
  const row = ({ name, places, members, up, lag_seconds: lag }) => [
    name,
    number(places),
    regionBadge({ up, members }),
    lag ? duration(lag) : "none",
  ];
  return card("Regions", table("Regions", { Region: 6, Replicas: 5, Members: 8, Lag: 5 }, all.map(row)));
}

function hotBuckets(buckets) {
  const link = ({ name }) => el("a", { href: address("data", { bucket: name }) }, name);
  return hotCard("Busiest buckets", buckets, link, "No active buckets.");
}

/** The node leaves out the names that this access token may not know. */
function hotKeysAndTokens({ hot_keys: keys = [], hot_tokens: tokens = [] }) {
  const link = ({ bucket, key }) => el("a", { href: address("data", { bucket, key }), title: key }, `${bucket}/${key}`);
  return el(
    "div",
    { class: "columns" },
    hotCard("Busiest keys", keys, link, "No hot keys visible to you."),
    hotCard("Busiest tokens", tokens, ({ name }) => el("span", {}, name), "No active tokens visible to you."),
  );
}

function hotCard(title, items, label, ifNone) {
  const row = (item) => {
    const rate = item.operations_per_second;
    return el("li", {}, label(item), el("span", {}, `${number(rate)} / s`), bar(rate / items[0].operations_per_second));
  };
  const list = el("ol", { class: "hot" }, items.slice(0, HOT_MAX).map(row));
  return card(title, el("div", { class: "hot-frame" }, items.length ? list : empty(ifNone)));
}

function events({ events, next }, showOlder) {
  const row = ({ at, kind, subject, detail, by }) => [
    el("time", { datetime: at, title: at }, ago(at)),
    badge(kind, EVENT_TONES[kind]),
    subject ?? "–",
    el("span", { title: detail }, detail || "–"),
    el("span", { title: by }, by ?? "–"),
  ];
  const columns = { When: 7, Event: 8, Member: 8, Detail: 24, "Requested by": 12 };
  const older = button("Show older events", showOlder || null, { disabled: !(next && showOlder), class: "quiet" });
  return el(
    "section",
    { class: "card" },
    el("div", { class: "title" }, el("h2", {}, "Recent events"), older),
    table("Events", columns, events.map(row)),
  );
}
