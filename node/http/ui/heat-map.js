// The round trips between all pairs of members. A few members get a table with numbers. Many get a canvas, because
// 10,000 cells would make the page slow.

import { el, patch } from "./dom.js";
import { latency } from "./format.js";

const TABLE_MAX = 12;
const SLOWEST_MAX = 5;
/** The ends of the scale, which is logarithmic. */
const [FAST_MS, SLOW_MS] = [0.1, 100];

/** From green over yellow to red. Dark text can be read on all of them. */
function heat(ms) {
  const part = Math.min(Math.max(Math.log(ms / FAST_MS) / Math.log(SLOW_MS / FAST_MS), 0), 1);
  return `hsl(${Math.round(175 - 170 * part)} 68% ${Math.round(76 - 10 * part)}%)`;
}

export class HeatMap {
  #picture = el("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Round trips" });
  #slowest = el("ol", { class: "slowest" });
  #pointed = el("p", { class: "note pointed" });
  #canvas = el("canvas", { role: "img", "aria-label": "Heat map", onmousemove: (event) => this.#point(event) });
  #nodes = [];
  element = el(
    "section",
    { class: "card" },
    el("h2", {}, "Latency between each pair"),
    el(
      "div",
      { class: "heat" },
      this.#picture,
      el(
        "div",
        {},
        el("p", { class: "note" }, "The round trip of gossip from the member of a row to the member of a column."),
        scale(),
        el("h3", {}, "The slowest pairs"),
        this.#slowest,
        this.#pointed,
      ),
    ),
  );

  /** Draws the `nodes` of `/v1/nodes`. */
  draw(nodes) {
    if (nodes === this.#nodes) return;
    this.#nodes = nodes;
    const pairs = nodes.flatMap((_, from) => nodes.map((_, to) => ({ from, to, ms: this.#trip(from, to) })));
    const measured = pairs.filter(({ ms }) => ms != null);
    if (nodes.length <= TABLE_MAX) patch(this.#picture, this.#table());
    else this.#paint(measured);
    const slowest = measured.sort((one, other) => other.ms - one.ms).slice(0, SLOWEST_MAX);
    patch(
      this.#slowest,
      slowest.map(({ from, to }) => el("li", {}, this.#text(from, to))),
    );
  }

  #trip(from, to) {
    return this.#nodes[from]?.report?.round_trips_ms[to];
  }

  #text(from, to) {
    return `${this.#nodes[from].name} → ${this.#nodes[to].name}: ${latency(this.#trip(from, to))}`;
  }

  #table() {
    const cell = (ms) =>
      el("td", ms == null ? {} : { class: "measured", style: `background: ${heat(ms)}` }, latency(ms));
    const row = ({ name }, from) =>
      el(
        "tr",
        {},
        el("th", { scope: "row" }, name),
        this.#nodes.map((_, to) => cell(this.#trip(from, to))),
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
    for (const { from, to, ms } of pairs) {
      context.fillStyle = heat(ms);
      context.fillRect(to, from, 1, 1);
    }
    if (!this.#picture.contains(this.#canvas)) this.#picture.replaceChildren(this.#canvas);
  }

  #point({ offsetX, offsetY }) {
    const place = (offset) => Math.floor((offset / this.#canvas.clientWidth) * this.#nodes.length);
    const [from, to] = [place(offsetY), place(offsetX)];
    if (this.#nodes[from] && this.#nodes[to]) this.#pointed.textContent = `Under the pointer: ${this.#text(from, to)}`;
  }
}

function scale() {
  const steps = [0.1, 1, 10, 100];
  const colours = el("span", { style: `background: linear-gradient(to right, ${steps.map(heat)})` });
  return el(
    "div",
    { class: "scale" },
    colours,
    steps.map((ms) => el("small", {}, latency(ms))),
  );
}
