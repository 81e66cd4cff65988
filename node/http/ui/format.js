// Numbers and times as people read them. A value that is not known is a dash.

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SMALL = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const SIZES = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const TIMES = [
  [86400, "d"],
  [3600, "h"],
  [60, "min"],
];

export const number = (value) => (value == null ? "–" : (value < 10 ? SMALL : WHOLE).format(value));

export const count = (value, one, many = `${one}s`) => `${number(value)} ${number(value) === "1" ? one : many}`;

export const percent = (share, digits = 1) => `${(100 * share).toFixed(digits)} %`;

export function latency(ms) {
  if (ms == null) return "–";
  return ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`;
}

export function bytes(size) {
  if (size == null) return "–";
  const unit = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), SIZES.length - 1);
  return `${number(size / 1024 ** unit)} ${SIZES[unit]}`;
}

export function duration(seconds) {
  const [length, unit] = TIMES.find(([length]) => seconds >= 2 * length) ?? [1, "s"];
  return `${Math.max(Math.round(seconds / length), 0)} ${unit}`;
}

/** The `Date` of a response has whole seconds and takes a while, so a smaller difference means nothing. */
const SKEW_MS_MIN = 3000;
/** How far the clock of the node is ahead of that of the browser. */
let skewMs = 0;

/** Takes the `Date` header of a response. */
export function noteTime(date) {
  const difference = date ? new Date(date) - Date.now() : skewMs;
  skewMs = Math.abs(difference) < SKEW_MS_MIN ? 0 : difference;
}

/** By the clock of the node. */
export const secondsUntil = (time) => (new Date(time) - Date.now() - skewMs) / 1000;

export const ago = (time) => `${duration(-secondsUntil(time))} ago`;

/** The first few of some names. */
export function some(names, most = 4) {
  const rest = names.length > most ? ` and ${names.length - most} more` : "";
  return names.slice(0, most).join(", ") + rest;
}

export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
