// The ring: where a key is, and why.

import { get, ringPath } from "./api.js";
import { bar, el, field, patch } from "./dom.js";
import { count, percent, some } from "./format.js";
import { colour, fullZone, nameTag, stateBadge } from "./members.js";
import { RingDrawing, zoneSwatch } from "./ring-drawing.js";

const BUCKET_NAME = "(?=.{1,255}$)[A-Za-z0-9._\\-]+(~grouped)?";

export async function ring(page) {
  /** The place of the key that was typed, and the name of the member under the pointer. */
  let placed, hovered;
  const hover = (name) => {
    hovered = name;
    drawing.mark(placed, hovered);
  };
  const drawing = new RingDrawing(hover);
  const [steps, legend] = [el("ol", { class: "steps", "aria-live": "polite" }), el("div")];
  const input = (name, fallback, more) =>
    el("input", { value: page.query.get(name) ?? fallback, required: true, oninput: () => look(), ...more });
  const bucket = input("bucket", "fruit", { pattern: BUCKET_NAME });
  const key = input("key", "apple", { maxlength: 1024 });
  const typed = () => (bucket.validity.valid && key.validity.valid ? ringPath(bucket.value, key.value) : null);

  async function look() {
    const path = typed();
    const found = path && (await get(path).catch(() => null));
    if (path !== typed()) return;
    placed = found && placeOf(found, key.value);
    patch(steps, explanation(placed, page.state.partitions.owners.length));
    drawing.mark(placed, hovered);
  }

  let epoch;
  await page.follow({ partitions: { path: "/v1/partitions", ms: 1000 } }, ({ cluster, partitions }) => {
    drawing.draw(partitions, cluster.members);
    drawing.mark(placed, hovered);
    patch(legend, membersList(cluster.members, hover));
    if (epoch !== undefined && epoch !== partitions.epoch) look();
    epoch = partitions.epoch;
  });
  await look();
  const finder = el(
    "section",
    { class: "card" },
    el("h2", {}, "Locate a key"),
    el("div", { class: "pair" }, field("Bucket", bucket), field("Key", key)),
    steps,
  );
  page.place.append(
    el("h1", {}, "The ring"),
    el(
      "div",
      { class: "ring" },
      el("div", { class: "card" }, drawing.element),
      el("div", {}, finder, el("section", { class: "card" }, legend)),
    ),
  );
}

/** Only as many fallbacks as owners can be needed. */
function placeOf({ token, partition, owners, fallbacks }, key) {
  const names = (nodes) => nodes.map((node) => node.name ?? node.id);
  const turn = parseInt(token.slice(0, 8), 16) / 2 ** 32;
  return { key, token, turn, partition, owners: names(owners), fallbacks: names(fallbacks).slice(0, owners.length) };
}

function explanation(placed, partitions) {
  const step = (text, result) => el("li", {}, el("span", {}, text), el("span", { class: "result" }, result ?? "–"));
  const fallbacks = placed?.fallbacks.length ? placed.fallbacks.map(nameTag) : "none: every member is a replica";
  return [
    step("The key hashes to a point on the ring.", placed && el("code", {}, placed.token)),
    step(`That point falls in one of ${partitions} equal partitions.`, placed && `partition ${placed.partition}`),
    step("These replicas store the partition, one per band.", placed?.owners.map(nameTag)),
    step("With a sloppy quorum, these fallback nodes stand in for replicas that are down.", placed && fallbacks),
  ];
}

function membersList(members, hover) {
  const largest = Math.max(...members.map(({ share }) => share));
  const zones = [...new Set(members.map(fullZone))].sort();
  const row = ({ name, region, zone, share, state }) => {
    const [show, hide] = [() => hover(name), () => hover()];
    const listeners = { onmouseenter: show, onfocus: show, onclick: show, onmouseleave: hide, onblur: hide };
    return el(
      "li",
      {},
      el(
        "button",
        { type: "button", ...listeners },
        el("span", { class: "name-tag", title: name }, zoneSwatch(name), el("span", {}, name)),
        el("span", { class: "note", title: fullZone({ region, zone }) }, fullZone({ region, zone })),
        bar(share / largest, colour(name)),
        el("span", { class: "share" }, percent(share)),
        stateBadge(state),
      ),
    );
  };
  const hatching = zones.length > 1 ? ` The hatching shows ${count(zones.length, "zone")}: ${some(zones)}.` : "";
  return [
    el("h2", {}, "Share of the ring"),
    el("p", { class: "note" }, "A new member takes over some partitions. No other data moves.", hatching),
    el("ul", { class: "legend" }, members.map(row)),
  ];
}
