// A line chart over time, with its axes.

import { el, svg } from "./dom.js";

/** The time axis is the shortest of these, in minutes, that has all points. */
const SPANS = [2, 10, 30, 60];

/** The lowest of 1, 2, 5, 10, 20 and so on that is not below a value. */
function roundedUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 5, 10].find((factor) => factor * power >= value);
}

/** `points` have an `age` in seconds, the oldest one first. `lines` has a function for each line, by its class. */
export function chart(points, lines, format) {
  const minutes = SPANS.find((span) => 60 * span >= points[0].age) ?? SPANS.at(-1);
  const shown = points.filter(({ age }) => age <= 60 * minutes);
  const top = roundedUp(Math.max(...Object.values(lines).flatMap((value) => shown.map((at) => value(at) ?? 0))) || 1);
  const x = ({ age }) => (100 - (100 * age) / (60 * minutes)).toFixed(2);
  const line = ([name, value]) => {
    const path = `M${shown.map((at) => `${x(at)} ${(39 - (38 * (value(at) ?? 0)) / top).toFixed(1)}`).join("L")}H100`;
    const area = svg("path", { class: "area", d: `${path}V40H${x(shown[0])}Z` });
    return svg("g", { class: name }, area, svg("path", { d: path }));
  };
  const grid = svg("path", { class: "grid-lines", d: "M0 1H100M0 20H100M0 39H100M50 1V39" });
  const frame = { class: "chart", viewBox: "0 0 100 40", preserveAspectRatio: "none" };
  const labels = (axis, texts) => el("div", { class: axis }, texts.map((text) => el("span", {}, text)));
  return el(
    "div",
    { class: "plot", role: "img", "aria-label": `The last ${minutes} minutes, from 0 to ${format(top)}` },
    labels("y-axis", [format(top), "0"]),
    svg("svg", frame, grid, Object.entries(lines).map(line)),
    labels("x-axis", [`−${minutes} min`, `−${minutes / 2} min`, "now"]),
  );
}
