// The time line, as a table: a row for each node, a column for each step. `failovers.py` decides them.

import {by, clock, element, fill, heading, symbol} from "./dom.js";

// `nodes`: the names of the present nodes. `isLocal`: whether the times of failures are known.
export function showFailovers(failovers, nodes, isLocal) {
  by("no-failover").hidden = failovers.length > 0;
  by("lanes").hidden = !failovers.length;
  by("only-log").hidden = isLocal;
  const box = by("lanes"), wasAtEnd = box.scrollLeft + box.clientWidth >= box.scrollWidth - 2;
  const steps = failovers.flatMap(failover => failover.steps.map((step, at) => ({...step, isFirst: at === 0})));
  const marked = steps.flatMap(step => Object.keys(step.marks));
  const names = new Set([...marked.filter(name => name === "quorum"), ...nodes, ...marked]);
  const titles = element("tr"), times = element("tr");
  titles.append(element("td", undefined, "node"), ...failovers.map(title));
  times.append(element("td", undefined, "node"), ...steps.map(({after_ms, isFirst}) =>
    heading("col", after_ms ? `+${duration(after_ms)}` : "0 ms", isFirst ? "first" : "")));
  fill(box.querySelector("thead"), [titles, times]);
  fill(box.querySelector("tbody"), [...names].map(name => {
    const lane = element("tr");
    lane.append(heading("row", name, "node"), ...steps.map(step => cell(name, step)));
    return lane;
  }));
  if (wasAtEnd) box.scrollLeft = box.scrollWidth;   // A reader of an earlier failover keeps the place.
}

// Milliseconds for the steps of a failover, and seconds for those of a long outage.
function duration(ms) {
  return ms < 10_000 ? `${ms} ms` : `${(ms / 1_000).toFixed(1)} s`;
}

function title({at_ms, steps, replaced_ms, outage}) {
  const words = element("span", undefined, "title"), made = heading("col", words, "first");
  words.append(element("time", clock(at_ms)));
  made.colSpan = steps.length;
  if (outage) words.append(" ", element("strong", `quorum outage: ${outage}`, "bad"));
  for (const [node, ms] of Object.entries(replaced_ms))
    words.append(" ", element("strong", `${node} ${node.startsWith("broker") ? "fenced" : "replaced"} after ${duration(ms)}`));
  return made;
}

function cell(node, {marks, lanes, isFirst}) {
  const made = element("td", undefined, isFirst ? "first" : ""), lane = element("div", undefined, `lane ${lanes[node] ?? ""}`);
  for (const [kind, text] of marks[node] ?? []) lane.append(symbol(kind), element("span", text, "mark"));
  made.append(lane);
  return made;
}
