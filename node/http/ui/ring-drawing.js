// The picture of the ring. The outer band has the first owner of each partition, the bands within it the further ones.
// The members stand inside. All arcs of a member are one path, so that many partitions do not make the page slow.

import { patch, svg } from "./dom.js";
import { count, percent } from "./format.js";
import { colour, fullZone } from "./members.js";

const [OUTER, FIRST_BAND, FURTHER_BANDS, BAND_GAP] = [286, 36, 40, 3];
const INNER = OUTER - FIRST_BAND - FURTHER_BANDS;
/** The part of a partition that stays empty on each side. */
const ARC_GAP = 0.06;
/** The radius of the circle on which the members stand. */
const MEMBERS = 132;
/** With more members there is no room for all names. */
const NAMED_MAX = 16;
const TRAVELLERS_MAX = 48;
const TRAVEL_SECONDS = 2.4;
/** The golden ratio. Its multiples spread the departures evenly, and keep neighbours apart. */
const SPREAD = 0.618;
/** The hatching of each zone, in a tile of 8 × 8. */
const HATCHES = [
  "M-2 2l4-4M0 8l8-8M6 10l4-4",
  "M3 4h2",
  "M-2 6l4 4M0 0l8 8M6-2l4 4",
  "M0 4h8",
  "M4 0v8",
  "M0 4h8M4 0v8",
];

const patternId = (name) => `member-${name}`;
const paint = (name) => `url(#${patternId(name)})`;

/** A sample of a member's colour and hatching. It needs a `RingDrawing` on the page. */
export const zoneSwatch = (name) =>
  svg(
    "svg",
    { class: "swatch large", "aria-hidden": "true" },
    svg("rect", { width: 16, height: 16, fill: paint(name) }),
  );

