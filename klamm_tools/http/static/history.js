// The History section: a timeline with a row per event and a lane per node. `timeline.py` lays it out.

import {changeList} from "./changes.js";
import {by, clock, counted, element, fill, symbol} from "./dom.js";
import {followEnd} from "./follow.js";
import {keyOf, withDroppedRows} from "./kept_rows.js";
import {explanationLink} from "./why.js";

const WIDE_LANES_MAX = 7;   // With more nodes than this, their names are written vertically.
const RECENT_RAFT_EVENTS_MAX = 12;   // For each controller.
const NOTES = {
  "last known": "Newer events may be missing.",
  unavailable: "No controller has returned the metadata log, so elections and metadata changes are not shown.",
};
const HELD_NOTE = "There are newer events. Jump to latest to see them.";

let items = new Map();   // The list items by key. Reusing them preserves focus, open details and the scroll position.
let controllers = [];    // The latest Raft strips, which include each controller's events.
let shownEpisodes = [];
let isFollowing = true;

const follow = followEnd(by("timeline"), "y", value => {
  const hasResumed = value && !isFollowing;
  by("to-latest").hidden = isFollowing = value;
  if (hasResumed) document.dispatchEvent(new Event("redraw"));   // This drops the rows that were kept for the reader.
});
by("to-latest").addEventListener("click", () => { follow(true); by("timeline").focus() });

// `strips` are the Raft strips, and `currentNodes` are the names of the cluster's nodes.
export function showHistory({freshness, is_compacted, is_truncated, episodes: latest}, strips, currentNodes) {
  controllers = strips;
  showFreshness(freshness);
  const keepsRows = is_truncated && !isFollowing;
  const episodes = keepsRows ? withDroppedRows(shownEpisodes, latest) : latest;
  if (!episodes) {
    by("history-note").textContent = HELD_NOTE;
    return;
  }
  shownEpisodes = episodes;
  if (!keepsRows) by("history-start").textContent = is_truncated ? "Run “klamm events” to see earlier events."
    : is_compacted ? "Earlier events are no longer in the metadata log." : "";
  const nodes = [...new Set([...currentNodes, ...episodes.flatMap(({rows}) => rows.flatMap(row => Object.keys(row.marks)))])];
  by("timeline").classList.toggle("wide", nodes.length <= WIDE_LANES_MAX);
  fill(by("lane-names"), nodes.map(name => element("span", name)));
  showEpisodes(episodes, nodes);
  showOpenRaftEvents();
}

// Mark the history as out of date, because the page has lost its connection to the console.
export function showHistoryDisconnected() {
  showFreshness(items.size ? "last known" : "unavailable");
}

function showFreshness(freshness) {
  by("history-freshness").textContent = freshness === "current" ? "" : freshness;
  by("history-note").textContent = NOTES[freshness] ?? "";
}

function showEpisodes(episodes, nodes) {
  const previousItems = items, list = by("events");
  items = new Map();
  function place(key, create, time, state) {
    const item = previousItems.get(key) ?? listItem(create());
    items.set(key, item);
    const decisionCount = state.times && Math.max(state.times, state.offsets.length);
    if (item.decisionCount && item.decisionCount !== decisionCount) update(item.querySelector("details"), create());
    item.decisionCount = decisionCount;
    item.classList.toggle("in-outage", Boolean(state.is_outage));
    fill(item.firstChild, nodes.map(node => lane(node, state)));
    fill(item.querySelector("time"), [element("span", time)]);
    return item;
  }
  let previousRow = {lanes: {}};
  for (const {outage, titles, rows} of episodes) {
    const episodeItems = [], hasTitle = outage || titles.length > 0;
    if (hasTitle)
      episodeItems.push(place(JSON.stringify([rows[0].id, outage, titles]), () => title(outage, titles), "", {...previousRow, marks: {}, times: undefined}));
    for (const row of rows)
      episodeItems.push(place(keyOf(row), () => event(row), hasTitle && row !== rows[0] ? `+${row.elapsed}` : clock(row.at_ms), row));
    episodeItems.forEach((item, index) => item.classList.toggle("first", index === 0));
    previousRow = rows.at(-1);
  }
  for (const [key, item] of previousItems) if (!items.has(key)) item.remove();
  [...items.values()].forEach((item, index) => list.children[index] === item || list.insertBefore(item, list.children[index] ?? null));
}

