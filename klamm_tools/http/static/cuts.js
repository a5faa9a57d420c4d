// The network partitions of a local cluster, and a form that separates two sides.

import {ask, button, by, element, fill, onSubmit, row, showError} from "./dom.js";

const POLL_MS = 1000;

let canCut = false;
let cuts = [];

// `names`: the nodes of a cluster whose network can be cut; otherwise null.
export function showNetwork(names) {
  canCut = Boolean(names);
  by("network").hidden = !canCut;
  fill(by("side"), (names ?? []).map(name => {
    const label = element("label"), box = element("input");
    Object.assign(box, {type: "checkbox", value: name});
    label.append(box, name);
    return label;
  }));
}

const cutsOf = name => cuts.filter(({node, along_with}) => [node, ...along_with].includes(name));

// The button that isolates a node, or heals it if it is cut off.
export function networkButton(node) {
  if (!cutsOf(node).length) return button("isolate", `isolate ${node}`, () => change("/api/cuts", "POST", {node}));
  return button("heal", `heal ${node}`, async () => {
    for (const {id} of cutsOf(node)) await change(`/api/cuts/${id}`, "DELETE");
  });
}

async function update() {
  if (!canCut) return;
  const response = await fetch("/api/cuts").catch(() => null);
  if (!response?.ok) return fill(by("cuts"), [row("The current cuts are unknown.")]);
  const before = JSON.stringify(cuts);
  cuts = await response.json();
  if (JSON.stringify(cuts) !== before) document.dispatchEvent(new Event("redraw"));
  fill(by("cuts"), cuts.length ? cuts.map(({id, description}) =>
    row(element("span", description, "warn"),
      button("heal", `heal cut ${id}`, () => change(`/api/cuts/${id}`, "DELETE")))) : [row("No node is cut off.")]);
}

async function change(path, method, body) {
  const done = await ask(path, {method, body});
  await update();
  return done;
}

onSubmit(by("new-cut"), async () => {
  const names = selector => [...by("side").querySelectorAll(selector)].map(box => box.value);
  const [node, ...along_with] = names(":checked"), others = names("input:not(:checked)");
  if (!node || !others.length) return showError("Select the nodes of one side: at least one, but not all.");
  if (await change("/api/cuts", "POST", {node, along_with, others})) by("new-cut").reset();
});
setInterval(update, POLL_MS);