export class RingDrawing {
  #layers = { patterns: svg("defs"), arcs: svg("g"), moves: svg("g"), marks: svg("g") };
  #hover;
  #drawn;
  #members = [];
  #partitions;
  element = svg("svg", { viewBox: "-330 -330 660 660", role: "img", class: "drawing" }, Object.values(this.#layers));

  /** `hover` is called with the name of the member under the pointer, or without one. */
  constructor(hover) {
    this.#hover = (name) => ({ onmouseenter: () => hover(name), onmouseleave: () => hover() });
  }

  /** Draws the answer of `/v1/partitions`. */
  draw(partitions, members) {
    [this.#partitions, this.#members] = [partitions, members];
    const drawn = JSON.stringify([partitions.epoch, members.map((member) => [member.name, fullZone(member)])]);
    if (drawn === this.#drawn) return;
    this.#drawn = drawn;
    const arcs = (d, owner) => {
      const name = partitions.members[owner];
      return svg("path", { d, fill: paint(name), class: "arcs", "data-member": name, ...this.#hover(name) });
    };
    patch(this.#layers.patterns, patterns(partitions.members, members));
    patch(this.#layers.arcs, arcsByOwner(partitions).map(arcs));
    patch(this.#layers.moves, this.#moves());
    this.element.ariaLabel =
      `A ring of ${count(partitions.owners.length, "partition")} across ${count(members.length, "member")}`;
  }

  /** Lights up the member under the pointer. Without one, lights up the owners and fallbacks of a key. */
  mark(placed, hovered) {
    const member = this.#members.find(({ name }) => name === hovered);
    for (const arcs of this.#layers.arcs.children) {
      arcs.classList.toggle("dim", Boolean(member) && arcs.dataset.member !== hovered);
    }
    const key = member ? null : placed;
    patch(
      this.#layers.marks,
      svg("g", {}, key && this.#keyMarks(key)),
      svg(
        "g",
        {},
        this.#members.map((each) => this.#memberMark(each, role(each, member, key))),
      ),
      this.#caption(member),
    );
  }

  #position(name) {
    const place = this.#members.findIndex((member) => member.name === name);
    return place < 0 ? [0, 0] : point(place / this.#members.length, MEMBERS);
  }

  #memberMark({ name, state }, role) {
    const [x, y] = this.#position(name);
    const isSmall = this.#members.length > NAMED_MAX;
    const radius = isSmall ? (role && role !== "other" ? 8 : 4) : 24;
    const isInside = !isSmall && name.length <= 4;
    const isNamed = !isSmall || (role && role !== "other");
    const marks = { class: `member ${role} ${state}`, "data-member": name, ...this.#hover(name) };
    return svg(
      "g",
      marks,
      svg("circle", { cx: x, cy: y, r: radius + 5, class: "halo" }),
      svg("circle", { cx: x, cy: y, r: radius, fill: colour(name), class: "disc" }),
      isNamed && svg("text", { x, y: isInside ? y : y + radius + 16, class: isInside ? "inside" : "" }, name),
    );
  }

  #keyMarks({ key, turn, partition, owners, fallbacks }) {
    const total = this.#partitions.owners.length;
    const start = point((partition + 0.5) / total, INNER - 2);
    const link = (kind) => (name) => {
      const bend = point((partition + 0.5) / total, MEMBERS - 10);
      return svg("path", {
        class: `link ${kind}`,
        d: `M${start}Q${bend} ${this.#position(name)}`,
        stroke: colour(name),
      });
    };
    const [[x, y], [labelX, labelY]] = [point(turn, OUTER + 12), point(turn, OUTER + 32)];
    const label = key.length > 14 ? `${key.slice(0, 13)}…` : key;
    // A label beside the ring would leave the picture, so it follows the ring.
    const angle = 360 * turn + (turn > 0.25 && turn < 0.75 ? 180 : 0);
    return [
      fallbacks.map(link("fallback")),
      owners.map(link("owner")),
      svg("path", { class: "chosen", d: arc(partition / total, (partition + 1) / total, OUTER + 3, INNER - 2) }),
      svg("circle", { class: "key", cx: x, cy: y, r: 7 }),
      svg("text", { class: "key-name", transform: `translate(${labelX} ${labelY}) rotate(${angle})` }, label),
    ];
  }

  /** The share of a member stands in the centre. Other text stands in a corner, because lines cross the centre. */
  #caption(member) {
    const { owners, moving } = this.#partitions;
    const moves = Object.keys(moving).length;
    const lines = (attributes, large, small) =>
      svg("g", attributes, svg("text", { y: -10, class: "large" }, large), svg("text", { y: 20 }, small));
    const corner = { class: "caption corner", transform: "translate(-312 -286)" };
    const has = member && `${member.name} owns ${count(member.owned_partitions, "partition")}`;
    return [
      moves ? lines(corner, moves, "partitions moving") : lines(corner, owners.length, "partitions"),
      member && lines({ class: "caption centre" }, percent(member.share), has),
    ];
  }

  /** Marks the partitions that move, and lets some of them travel from the old owner to the new one. */
  #moves() {
    const { owners, moving, members } = this.#partitions;
    const part = (partition) => arc(partition / owners.length, (partition + 1) / owners.length, OUTER + 8, OUTER + 3);
    const copies = Object.entries(moving).flatMap(([partition, later]) => {
      const giver = owners[partition].find((owner) => !later.includes(owner)) ?? owners[partition][0];
      const takers = later.filter((owner) => !owners[partition].includes(owner));
      return takers.map((taker) => ({ partition, from: members[giver], to: members[taker] }));
    });
    const shown = copies.filter((_, index) => index % Math.ceil(copies.length / TRAVELLERS_MAX) === 0);
    const traveller = ({ partition, from, to }, index) => {
      const way = `M${this.#position(from)}Q${point(partition / owners.length, INNER - 40)} ${this.#position(to)}`;
      const style = `offset-path: path("${way}"); animation-delay: ${-TRAVEL_SECONDS * ((index * SPREAD) % 1)}s`;
      return svg("rect", { class: "traveller", x: -5, y: -5, width: 10, height: 10, rx: 2, fill: colour(from), style });
    };
    return [
      svg("path", { class: "moving", d: Object.keys(moving).map(Number).map(part).join("") }),
      shown.map(traveller),
    ];
  }
}

function role({ name }, hovered, key) {
  if (hovered) return name === hovered.name ? "hovered" : "other";
  if (!key) return "";
  if (key.owners.includes(name)) return "owner";
  return key.fallbacks.includes(name) ? "fallback" : "other";
}

/** A fill for each name. With one zone there is nothing to tell apart, and no hatching. */
function patterns(names, members) {
  const zones = [...new Set(members.map(fullZone))].sort();
  return names.map((name) => {
    const zone = zones.indexOf(fullZone(members.find((member) => member.name === name) ?? {}));
    return svg(
      "pattern",
      { id: patternId(name), width: 8, height: 8, patternUnits: "userSpaceOnUse" },
      svg("rect", { width: 8, height: 8, fill: colour(name) }),
      zones.length > 1 && zone >= 0 && svg("path", { class: "hatch", d: HATCHES[zone % HATCHES.length] }),
    );
  });
}

/** The path of each member. */
function arcsByOwner({ owners, members, n }) {
  const paths = members.map(() => "");
  const width = FURTHER_BANDS / Math.max(n - 1, 1);
  for (let place = 0; place < n; place++) {
    const outer = place ? OUTER - FIRST_BAND - (place - 1) * width - BAND_GAP : OUTER;
    const inner = OUTER - FIRST_BAND - place * width;
    owners.forEach(({ [place]: owner }, partition) => {
      const [from, to] = [partition + ARC_GAP, partition + 1 - ARC_GAP].map((edge) => edge / owners.length);
      if (owner !== undefined) paths[owner] += arc(from, to, outer, inner);
    });
  }
  return paths;
}

/** The point at a part of a full turn, clockwise from the top. */
function point(turn, radius) {
  const angle = 2 * Math.PI * turn;
  return [Math.sin(angle), -Math.cos(angle)].map((unit) => Math.round(100 * radius * unit) / 100);
}

/** A part of a band between two radii. */
function arc(from, to, outer, inner) {
  const isLarge = Number(to - from > 0.5);
  const outside = `M${point(from, outer)}A${outer} ${outer} 0 ${isLarge} 1 ${point(to, outer)}`;
  return `${outside}L${point(to, inner)}A${inner} ${inner} 0 ${isLarge} 0 ${point(from, inner)}Z`;
}
