// The controllers' logs, as a table: a row for each controller, a column for each range of offsets. `strips.py` decides them.

import {by, element, fill, heading, symbol, unseen} from "./dom.js";
import {followEnd} from "./follow.js";

const EPOCH_COLOURS = 5;   // As many as style.css has.
const RECORDS = {"leader-change": "leader change", voters: "voters", metadata: "metadata records", omitted: "not shown"};

followEnd(by("strips"), "x");

export function showStrips({columns, strips}) {
  const box = by("strips");
  const offsets = element("tr");
  offsets.append(heading("col", "Offset", "node"), ...columns.map(([start]) => heading("col", start, "offset")),
    heading("col", columns.at(-1)?.[1] ?? "", "offset rest"),
    heading("col", facts("High watermark", "Hears", strips.map(({name}) => element("b", name.match(/\d+$/)))), "facts"));
  fill(box.querySelector("thead"), [offsets]);
  fill(box.querySelector("tbody"), strips.flatMap(strip =>
    strip.truncated.length ? [logRow(strip, columns, strips), truncatedRow(strip, columns)] : [logRow(strip, columns, strips)]));
}

function logRow({name, caption, high_watermark, boxes, hears}, columns, strips) {
  const made = element("tr"), title = heading("row", name, "node"), last = element("td", undefined, "facts");
  title.append(" ", element("small", caption));
  const cells = boxes.map((box, at) => {
    const end = columns[at][1], cell = boxCell(box, columns[at], end <= high_watermark ? "committed" : "uncommitted");
    cell.classList.toggle("commit-mark", end === high_watermark);
    return cell;
  });
  last.append(facts(high_watermark ?? "–", "", strips.map((other, at) => other.name === name ? element("b") : hearing(hears[at], other.name))));
  made.append(title, ...cells, element("td", undefined, "rest"), last);
  return made;
}

function truncatedRow({name, truncated}, columns) {
  const made = element("tr"), title = heading("row", unseen(`${name} `), "node");
  title.append(element("small", "removed by truncation"));
  made.append(title, ...truncated.map((box, at) => boxCell(box, columns[at], "truncated")), element("td", undefined, "rest"), element("td", undefined, "facts"));
  return made;
}

// `state`: committed, uncommitted or truncated.
function boxCell(box, [start, end], state) {
  const cell = element("td");
  if (!box) return cell;
  const {kind, epoch} = box, made = element("span", epoch ?? "", `box ${kind} ${state} ${epoch === null ? "" : `epoch-${epoch % EPOCH_COLOURS}`}`);
  made.title = `${end - start > 1 ? `offsets ${start} to ${end - 1}` : `offset ${start}`}: ${RECORDS[kind]}` +
    `${epoch === null ? "" : `, epoch ${epoch}`}, ${state === "uncommitted" ? "not known to be committed" : state}`;
  made.setAttribute("role", "img");
  cell.append(made);
  return cell;
}

function hearing(hears, other) {
  const [kind, words] = hears === null ? ["unsure", "unknown whether it hears"] : hears ? ["heard", "hears"] : ["not-heard", "does not hear"];
  const made = element("b");
  made.title = `${words} ${other}`;
  made.append(symbol(kind), unseen(`${made.title}. `));
  return made;
}

function facts(highWatermark, label, others) {
  const made = element("div");
  made.append(element("span", highWatermark, "watermark"), element("span", label, "label"), ...others);
  return made;
}
