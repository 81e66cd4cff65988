// How a member looks on every page: its colour and its state.

import { badge, el } from "./dom.js";

const PALETTE = ["#4f8ef7", "#f2994a", "#2fb88f", "#c678e8", "#ee6a82", "#e3c13f", "#45c2dc", "#98be4b"];
/** The golden angle, in degrees. Its multiples are as far from each other as hues can be. */
const HUE_STEP = 137.5;
const TONES = { up: "good", down: "bad", suspect: "warn", drained: "warn", joining: "info", leaving: "info" };

/** The place of each name in the palette. A member keeps its colour while others come and go. */
const places = new Map();

export function colour(name) {
  if (!places.has(name)) places.set(name, places.size);
  const place = places.get(name);
  return PALETTE[place] ?? `hsl(${(place * HUE_STEP) % 360} 62% ${[62, 70, 56][place % 3]}%)`;
}

export function nameTag(name) {
  const swatch = el("span", { class: "swatch", style: `background: ${colour(name)}` });
  return el("span", { class: "name-tag" }, swatch, name);
}

export const stateBadge = (state) => badge(state, TONES[state]);

export const regionBadge = ({ up, members }) =>
  up ? badge(`${up} of ${members} up`, up === members ? "good" : "warn") : badge("unreachable", "bad");

export const fullZone = ({ region, zone }) => (region ? `${region}/${zone}` : zone);
