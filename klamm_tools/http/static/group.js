// The members and positions of a consumer group or a share group.

import {ask, by, element, fill, open, row, tell} from "./dom.js";

const POLL_MS = 1000;

// `kind`: the name of the collection over REST.
export function showGroup(name, kind) {
  const path = `/v3/clusters/-/${kind}/${encodeURIComponent(name)}`;
  const isShared = kind === "share-groups";
  by("h-position").textContent = isShared ? "Start" : "Committed";
  by("lags").replaceChildren();
  tell("Loading…", "group-state");
  return open("group", name, async () => {
    const [group, lags] = await Promise.all([ask(path, {where: "group-errors"}), ask(`${path}/lags`, {where: "group-errors"})]);
    if (!group || !lags) return tell(by("lags").children.length ? "Last known state" : "Unavailable", "group-state");
    by("group-state").textContent = `${group.state.toLowerCase().replaceAll("_", " ")}, ${isShared ? `a share group with ${group.consumer_count} members`
      : `${group.type.toLowerCase()} protocol, assignor: ${group.partition_assignor || "none"}`}`;
    fill(by("lags"), lags.data.map(lag => row(`${lag.topic_name}-${lag.partition_id}`, (isShared ? lag.start_offset : lag.current_offset) ?? "–", lag.log_end_offset ?? "–",
      element("span", lag.lag ?? "–", lag.lag ? "warn" : ""), isShared ? sharedWaitsFor(group, lag) : waitsFor(group, lag))));
  }, POLL_MS);
}

function waitsFor(group, lag) {
  if (lag.consumer_id === null) return group.state === "EMPTY" ? "a member to join" : "an assignment";
  const who = `${lag.client_id} (${lag.consumer_id})`;
  return lag.lag ? `${who} to read and commit` : `new records for ${who}`;
}

function sharedWaitsFor(group, lag) {
  if (group.state === "EMPTY") return "a member to join";
  return lag.lag ? "members to acknowledge" : "new records";
}
