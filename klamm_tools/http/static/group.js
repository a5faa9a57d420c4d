// The members and positions of a consumer group or a share group.

import {open} from "./dialog.js";
import {ask, by, element, fill, row, tell} from "./dom.js";

const POLL_MS = 1000;

// The browser would resolve "." and "..", even if they were encoded; see `paths.py`.
const segmentOf = name => ["", ".", ".."].includes(name) ? `=${name}` : encodeURIComponent(name);

// `kind`: the name of the collection over REST.
export function showGroup(name, kind) {
  const path = `/v3/clusters/-/${kind}/${segmentOf(name)}`;
  const isShared = kind === "share-groups";
  by("h-position").textContent = isShared ? "Start" : "Committed";
  by("lags").replaceChildren();
  tell("Loading…", "group-state");
  return open("group", name, async signal => {
    const [group, lags] = await Promise.all([path, `${path}/lags`].map(url => ask(url, {where: "group-errors", signal})));
    if (signal.aborted) return false;
    if (!group || !lags) {
      tell(by("lags").children.length ? "Last known state" : "Unavailable", "group-state");
      return false;
    }
    by("group-state").textContent = `${group.state.toLowerCase().replaceAll("_", " ")}, ${isShared ? `a share group with ${group.consumer_count} members`
      : `${group.type.toLowerCase()} protocol, assignor: ${group.partition_assignor || "none"}`}`;
    fill(by("lags"), lags.data.map(lag => row(`${lag.topic_name}-${lag.partition_id}`, (isShared ? lag.start_offset : lag.current_offset) ?? "–", lag.log_end_offset ?? "unknown",
      element("span", lag.lag ?? "unknown", lag.lag ? "warn" : ""), lag.log_end_offset === null ? "a leader" : (isShared ? sharedWaitsFor : waitsFor)(group, lag))));
    return true;
  }, POLL_MS);
}

function waitsFor(group, lag) {
  if (lag.consumer_id === null) return group.state === "EMPTY" ? "a member to join" : "an assignment";
  const who = `${lag.client_id} (${lag.consumer_id})`;
  if (lag.lag === null) return "unknown";
  return lag.lag ? `${who} to read and commit` : `new records for ${who}`;
}

function sharedWaitsFor(group, lag) {
  if (group.state === "EMPTY") return "a member to join";
  if (lag.lag === null) return lag.start_offset === null ? "the first fetch" : "unknown";
  return lag.lag ? "members to acknowledge" : "new records";
}
