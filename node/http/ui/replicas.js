// What the disk of each member holds of a key, side by side.

import { badge, card, el, empty } from "./dom.js";
import { bytes } from "./format.js";
import { nameTag } from "./members.js";

const TITLE = "Replicas";
const PREVIEW_CHARS_MAX = 120;
const CLOCKS = "A vector clock lists the latest write that the replica has seen from each node.";

/** Takes the answer of `/v1/replicas`, or the `error` instead of it. */
export function replicasCard({ replicas, lineage, error }) {
  if (error) return card(TITLE, empty(error.message));
  const labels = new Map(lineage?.labels.map(({ dot, label }) => [dotKey(dot), label]));
  const label = (dot) => labels.get(dotKey(dot)) ?? dotKey(dot);
  return card(
    TITLE,
    el("p", { class: "note" }, `${verdict(replicas)} ${CLOCKS}`),
    el(
      "div",
      { class: "side-by-side" },
      replicas.map((replica) => column(replica, replicas, label)),
    ),
    relations(lineage).map((sentence) => el("p", { class: "note lineage" }, sentence)),
  );
}

const dotKey = ({ actor, counter }) => `${actor}:${counter}`;

function verdict(replicas) {
  const etags = ({ copy }) => copy.versions.map(({ etag }) => etag).join();
  const owners = replicas.filter(({ owner, copy }) => owner && copy);
  if (owners.length === 0) return "No replica responded.";
  if (owners.length === 1) return "Only one replica responded.";
  return owners.every((owner) => etags(owner) === etags(owners[0]))
    ? `The ${owners.length} replicas that responded agree.`
    : "The replicas differ. Read repair or anti-entropy will fix that.";
}

/** Says which version descends from which. A node of an earlier release sends no lineage. */
function relations({ descent = [], concurrent = [] } = {}) {
  const sentences = descent.flatMap(({ versions, ancestors }) =>
    // Siblings share one vector clock, which does not tell which of them has seen an earlier write.
    versions.length === 1
      ? `${versions[0]} descends from ${ancestors.join(" and ")}.`
      : ancestors.map((ancestor) => `At least one of ${versions.join(" and ")} descends from ${ancestor}.`),
  );
  return concurrent.length ? [...sentences, `${concurrent.join(" and ")} are concurrent.`] : sentences;
}

function column({ node, owner, copy }, replicas, label) {
  const roles = [
    badge(owner ? "replica" : "not a replica"),
    copy?.hint_for && badge(`hint for ${copy.hint_for}`, "info"),
    copy?.damaged && badge("damaged", "bad"),
    owner && copy && isBehind(copy, replicas) && badge("behind", "warn"),
  ];
  const content = copy?.found
    ? el(
        "dl",
        {},
        el("dt", {}, "Vector clock"),
        el("dd", {}, copy.clock.map(label).sort().map(dot)),
        el("dt", {}, "Versions"),
        copy.versions.map((held) => version(held, label)),
      )
    : empty(copy ? "Nothing stored." : "No response.");
  return el("section", { class: "replica" }, el("h3", { class: "facts" }, nameTag(node), roles), content);
}

/** Whether another copy has a version that this one has not seen. */
function isBehind({ clock }, replicas) {
  const isSeen = ({ dot }) => clock.some(({ actor, counter }) => actor === dot.actor && counter >= dot.counter);
  return replicas.some(({ copy }) => copy && !copy.versions.every(isSeen));
}

const dot = (label) => el("code", { class: "dot" }, label);

function version(held, label) {
  const text = held.text ?? JSON.stringify(held.value) ?? `${held.content_type}, ${bytes(held.bytes)}`;
  const preview = held.deleted
    ? badge("tombstone")
    : el("span", { class: "preview" }, text.slice(0, PREVIEW_CHARS_MAX));
  return el("dd", {}, dot(label(held.dot)), preview);
}
