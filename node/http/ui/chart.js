// A line chart over time, with its axes.

import { el, svg } from "./dom.js";

/** The time axis is the shortest of these, in minutes, that has all points. */
const SPANS = [2, 10, 30, 60];

/** The lowest of 1, 2, 5, 10, 20 and so on that is not below a value. */
function roundedUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 5, 10].find((factor) => factor * power >= value);
}

const spanOf = (age) => SPANS.find((span) => 60 * span >= age) ?? SPANS.at(-1);
const x = (age, minutes) => (100 - (100 * age) / (60 * minutes)).toFixed(2);
const y = (value, top) => (39 - (38 * value) / top).toFixed(1);

/** `points` have an `age` in seconds, the oldest one first. `lines` has a function for each line, by its class. */
export function chart(points, lines, format) {
  const minutes = spanOf(points[0].age);
  const shown = points.filter(({ age }) => age <= 60 * minutes);
  const top = roundedUp(Math.max(...Object.values(lines).flatMap((value) => shown.map((at) => value(at) ?? 0))) || 1);
  const line = ([name, value]) => {
    const path = `M${shown.map((at) => `${x(at.age, minutes)} ${y(value(at) ?? 0, top)}`).join("L")}H100`;
    const area = svg("path", { class: "area", d: `${path}V40H${x(shown[0].age, minutes)}Z` });
    return svg("g", { class: name }, area, svg("path", { d: path }));
  };
  return plot(Object.entries(lines).map(line), minutes, format(top));
}

/** Each series has a `name`, a `colour`, and `points` with an `age` and a `value`. A missing value leaves a gap. */
export function chartOfSeries(series, format, topMin) {
  const all = series.flatMap(({ points }) => points);
  const minutes = spanOf(Math.max(...all.map(({ age }) => age)));
  const top = roundedUp(Math.max(topMin, ...all.map(({ value }) => value ?? 0)));
  const segment = ({ age, value }, index, points) => {
    if (value == null) return "";
    const place = `${x(age, minutes)} ${y(value, top)}`;
    // `h0` draws a dot for a value between two gaps.
    return points[index - 1]?.value == null ? `M${place}h0` : `L${place}`;
  };
  const line = ({ name, colour, points }) => {
    const d = points.map(segment).join("");
    return svg("path", { class: "series", style: `color: ${colour}`, "data-key": d, d }, svg("title", {}, name));
  };
  return plot(series.map(line), minutes, format(top));
}

function plot(lines, minutes, top) {
  const grid = svg("path", { class: "grid-lines", d: "M0 1H100M0 20H100M0 39H100M50 1V39" });
  const frame = { class: "chart", viewBox: "0 0 100 40", preserveAspectRatio: "none" };
  const labels = (axis, texts) => el("div", { class: axis }, texts.map((text) => el("span", {}, text)));
  return el(
    "div",
    { class: "plot", role: "img", "aria-label": `The last ${minutes} minutes, from 0 to ${top}` },
    labels("y-axis", [top, "0"]),
    svg("svg", frame, grid, lines),
    labels("x-axis", [`−${minutes} min`, `−${minutes / 2} min`, "now"]),
  );
}
