// The round trips between all pairs of members. A few members get a table with numbers. Many get a canvas, because
// 10,000 cells would make the page slow.

import { el, patch } from "./dom.js";
import { latency } from "./format.js";

const TABLE_MAX = 12;
const SLOWEST_MAX = 5;
/** The ends of the scale, which is logarithmic. */
const [FAST_MS, SLOW_MS] = [0.1, 100];
/** Between two regions, the scale ends at this multiple of their usual round trip. */
const SLOW_FACTOR = 4;

/** Where a round trip is on a scale, from 0 to 1. */
const place = (ms, fast, slow) => Math.min(Math.max(Math.log(ms / fast) / Math.log(slow / fast) || 0, 0), 1);

/** From green over yellow to red. Dark text can be read on all of them. */
const heat = (part) => `hsl(${Math.round(175 - 170 * part)} 68% ${Math.round(76 - 10 * part)}%)`;

export class HeatMap {
  #picture = el("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Round trips" });
  #slowest = el("ol", { class: "slowest" });
  #pointed = el("p", { class: "note pointed" });
  #canvas = el("canvas", { role: "img", "aria-label": "Heat map", onmousemove: (event) => this.#point(event) });
  #between = el("p", { class: "note between" });
  #nodes = [];
  /** For each link between two regions, the lowest median of its pairs since the page was opened. */
  #usual = new Map();
  element = el(
    "section",
    { class: "card" },
    el("h2", {}, "Latency between nodes"),
    el(
      "div",
      { class: "heat" },
      this.#picture,
      el(
        "div",
        {},
        el("p", { class: "note" }, "Gossip round-trip time from each member (row) to every other (column)."),
        scale(),
        this.#between,
        el("h3", {}, "Slowest pairs"),
        this.#slowest,
        this.#pointed,
      ),
    ),
  );

  /** Draws the `nodes` of `/v1/nodes`, in the order of the `members`. */
  draw(nodes, members) {
    const reports = new Map(nodes.map(({ name, report }, index) => [name, { report, index }]));
    const known = members.filter(({ name }) => reports.has(name));
    this.#nodes = known.map(({ name, region }) => ({ name, region, ...reports.get(name) }));
    const pairs = known.flatMap((_, from) => known.map((_, to) => ({ from, to, ms: this.#trip(from, to) })));
    const measured = pairs.filter(({ ms }) => ms != null);
    this.#noteUsual(measured);
    if (known.length <= TABLE_MAX) patch(this.#picture, this.#table());
    else this.#paint(measured);
    const slowest = measured.sort((one, other) => other.ms - one.ms).slice(0, SLOWEST_MAX);
    patch(
      this.#slowest,
      slowest.map(({ from, to }) => el("li", {}, this.#text(from, to))),
    );
  }

  #trip(from, to) {
    return this.#nodes[from]?.report?.round_trips_ms[this.#nodes[to].index];
  }

  /** The name of the link between the regions of two members. Empty within a region. */
  #link(from, to) {
    const [one, other] = [this.#nodes[from].region, this.#nodes[to].region];
    return one === other ? "" : one < other ? `${one} ↔ ${other}` : `${other} ↔ ${one}`;
  }

  #noteUsual(pairs) {
    const trips = new Map();
    for (const { from, to, ms } of pairs) {
      const link = this.#link(from, to);
      if (link) (trips.get(link) ?? trips.set(link, []).get(link)).push(ms);
    }
    for (const [link, all] of trips) {
      const median = all.sort((one, other) => one - other)[(all.length - 1) >> 1];
      this.#usual.set(link, Math.min(median, this.#usual.get(link) ?? Infinity));
    }
    const usual = [...this.#usual].map(([link, ms]) => `${link}: ${latency(ms)}`).join(", ");
    this.#between.textContent =
      usual && `Between regions, green is the usual latency (${usual}) and red is ${SLOW_FACTOR} times that.`;
  }

  /** How slow a pair is, from 0 to 1. The distance between two regions is no fault. */
  #part(from, to) {
    const [ms, usual] = [this.#trip(from, to), this.#usual.get(this.#link(from, to))];
    return Math.min(place(ms, FAST_MS, SLOW_MS), usual ? place(ms, usual, SLOW_FACTOR * usual) : 1);
  }

  #text(from, to) {
    return `${this.#nodes[from].name} → ${this.#nodes[to].name}: ${latency(this.#trip(from, to))}`;
  }

  #table() {
    const cell = (from, to) => {
      const ms = this.#trip(from, to);
      const look = ms == null ? {} : { class: "measured", style: `background: ${heat(this.#part(from, to))}` };
      return el("td", look, latency(ms));
    };
    const row = ({ name }, from) =>
      el(
        "tr",
        {},
        el("th", { scope: "row" }, name),
        this.#nodes.map((_, to) => cell(from, to)),
      );
    const titles = ["from", ...this.#nodes.map(({ name }) => name)].map((name) => el("th", { scope: "col" }, name));
    return el(
      "table",
      { style: `width: ${8 * titles.length}em` },
      el("thead", {}, el("tr", {}, titles)),
      el("tbody", {}, this.#nodes.map(row)),
    );
  }

  /** One pixel for each pair. The style sheet enlarges them. */
  #paint(pairs) {
    this.#canvas.width = this.#canvas.height = this.#nodes.length;
    const context = this.#canvas.getContext("2d");
    for (const { from, to } of pairs) {
      context.fillStyle = heat(this.#part(from, to));
      context.fillRect(to, from, 1, 1);
    }
    if (!this.#picture.contains(this.#canvas)) this.#picture.replaceChildren(this.#canvas);
  }

  #point({ offsetX, offsetY }) {
    const index = (offset) => Math.floor((offset / this.#canvas.clientWidth) * this.#nodes.length);
    const [from, to] = [index(offsetY), index(offsetX)];
    if (this.#nodes[from] && this.#nodes[to]) this.#pointed.textContent = `Selected: ${this.#text(from, to)}`;
  }
}

function scale() {
  const steps = [0.1, 1, 10, 100];
  const gradient = steps.map((ms) => heat(place(ms, FAST_MS, SLOW_MS)));
  const colours = el("span", { style: `background: linear-gradient(to right, ${gradient})` });
  return el(
    "div",
    { class: "scale" },
    colours,
    steps.map((ms) => el("small", {}, latency(ms))),
  );
}
