// Changes of the members. Each one can be confirmed only while it shows the plan for its inputs.

import { send } from "./api.js";
import { openDialog, tell } from "./dialog.js";
import { button, el, field, select, table } from "./dom.js";
import { bytes, count, duration, some } from "./format.js";
import { nameTag } from "./members.js";

const LOSS =
  "What only this member has is lost for good: its keys in buckets with N=1, and writes that no other owner has got.";

/**
 * Each change has its `route`, a `text` about it, perhaps a `warning`, and an `input` with its label. `body` makes the
 * request from the name of the member and the value of the input.
 */
const CHANGES = {
  Drain: {
    route: "drain",
    text: "The member tells load balancers and clients to go elsewhere. It keeps its data, and goes on serving.",
    plan: drainPlan,
  },
  Resume: {
    route: "drain",
    text: "The member takes clients again.",
    body: (node) => ({ node, undo: true }),
    plan: () => el("p", {}, "No data moves."),
  },
  Weight: {
    route: "weight",
    text: "A member of weight 2 gets twice the data of a member of weight 1.",
    input: ({ weight }) => [
      "New weight",
      el("input", { type: "number", min: 1, max: 1000, required: true, value: weight }),
    ],
    body: (node, weight) => ({ node, weight: Number(weight) }),
  },
  Leave: { route: "leave", text: "The member hands over its partitions. Then its process ends.", tone: "danger" },
  Stay: { route: "stay", text: "The member stays after all, and gets its share back." },
  Replace: {
    route: "replace",
    text:
      "The member is given up with its data, because a new one has joined in its place. " +
      "An empty node that you start with the same name replaces it without this step.",
    input: (old, members) => {
      const others = members.filter(({ name, state }) => name !== old.name && state !== "down");
      return ["New member", Object.assign(select(["", ...others.map(({ name }) => name)]), { required: true })];
    },
    warning: LOSS,
    body: (old, name) => ({ old, new: name }),
    tone: "danger",
  },
  Remove: {
    route: "remove",
    text: "The member is given up with its data. The others restore its share from their copies.",
    warning: LOSS,
    tone: "danger",
  },
};

const BY_STATE = { down: ["Replace", "Remove"], leaving: ["Stay"], drained: ["Resume", "Weight", "Leave"] };

/** The buttons for a member in this state. */
export const changeButtons = (member, state, page) =>
  (BY_STATE[state] ?? ["Drain", "Weight", "Leave"]).map((label) =>
    button(label, () => propose(label, member, page), { "aria-label": `${label} ${member.name}`, "data-key": label }),
  );

function propose(label, member, page) {
  const { route, text, warning, input, tone, plan = movePlan, body = (node) => ({ node }) } = CHANGES[label];
  const [inputLabel, control] = input?.(member, page.state.cluster.members) ?? [];
  const request = (query) => send("POST", `/v1/admin/${route}${query}`, body(member.name, control?.value));
  const planned = el("div", { class: "plan", tabindex: 0, role: "group", "aria-label": "Plan", "aria-live": "polite" });
  const run = async () => {
    await request("");
    tell(`${label} ${member.name}: accepted.${route === "drain" ? "" : " It begins within seconds."}`);
    page.reload("nodes");
  };
  const about = [el("p", {}, text), warning && el("p", { class: "bad" }, warning)];
  const content = [about, control && field(inputLabel, control), el("h3", {}, "The plan"), planned];
  const dialog = openDialog({ title: `${label} ${member.name}`, content, action: "Confirm", tone, run });
  const confirm = dialog.querySelector(".buttons button");

  async function showPlan() {
    const value = control?.value;
    confirm.disabled = true;
    if (control?.validity.valid === false) return planned.replaceChildren(control.validationMessage);
    const [answer, error] = await request("?plan=true").then(
      (found) => [found],
      (failure) => [null, failure],
    );
    if (value !== control?.value) return;
    planned.replaceChildren(el("div", {}, error ? el("p", { class: "bad" }, error.message) : plan(answer)));
    confirm.disabled = Boolean(error);
  }
  control?.addEventListener("input", showPlan);
  showPlan();
}

function movePlan({ partitions, bytes: size, eta_seconds: seconds, members }) {
  if (!partitions) return el("p", {}, "No data moves.");
  const moved =
    `${count(partitions, "copy", "copies")} of partitions would move: about ${bytes(size)}, ` +
    `in ${duration(Math.max(seconds, 1))} or more.`;
  const changed = members.filter(({ receives, gives }) => receives || gives);
  changed.sort((one, other) => one.name.localeCompare(other.name));
  const rows = changed.map(({ name, receives, gives, owns }) => [nameTag(name), receives, gives, owns]);
  return [el("p", {}, moved), table("Partitions", { Member: 7, Gets: 4, Gives: 4, "Has then": 5 }, rows)];
}

function drainPlan({ node, others_ready: others, if_stopped: { below_quorum: lost } }) {
  const stopping = lost
    ? el(
        "p",
        { class: "bad" },
        `Do not stop ${node} afterwards: ${count(lost, "partition")} of some bucket would lack a quorum.`,
      )
    : el("p", { class: "good" }, `You can stop ${node} afterwards: every partition keeps its quorum.`);
  return [el("p", {}, `No data moves. Clients go to ${some(others)}.`), stopping];
}
