// The records of a topic, live or from a place on, and a form that sends one.

import {ask, button, by, element, open, row, showError, tell} from "./dom.js";

const SHOWN_MAX = 500, POLL_MS = 500, CUT_BYTES = 2000;

let topic, next, isLive = true;
const path = () => `/v3/clusters/-/topics/${encodeURIComponent(topic)}/records`;

export function showTopic(name) {
  topic = name;
  begin();
  return open("topic", name, follow, POLL_MS);
}

function begin() {
  const form = by("place").elements;
  for (const field of ["offset", "time"]) form[field].parentElement.hidden = form.from.value !== field;
  const from = {last: "-50", earliest: "earliest", offset: form.offset.value || "0",
    time: form.time.value ? new Date(form.time.value).toISOString() : "earliest"}[form.from.value];
  next = `${path()}?${new URLSearchParams({from, limit: 100, cut: CUT_BYTES})}`;
  by("records").replaceChildren();
  tell("Loading…", "topic-state");
}

async function follow() {
  const asked = next;
  if (!isLive) return;
  const found = await ask(asked, {where: "topic-errors"});
  if (next !== asked) return;   // The user has chosen another position.
  tell(found ? "" : "The latest records are unavailable.", "topic-state");
  if (!found) return;
  next = new URL(found.metadata.next).pathname + new URL(found.metadata.next).search;
  const body = by("records"), form = by("place").elements.form.value;
  for (const record of found.data) {
    const made = shown(record, form);
    made.record = record;
    body.prepend(made);
  }
  while (body.children.length > SHOWN_MAX) body.lastElementChild.remove();
}

function shown(record, form) {
  const value = data(record.value, form);
  for (const {name, value: bytes} of record.headers)
    value.append(element("div", `${name}: ${data(bytes === null ? null : {type: "BINARY", data: bytes}, "text").textContent}`, "quiet"));
  if (record.value?.cut) value.append(button("show all", `show all of ${record.partition_id}:${record.offset}`, async () => {
    const place = `${record.partition_id}:${record.offset}`;
    const found = await ask(`${path()}?${new URLSearchParams({from: place, limit: 1})}`, {where: "topic-errors"});
    if (found?.data[0]?.offset === record.offset) value.replaceWith(data(found.data[0].value, form));
  }));
  const time = record.timestamp ? new Date(record.timestamp).toLocaleString(undefined, {dateStyle: "short", timeStyle: "medium"}) : "–";
  return row(`${record.partition_id}:${record.offset}`, time, data(record.key, form), value);
}

// Bytes of the topic as text, JSON or hex. They only become text nodes.
function data(found, form) {
  if (found === null) return element("td", "null", "quiet data");
  let text = found.data;
  if (form === "hex" || found.type === "BINARY") {
    const bytes = found.type === "BINARY" ? Uint8Array.from(atob(text), c => c.charCodeAt(0)) : new TextEncoder().encode(text);
    text = form === "hex" ? [...bytes].map(byte => byte.toString(16).padStart(2, "0")).join(" ") : new TextDecoder().decode(bytes);
  } else if (form === "JSON") {
    try { text = JSON.stringify(JSON.parse(text), null, 2) } catch { /* It is none, or it was cut. */ }
  }
  return element("td", text, "data");
}

by("place").addEventListener("submit", event => event.preventDefault());
by("place").addEventListener("change", event => {
  if (event.target.name === "form") {
    const form = event.target.value;
    for (const made of [...by("records").children]) {
      const again = shown(made.record, form);
      again.record = made.record;
      made.replaceWith(again);
    }
  } else begin();
});
by("live").addEventListener("click", () => {
  isLive = !isLive;
  by("live").setAttribute("aria-pressed", isLive);
  by("live").textContent = isLive ? "Live" : "Paused";
});
by("send").addEventListener("submit", async event => {
  event.preventDefault();
  const {key, value} = event.target.elements;
  const body = {value: {type: "STRING", data: value.value}};
  if (key.value) body.key = {type: "STRING", data: key.value};
  const sent = await ask(path(), {method: "POST", body, where: "topic-errors"});
  if (sent && sent.error_code !== 200) showError(sent.message, "topic-errors");
  else if (sent) { value.value = ""; value.focus() }
});
