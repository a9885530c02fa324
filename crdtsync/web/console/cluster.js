// Interprets a node's status: how each member is doing, and what needs attention.

import { count, duration, sum } from "./format.js";

const LAG_SECONDS = 3; // a peer that has lacked events for longer is shown as lagging
const GC_SECONDS = 60;

/** One row for each member, with `condition`: up, lagging, down, or its state if it is not a full member. */
export function members(status) {
  const records = { [status.node]: { state: status.role === "edge" ? "edge" : status.state, address: status.address }, ...status.members };
  return Object.entries(records).map(([name, record]) => {
    const self = name === status.node;
    const peer = Object.hasOwn(status.peers, name) ? status.peers[name] : null;
    const row = {
      ...record, name, self, peer,
      lag: peer && sum(Object.values(peer.lag)),
      behind: peer && sum(Object.values(peer.behind)),
      silence: peer?.last_heard ?? record.absent,
    };
    return { ...row, condition: condition(row) };
  });
}

function condition({ self, state, absent, peer }) {
  if (state !== "member") return state;
  if (self) return "up";
  if (absent != null || (peer && peer.state !== "up")) return "down";
  return peer?.lag_seconds > LAG_SECONDS ? "lagging" : "up";
}

/** The edge nodes that have a lease at this node. A name that starts with ~ is a placeholder, and no node. */
export function edges(status) {
  const leases = Object.entries(status.edges?.nodes ?? {});
  return leases.filter(([name]) => !name.startsWith("~")).map(([name, lease]) => ({ name, ...lease }));
}

/** The members that garbage collection waits for, as [name, seconds], longest first. */
export function blockers(collection) {
  return Object.entries(collection?.waits_for ?? {}).sort((a, b) => b[1] - a[1]);
}

export function findings(status, hubAlerts = []) {
  const absentSites = hubAlerts.filter((alert) => alert.condition === "absent_site").map((alert) => alert.subject);
  const problems = [], warnings = [];
  const { storage } = status;
  const refused = status.warnings.flatMap((warning) => warning.peers);
  for (const member of members(status)) {
    const { name, peer, lag } = member;
    if (absentSites.includes(name) || refused.includes(name)) continue; // another warning says more
    if (member.condition === "down") {
      problems.push(`${name} has been unreachable for ${duration(member.silence)}${lag ? ` and lacks ${count(lag, "event")}` : ""}.`);
    } else if (member.condition === "lagging") {
      warnings.push(`${name} has lagged for ${duration(peer.lag_seconds)} and lacks ${count(lag, "event")}.`);
    }
    if (peer?.skew_alarm) warnings.push(`The clock of ${name} differs by ${duration(Math.abs(peer.skew))}.`);
  }
  for (const [bucket, collection] of Object.entries(status.collection)) {
    const [name, seconds] = blockers(collection).find(([member]) => !absentSites.includes(member)) ?? [];
    // Under steady deletes there is always someone to wait for, so it is stuck only if the frontier stands still.
    if (Math.min(seconds, collection.frontier_age) > GC_SECONDS) {
      warnings.push(`Garbage collection of ${bucket} has waited ${duration(seconds)} for ${name}.`);
    }
  }
  if (["joining", "starting_over", "left", "superseded"].includes(status.state)) {
    problems.push(`This node's state is "${status.state}". \`crdtsync status\` explains it.`);
  }
  if (status.edges?.leased > 0 && status.edges.leased >= status.edges.max) {
    warnings.push(`${status.node} admits no more edge nodes. Raise \`edges_max\`, or shorten the leases.`);
  }
  if (storage.journal_error) problems.push(`The WAL failed and writes are rejected: ${storage.journal_error}`);
  if (storage.checkpoint_error) problems.push(`The last checkpoint failed: ${storage.checkpoint_error}`);
  if (storage.damaged_rows) problems.push(`${count(storage.damaged_rows, "corrupt row")} to repair from a peer.`);
  for (const { cause, reason, text, remedy } of status.warnings) {
    const isShown = reason === status.state || hubAlerts.some((alert) => alert.condition === cause && alert.subject === reason);
    if (!isShown) warnings.push(`${text} ${remedy}`);
  }
  if (status.rescue.length) warnings.push(`${count(status.rescue.length, "rescue file")} to review with \`crdtsync rescue show\`.`);
  return { problems, warnings };
}
