// The work in the background, each kind with its progress and its time left.

import { bar, el } from "./dom.js";
import { ago, bytes, count, duration, number, sum } from "./format.js";

const OBSTACLES = {
  "member-down": "is down",
  "no-answer": "is not responding",
  "not-installed": "has not learned of the move yet",
  recovering: "is still being refilled",
  disk: "has a failing disk",
};

/** Each kind has its row all the time, so that the page does not jump when some work begins. */
export function workList({ nodes: { work }, cluster, transfers, backup, buckets }) {
  const kinds = {
    Hints: hints(work),
    Repair: repair(work),
    Transfers: moves(transfers),
    Reaping: reaping(work, cluster, buckets),
    Backup: backups(work.backup, backup),
  };
  return el(
    "ul",
    { class: "work" },
    Object.entries(kinds).map(([name, shown]) => workRow(name, shown)),
  );
}

/** `job` has `left`, `total` and `eta_seconds`. Without one, there is nothing to do. */
export function workRow(name, { text, job }) {
  const time = job?.eta_seconds == null ? "waiting" : `${duration(job.eta_seconds)} left`;
  return el(
    "li",
    { class: job ? "busy" : "" },
    el("b", {}, name),
    el("span", { class: "what", title: text }, text),
    el("span", { class: "time" }, job ? time : "idle"),
    bar(job ? 1 - job.left / job.total : 0),
  );
}

function hints({ hints: job }) {
  if (!job.left) return { text: "No pending hints" };
  return { job, text: `${count(job.left, "hint")} waiting for handoff` };
}

function repair({ refill, repair: job, keys_repaired: keys }) {
  if (refill.left) return { job: refill, text: `${count(refill.left, "partition")} to refill after data loss` };
  const repaired = `${count(keys, "key")} repaired so far`;
  if (!job.left) return { text: `Replicas were in sync at the last check; ${repaired}` };
  return { job, text: `${number(job.total - job.left)} of ${count(job.total, "comparison")} in sync; ${repaired}` };
}

function moves({ members }) {
  if (!members.length) return { text: "No partitions are moving" };
  const [total, done] = [sum(members, (one) => one.receives), sum(members, (one) => one.received)];
  const times = members.map((member) => member.eta_seconds).filter((seconds) => seconds != null);
  const [obstacle] = members.flatMap((member) => member.obstacles);
  const detail = obstacle
    ? `${obstacle.node ?? "a member"} ${OBSTACLES[obstacle.obstacle] ?? obstacle.obstacle}`
    : `${bytes(sum(members, (one) => one.bytes_per_second))} / s`;
  const text = total ? `${done} of ${count(total, "partition")} copied; ${detail}` : "Removing old replicas";
  return { text, job: { left: total - done, total, eta_seconds: times.length ? Math.max(...times) : null } };
}

function reaping({ reaping: round, rows_reaped: rows }, { reaping_delays: delays, health, moving }, counts) {
  if (delays.length) return { job: { left: 1, total: 1 }, text: `Tombstones cannot be reaped yet: ${delays[0]}` };
  const removed = `${count(rows, "row")} removed so far`;
  const tombstones = sum(counts?.buckets ?? [], (bucket) => bucket.tombstones);
  if (!tombstones) return { text: counts ? `No pending tombstones; ${removed}` : removed };
  const waiting = `${count(tombstones, "tombstone")} waiting`;
  if (health !== "healthy" || moving) return { job: { left: 1, total: 1 }, text: `${waiting} for a stable cluster` };
  return { job: round, text: `${waiting} for the next round; ${removed}` };
}

/** `job` is the running backup, and `noted` the answer about the last complete one. */
export function backups(job, noted) {
  if (job) return { job, text: `${job.total - job.left} of ${count(job.total, "partition")} copied` };
  if (!noted?.last) return { text: noted ? "No backups yet" : "…" };
  const { started, keys, bytes: size } = noted.last;
  return { text: `Last backup ${ago(started)}: ${count(keys, "key")}, ${bytes(size)}` };
}
