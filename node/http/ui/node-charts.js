// Charts with a line for each member, in which a sick one stands out.

import { chartOfSeries } from "./chart.js";
import { el } from "./dom.js";
import { latency, number, percent, secondsUntil } from "./format.js";
import { colour, nameTag } from "./members.js";

/** A member whose last point is older than this has no current value. Points are ten seconds apart. */
const CURRENT_SECONDS = 30;

const wholePercent = (share) => percent(share, 0);

/** The axis reaches at least `topMin`, so that noise does not look like trouble. */
const CHARTS = [
  { title: "Latency, p99", field: "p99_ms", format: latency, topMin: 10 },
  { title: "Errors per second", field: "errors_per_second", format: number, topMin: 1 },
  { title: "Sync time", field: "sync_ms", format: latency, topMin: 10 },
  { title: "CPU", field: "cpu", format: wholePercent, topMin: 0.1 },
  { title: "Time stalled", field: "stalled", format: wholePercent, topMin: 0.2 },
];

export function nodeCharts(nodes) {
  const withAge = (point) => ({ ...point, age: Math.max(-secondsUntil(point.at), 0) });
  const members = nodes.map(({ name, history = [] }) => ({ name, points: history.map(withAge) }));
  return CHARTS.map((chart) => tile(chart, members));
}

function tile({ title, field, format, topMin }, members) {
  const series = members.map(({ name, points }) => ({
    name,
    colour: colour(name),
    points: points.map((point) => ({ age: point.age, value: point[field] })),
  }));
  return el(
    "section",
    { class: "card tile", "aria-label": title },
    el("h2", {}, title),
    highest(series, format),
    chartOfSeries(series, format, topMin),
  );
}

/** The highest current value, and the member that has it. */
function highest(series, format) {
  const latest = series.map(({ name, points }) => ({ name, ...points.at(-1) }));
  const current = latest.filter(({ age, value }) => age <= CURRENT_SECONDS && value != null);
  const [top] = current.sort((one, other) => other.value - one.value);
  if (!top) return headline("–", "no recent data");
  return headline(format(top.value), top.value ? ["highest: ", nameTag(top.name)] : "on every member");
}

const headline = (value, note) => [el("p", { class: "value" }, value), el("p", { class: "note" }, note)];
