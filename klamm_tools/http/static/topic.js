// The records of a topic, live or from a place on, and a form that sends one.

import {isOutOfDate, open} from "./dialog.js";
import {ask, by, counted, onSubmit, showError, tell} from "./dom.js";
import {CUT_BYTES, recordRow} from "./record.js";

const SHOWN_MAX = 500, POLL_MS = 500;
const LAST_COUNT = 50;   // Of each partition, as index.html says.
const PARTITIONS_NAMED_MAX = 20;

const fields = by("place").elements;
let topic, isLive;
// The progress since the user chose a position:
//   next          the query of the next request
//   isTail        new records push out old ones. Otherwise the table is a page, which stays until the user asks for the next one
//   hasMore       further records are known to exist
//   droppedCount  the number of records that have left the table
let reading;

const path = () => `/v3/clusters/-/topics/${encodeURIComponent(topic)}/records`;

export function showTopic(name) {
  topic = name;
  begin();
}

function begin() {
  for (const field of ["offset", "time"]) fields[field].parentElement.hidden = fields.from.value !== field;
  const from = {last: `-${LAST_COUNT}`, earliest: "earliest", offset: fields.offset.value || "0",
    time: fields.time.value ? new Date(fields.time.value).toISOString() : "earliest"}[fields.from.value];
  reading = {next: new URLSearchParams({from, cut: CUT_BYTES}), isTail: fields.from.value === "last", hasMore: false, droppedCount: 0};
  by("records").replaceChildren();
  by("more-records").hidden = true;
  tell("", "topic-gaps");
  resume();
}

function resume() {
  isLive = true;
  tell("Loading…", "topic-state");
  open("topic", topic, follow, POLL_MS);
}

const capacity = () => reading.isTail ? SHOWN_MAX : SHOWN_MAX - by("records").children.length;
const isPageOver = () => !capacity() && reading.hasMore;

async function follow(signal) {
  if (!isLive || isPageOver()) return true;
  const isFull = !capacity();   // Then the request only finds out whether there is a next page.
  reading.next.set("limit", capacity() || 1);
  const query = String(reading.next).replace(/%3A|%2C/g, decodeURIComponent);   // It names every partition, and a URL's length is limited.
  const found = await ask(`${path()}?${query}`, {where: "topic-errors", signal});
  if (signal.aborted) return false;
  if (!found) {
    tell("The latest records are unavailable.", "topic-state");
    return false;
  }
  reading.hasMore = found.has_more || isFull && found.data.length > 0;
  if (!isFull) {
    reading.next = new URL(found.metadata.next).searchParams;
    add(found.data);
  }
  showProgress(found.unavailable_partition_ids);
  return true;
}

function add(records) {
  const body = by("records"), rows = records.map(record => shown(record, false));
  if (reading.isTail) body.prepend(...rows.reverse());
  else body.append(...rows);
  for (; body.children.length > SHOWN_MAX; reading.droppedCount++) body.lastElementChild.remove();
}

function showProgress(unavailable) {
  const {hasMore, droppedCount} = reading;
  tell([
    `${counted(by("records").children.length, "record")}, ${reading.isTail ? "newest" : "oldest"} first.`,
    droppedCount && `No longer shown: ${counted(droppedCount, "earlier record")}.`,
    hasMore && (isPageOver() ? "There are more." : "Newer records are not shown yet."),
  ].filter(Boolean).join(" "), "topic-state");
  const names = unavailable.slice(0, PARTITIONS_NAMED_MAX).join(", ") + (unavailable.length > PARTITIONS_NAMED_MAX ? ", …" : "");
  tell(unavailable.length ? `${counted(unavailable.length, "partition")} without a leader cannot be read: ${names}.` : "", "topic-gaps");
  by("more-records").hidden = !isPageOver();
}

function showLiveness() {
  by("live").ariaPressed = isLive;
  by("live").textContent = !isLive ? "Paused" : isOutOfDate(by("topic")) ? "Out of date" : reading?.hasMore ? "Behind" : "Live";
}

function shown(record, isWhole) {
  const made = recordRow(record, fields.form.value, isWhole, async () => {
    const place = `${record.partition_id}:${record.offset}`;
    const found = await ask(`${path()}?${new URLSearchParams({from: place, limit: 1})}`, {where: "topic-errors"});
    if (found?.data[0]?.offset === record.offset) made.replaceWith(shown(found.data[0], true));
    else if (found) showError(`The record ${place} ${found.unavailable_partition_ids.length ? "cannot be read without a leader" : "has been deleted"}.`, "topic-errors");
  });
  return Object.assign(made, {record, isWhole});
}

by("topic").addEventListener("freshness", showLiveness);
by("place").addEventListener("submit", event => event.preventDefault());
by("place").addEventListener("change", event => {
  if (!by("topic").open) return;   // Closing the dialog ends the editing of a field.
  if (event.target.name !== "form") return begin();
  for (const made of [...by("records").children]) made.replaceWith(shown(made.record, made.isWhole));
});
by("live").addEventListener("click", () => {
  isLive = !isLive;
  showLiveness();
});
by("more-records").addEventListener("click", () => {
  reading.droppedCount += by("records").children.length;
  by("records").replaceChildren();
  by("more-records").hidden = true;
  by("records").closest(".scrolls").focus();
  resume();
});
onSubmit(by("send"), async ({key, value}) => {
  const body = {value: {type: "STRING", data: value.value}};
  if (key.value) body.key = {type: "STRING", data: key.value};
  const sent = await ask(path(), {method: "POST", body, where: "topic-errors"});
  if (!sent) return;
  if (sent.error_code !== 200) return showError(sent.message, "topic-errors");
  if (value.value === body.value.data) value.value = "";   // The user may be typing the next one already.
  value.focus();
});
