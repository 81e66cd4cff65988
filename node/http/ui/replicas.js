// What the disk of each member holds of a key, side by side.

import { badge, card, el, empty } from "./dom.js";
import { bytes } from "./format.js";
import { nameTag } from "./members.js";

const PREVIEW_CHARS_MAX = 120;
const ACTOR_DIGITS = 6;

/** Takes the answer of `/v1/replicas`, or the `error` instead of it. */
export function replicasCard({ replicas, error }) {
  if (error) return card("The copy of each replica", empty(error.message));
  const dots = ({ copy }) => copy.versions.map(({ etag }) => etag).join();
  const owners = replicas.filter(({ owner, copy }) => owner && copy);
  const agreed = ["No owner answers.", "Only one owner answers."][owners.length];
  const verdict = owners.every((owner) => dots(owner) === dots(owners[0]))
    ? (agreed ?? `The ${owners.length} owners that answer agree.`)
    : "The owners differ. Reads and anti-entropy repair that.";
  const clocks = " A clock has the last write that a copy has seen of each disk.";
  return card(
    "The copy of each replica",
    el("p", { class: "note" }, verdict, clocks),
    el(
      "div",
      { class: "side-by-side" },
      replicas.map((replica) => column(replica, replicas)),
    ),
  );
}

function column({ node, owner, copy }, replicas) {
  const roles = [
    badge(owner ? "owner" : "no owner"),
    copy?.hint_for && badge(`hint for ${copy.hint_for}`, "info"),
    copy?.damaged && badge("damaged", "bad"),
    owner && copy && isBehind(copy, replicas) && badge("behind", "warn"),
  ];
  const content = copy?.found
    ? el(
        "dl",
        {},
        el("dt", {}, "Clock"),
        el("dd", {}, copy.clock.map(dot)),
        el("dt", {}, "Versions"),
        copy.versions.map(version),
      )
    : empty(copy ? "Holds nothing." : "Does not answer.");
  return el("section", { class: "replica" }, el("h3", { class: "facts" }, nameTag(node), roles), content);
}

/** Whether another copy has a version that this one has not seen. */
function isBehind({ clock }, replicas) {
  const isSeen = ({ dot }) => clock.some(({ actor, counter }) => actor === dot.actor && counter >= dot.counter);
  return replicas.some(({ copy }) => copy && !copy.versions.every(isSeen));
}

const dot = ({ actor, counter }) =>
  el("code", { class: "dot", title: actor }, `${actor.slice(0, ACTOR_DIGITS)}:${counter}`);

function version(held) {
  const text = held.text ?? JSON.stringify(held.value) ?? `${held.content_type}, ${bytes(held.bytes)}`;
  const preview = held.deleted
    ? badge("tombstone")
    : el("span", { class: "preview" }, text.slice(0, PREVIEW_CHARS_MAX));
  return el("dd", {}, dot(held.dot), preview);
}