// Repeated config changes and catch-ups update their row, which stays open and keeps the focus.
function update(details, latest) {
  const [summary, ...rest] = latest.children;
  details.firstChild.replaceChildren(...summary.childNodes);
  while (details.children.length > 1) details.lastChild.remove();
  details.append(...rest);
}

function listItem(content) {
  const item = element("li"), body = element("div", undefined, "event");
  body.append(element("time"), content);
  item.append(element("div", undefined, "lanes"), body);
  return item;
}

function lane(node, {lanes, marks}) {
  const cell = element("div", undefined, `lane ${lanes[node] ?? ""}`);
  cell.title = node;
  if (marks[node]) cell.append(symbol(marks[node]));
  return cell;
}

function title(outage, titles) {
  const heading = element("h3", titles.join(" · "));
  if (outage) heading.prepend(element("b", outage, "bad"), titles.length ? " · " : "");
  return heading;
}

// A sentence, which expands to show the votes or the changes if the event is in the metadata log.
function event(row) {
  const {at_ms, offset, what, who, request, link, election, epochs, new_leader_count, offline_count} = row;
  const why = link ? [" ", explanationLink(link, what)] : [];
  if (offset === null) {
    const sentence = element("div", what);
    sentence.append(...why);
    return sentence;
  }
  const details = element("details"), summary = element("summary", what);
  if (election) summary.append(" ", element("small", counted(election.granting_voters.length, "vote")));
  if (new_leader_count) summary.append(" ", element("small", counted(new_leader_count, "leader change")));
  if (offline_count) summary.append(" ", element("small", `${counted(offline_count, "partition")} offline`, "bad"));
  const origin = election ? `Elected in epoch ${epochs[1]} by ${election.granting_voters.join(", ")}` : who ? `${request} by ${who}` : "Starts";
  const source = element("p", `${origin} at ${clock(at_ms)}, offset ${offset}.`, "quiet");
  source.append(...why);
  details.append(summary, source);
  if (election) details.append(Object.assign(element("div", undefined, "raft-events"), {epochs}));
  else details.append(changeList(row, "p"));
  // New events must not scroll away the details that the user is reading.
  details.addEventListener("toggle", () => {
    if (!details.open) return;
    details.scrollIntoView({block: "nearest"});
    follow(false);
  });
  return details;
}

by("history").addEventListener("toggle", showOpenRaftEvents, {capture: true});

// Each controller has its own list, because the controllers' clocks may differ.
function showOpenRaftEvents() {
  for (const box of by("history").querySelectorAll("details[open] > .raft-events")) {
    const isOfElection = ({election_epoch}) => box.epochs[0] <= election_epoch && election_epoch <= box.epochs[1];
    fill(box, controllers.map(({name, events}) => {
      const column = element("div"), shown = box.epochs ? events?.filter(isOfElection) : events?.slice(-RECENT_RAFT_EVENTS_MAX);
      const absence = events ? "No events in memory. A restart clears them." : "Its events are unavailable.";
      column.append(element("h4", name), ...shown?.length ? shown.map(raftEvent) : [element("p", absence, "quiet")]);
      return column;
    }));
  }
}

function raftEvent({first_ms, last_ms, text, count}) {
  const line = element("p");
  line.append(element("span", `${clock(first_ms)} `, "quiet"), text);
  if (count > 1) line.append(element("span", ` (${count} times, last at ${clock(last_ms)})`, "quiet"));
  return line;
}
