// Changes of the members. Each one can be confirmed only while it shows the plan for its inputs.

import { send } from "./api.js";
import { openDialog, tell } from "./dialog.js";
import { button, el, field, select, table } from "./dom.js";
import { bytes, count, duration, some } from "./format.js";
import { nameTag } from "./members.js";

const LOSS =
  "Data stored only on this member is lost permanently: keys in buckets with N=1, and writes not yet replicated.";

/**
 * Each change has its `route`, a `text` about it, perhaps a `warning`, and an `input` with its label. `body` makes the
 * request from the name of the member and the value of the input.
 */
const CHANGES = {
  Drain: {
    route: "drain",
    text: "The member tells load balancers and clients to use other nodes. It keeps its data and continues to serve.",
    plan: drainPlan,
  },
  Resume: {
    route: "drain",
    text: "Load balancers and clients can use the member again.",
    body: (node) => ({ node, undo: true }),
    plan: () => el("p", {}, "No data will move."),
  },
  Weight: {
    route: "weight",
    text: "A member with weight 2 stores twice as much data as a member with weight 1.",
    input: ({ weight }) => [
      "New weight",
      el("input", { type: "number", min: 1, max: 1000, required: true, value: weight }),
    ],
    body: (node, weight) => ({ node, weight: Number(weight) }),
  },
  Leave: { route: "leave", text: "The member hands off its partitions and then shuts down.", tone: "danger" },
  Stay: { route: "stay", text: "The member stops leaving and gets its share of the ring back." },
  Replace: {
    route: "replace",
    text:
      "Removes this member and abandons its data. A member that has already joined takes its place. " +
      "You can skip this step by starting an empty node with the same name.",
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
    text: "Removes this member and abandons its data. Its partitions are rebuilt from the remaining replicas.",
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
    tell(`${label} ${member.name}: accepted.${route === "drain" ? "" : " The change starts in a few seconds."}`);
    page.reload("nodes");
  };
  const about = [el("p", {}, text), warning && el("p", { class: "bad" }, warning)];
  const content = [about, control && field(inputLabel, control), el("h3", {}, "Plan"), planned];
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

function movePlan({ partitions, bytes: size, eta_seconds: seconds, bytes_missing: missing, members }) {
  if (!partitions) return el("p", {}, "No data will move.");
  const moved =
    `${count(partitions, "partition replica")} would move (about ${bytes(size)}), ` +
    `taking at least ${duration(Math.max(seconds, 1))}.`;
  const changed = members.filter(({ receives, gives }) => receives || gives);
  changed.sort((one, other) => one.name.localeCompare(other.name));
  const rows = changed.map(({ name, receives, gives, owns }) => [nameTag(name), receives, gives, owns]);
  const outcome = missing
    ? el("p", { class: "bad" }, `The data would not fit: the disks lack about ${bytes(missing)}.`)
    : el("p", {}, moved);
  return [outcome, table("Partitions", { Member: 7, Gains: 4, Loses: 4, "New total": 5 }, rows)];
}

function drainPlan({ node, others_ready: others, if_stopped: { below_quorum: lost }, wait_reason: reason }) {
  const harm = lost ? `${count(lost, "partition")} would lose quorum for some buckets` : reason;
  const disk = "Before you replace its disk, run rondo drain --wait.";
  const stopping = harm
    ? el("p", { class: "bad" }, `Do not stop ${node} afterwards: ${harm}.`)
    : el("p", { class: "good" }, `You can stop ${node} afterwards: every partition keeps its quorum. ${disk}`);
  return [el("p", {}, `No data will move. Clients will use ${some(others)}.`), stopping];
}
