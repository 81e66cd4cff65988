// The members: how they are, how far they are from each other, and what can be done with them.

import { changeButtons } from "./changes.js";
import { badge, bar, el, patch, table } from "./dom.js";
import { bytes, count, duration, latency, number, percent, some } from "./format.js";
import { HeatMap } from "./heat-map.js";
import { colour, fullZone, nameTag, regionBadge, stateBadge } from "./members.js";
import { nodeCharts } from "./node-charts.js";

const COLUMNS = { Member: 8, State: 10, Zone: 6, Weight: 6, Disk: 7.5, Requests: 7.5, Load: 7, Actions: 16 };
/** The failing checks that are shown in place of a member's state, the most serious one first. */
const CAUSES = { hung_disk: "hung disk", slow_disk: "slow disk", stalls: "stalling", disk: "disk problem" };

export async function nodes(page) {
  const list = el("div", { class: "card members" });
  const charts = el("div", { class: "tiles by-member" }, nodeCharts([]));
  const heatMap = new HeatMap();
  const joining = "To add a node, start it with --seeds set to the peer address of any member.";
  page.place.append(
    el("div", { class: "title" }, el("h1", {}, "Nodes"), el("p", { class: "note" }, joining)),
    charts,
    list,
    heatMap.element,
  );
  let drawn = {};
  let charted;
  const sources = {
    nodes: { path: "/v1/nodes", ms: 2000 },
    past: { path: "/v1/nodes?node_history=true", ms: 10_000, late: true },
  };
  await page.follow(sources, ({ cluster, nodes, past }) => {
    if (past !== charted) patch(charts, nodeCharts(past.nodes));
    charted = past;
    // A new state is shown at once. The disks change all the time, and can wait for the other numbers.
    const states = cluster.members.map((it) => [it.name, it.state, it.weight, it.failing_checks]).join();
    if (nodes === drawn.nodes && states === drawn.states) return;
    drawn = { nodes, states };
    const activities = new Map(nodes.nodes.map((node) => [node.name, node]));
    const groups = byRegion(cluster);
    const shown = ({ region, members }) => {
      const rows = members.map((member) => cells(member, activities.get(member.name), page));
      if (!region) return table("Members", COLUMNS, rows);
      return [heading(region), table(`Members in ${region.name}`, COLUMNS, rows)];
    };
    patch(list, groups.flatMap(shown));
    heatMap.draw(
      nodes.nodes,
      groups.flatMap(({ members }) => members),
    );
  });
}

/** The members of each region, in the order of the places. A cluster without regions is one group. */
function byRegion({ regions = [], members }) {
  const groups = regions.map((region) => ({ region, members: members.filter((it) => it.region === region.name) }));
  const others = members.filter((member) => !regions.some(({ name }) => name === member.region));
  return [...groups, { members: others }].filter((group) => group.members.length);
}

const heading = (region) =>
  el(
    "div",
    { class: "region" },
    el("h2", {}, `Region ${region.name}`),
    regionBadge(region),
    el("span", { class: "note" }, count(region.places, "replica slot")),
  );

const twoLines = (first, second) => [el("div", {}, first), el("small", { title: second }, second)];

/** `activity` is missing for a member that has just joined, and its `report` if the member does not answer. */
function cells(member, activity, page) {
  const { name, state, weight, share, disk, version } = member;
  const report = state === "down" ? null : activity?.report;
  const shown = report?.drained && state === "up" ? "drained" : state;
  const { all } = report?.traffic ?? {};
  const fullness = disk.used_bytes / (disk.used_bytes + disk.available_bytes);
  return [
    twoLines(nameTag(name), report ? `${version}, up ${duration(report.uptime_seconds)}` : version),
    twoLines(stateOrCause(shown, member), activity ? seen(activity) : "–"),
    fullZone(member),
    twoLines(weight, `${percent(share)} share`),
    [twoLines(bytes(disk.used_bytes), `${bytes(disk.available_bytes)} free`), bar(fullness, colour(name))],
    twoLines(all ? `${number(all.per_second)} / s` : "–", `p99 ${latency(all?.p99_ms)}`),
    twoLines(report ? `${percent(report.cpu, 0)} CPU` : "–", report ? `${bytes(report.memory_bytes)} memory` : "–"),
    el("div", { class: "changes" }, changeButtons(member, shown, page)),
  ];
}

function stateOrCause(state, { failing_checks: failing = [] }) {
  const check = Object.keys(CAUSES).find((name) => failing.includes(name));
  return check && ["up", "suspect"].includes(state) ? badge(CAUSES[check], "warn") : stateBadge(state);
}

/** The state of a member as the others see it. */
function seen({ seen_up_by: up, suspected_by: suspecting, seen_down_by: down }) {
  const parts = [
    down.length && `seen down by ${some(down, 3)}`,
    suspecting.length && `suspected by ${some(suspecting, 3)}`,
  ].filter(Boolean);
  if (parts.length) return [...parts, ...(up ? [`seen up by ${up}`] : [])].join("; ");
  return up ? `seen up by ${up === 1 ? "its peer" : `all ${up} peers`}` : "no peer reports";
}
