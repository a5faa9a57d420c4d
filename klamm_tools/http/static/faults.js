// The faults of requests, with their hits. Only a cluster of `klamm up --http` has them.

import {ask, button, by, element, fill, onSubmit, row} from "./dom.js";

const POLL_MS = 1000;
const APIS = ["Produce", "Fetch", "Metadata", "OffsetCommit", "OffsetFetch", "JoinGroup", "SyncGroup", "Heartbeat", "ConsumerGroupHeartbeat",
  "FindCoordinator", "ListOffsets", "InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn", "CreateTopics"];
const RESULTS = ["response lost", "request lost", "response held", "request held", "NOT_LEADER_OR_FOLLOWER", "REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS",
  "NOT_COORDINATOR", "REBALANCE_IN_PROGRESS", "TOPIC_AUTHORIZATION_FAILED", "MESSAGE_TOO_LARGE", "UNKNOWN_SERVER_ERROR"];

async function update() {
  const answer = await fetch("/api/faults").catch(() => null);
  by("faults").hidden = !answer?.ok;
  if (answer?.status === 404) clearInterval(polling);   // This console cannot inject faults.
  if (!answer?.ok) return;
  const found = await answer.json();
  fill(by("fault-rows"), found.length ? found.map(({id, fault, hits}) => {
    const {api, then, ...rest} = fault;
    const box = element("td"), where = `fault ${id}`;
    if (then.endsWith("held")) box.append(button("release", `release ${where}`, () => change(`/api/faults/${id}/release`, "POST")));
    box.append(button("end", `end ${where}`, () => change(`/api/faults/${id}`, "DELETE")));
    const which = Object.entries(rest).filter(([, value]) => value !== null).map(([name, value]) => `${name} ${value}`);
    return row([api ?? "all", ...which].join(", "), then, element("span", hits, hits ? "good" : ""), box);
  }) : [row("none", "", "", "")]);
}

async function change(path, method, body) {
  const done = await ask(path, {method, body});
  await update();
  return done;
}

for (const [name, values] of [["api", APIS], ["then", RESULTS]])
  by("new-fault").elements[name].append(...values.map(value => element("option", value)));
onSubmit(by("new-fault"), async ({api, topic, client_id, then, times}) => {
  const body = {api: api.value, then: then.value, times: Number(times.value) || 1};
  if (topic.value) body.topic = topic.value;
  if (client_id.value) body.client_id = client_id.value;
  await change("/api/faults", "POST", body);
});
const polling = setInterval(update, POLL_MS);
update();
