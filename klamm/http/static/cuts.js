// The network partitions of a local cluster, and a form that separates two sides.

import {ask, button, by, element, fill, row, tell} from "./dom.js";

const POLL_MS = 1000;

let isLocal = false;

// `names`: the nodes of a local cluster; null for any other cluster.
export function showNetwork(names) {
  isLocal = Boolean(names);
  by("cannot-cut").hidden = isLocal;
  by("can-cut").hidden = !isLocal;
  fill(by("side"), (names ?? []).map(name => {
    const label = element("label"), box = element("input");
    Object.assign(box, {type: "checkbox", value: name});
    label.append(box, name);
    return label;
  }));
}

export const isolate = node => change("/api/cuts", "POST", {node});

async function update() {
  if (!isLocal) return;
  const response = await fetch("/api/cuts").catch(() => null);
  if (!response?.ok) return fill(by("cuts"), [row("The current cuts are unknown.")]);
  const cuts = await response.json();
  fill(by("cuts"), cuts.length ? cuts.map(({id, node, along_with, others}) =>
    row(element("span", `${[node, ...along_with].join(", ")} cut off from ${others.join(", ") || "all"}`, "warn"),
      button("heal", `heal cut ${id}`, () => change(`/api/cuts/${id}`, "DELETE")))) : [row("No node is cut off.")]);
}

async function change(path, method, body) {
  const done = await ask(path, {method, body, where: "cut-problem"});
  if (!done) by("cut-problem").scrollIntoView({block: "nearest"});
  await update();
  return done;
}

by("new-cut").addEventListener("submit", async event => {
  event.preventDefault();
  const names = selector => [...by("side").querySelectorAll(selector)].map(box => box.value);
  const [node, ...along_with] = names(":checked"), others = names("input:not(:checked)");
  if (!node || !others.length) return tell("Select the nodes of one side: at least one, but not all.", "cut-problem");
  if (await change("/api/cuts", "POST", {node, along_with, others})) event.target.reset();
});
setInterval(update, POLL_MS);
