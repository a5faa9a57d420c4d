// Nodes, topics, history and groups, as `/events` sends them.

import {followEvents} from "./connection.js";
import {networkButton, showNetwork} from "./cuts.js";
import {markDialogsDisconnected} from "./dialog.js";
import {ask, button, by, counted, element, fill, row, tell} from "./dom.js";
import {showGrid} from "./grid.js";
import {showGroup} from "./group.js";
import {showHistory, showHistoryDisconnected} from "./history.js";
import {showStrips} from "./strips.js";

function buttons(name, process, canCut) {
  const box = element("td", undefined, "acts");
  const verbs = {running: ["kill", "pause"], paused: ["resume", "kill"], down: ["start"]}[process] || [];
  for (const verb of verbs)
    box.append(button(verb, `${verb} ${name}`, () => ask(`/api/nodes/${name}/${verb}`, {method: "POST"})));
  if (process === "running" && canCut) box.append(networkButton(name));
  return box;
}

const TONES = {active: "good", standby: "", unknown: "quiet", unconfirmed: "warn", leaderless: "warn", "no vote": "warn", observer: "warn", unresponsive: "warn", "metadata stuck": "warn", controlled_shutdown: "warn"};

function state(process, word) {
  const shown = process === "down" || process === "paused" ? process : word;
  return element("span", shown, TONES[shown] ?? "bad");
}

// The three answers of `health_wording.py`, which `klamm status` prints too.
function showVerdict(answers) {
  fill(by("verdict"), answers.map(({question, headline, detail, severity}) => {
    const card = element("div", undefined, `severity-${severity}`);
    card.append(element("dt", question), element("dd", headline, "headline"), prose("dd", detail));
    return card;
  }));
}

// An element with a text in which backticks enclose commands.
function prose(name, text) {
  const made = element(name);
  made.append(...text.split("`").map((part, at) => at % 2 ? element("code", part) : part));
  return made;
}

// Says in the heading of a section that its content may be out of date, and takes away its colours.
function markLastKnown(id, isLastKnown) {
  const title = by(`h-${id}`);
  title.closest("section").classList.toggle("last-known", isLastKnown);
  title.querySelector("small")?.remove();
  if (isLastKnown) title.append(element("small", " last known state"));
}

function show(view) {
  tell(view.problem);
  markDialogsDisconnected(false);
  if (!view.controllers) return;
  const processes = view.processes;
  for (const head of document.querySelectorAll("th.acts")) head.hidden = !processes;
  const actions = name => processes ? [buttons(name, processes[name], view.can_cut)] : [];
  showVerdict(Object.values(view.verdict));
  by("summary").textContent = [view.cluster_id && `Cluster ${view.cluster_id}`, view.leader && counted(view.topic_count, "topic")].filter(Boolean).join(" · ");
  by("docker-hint").hidden = Boolean(processes);
  by("send").hidden = view.is_read_only;
  for (const id of ["controllers", "brokers", "strips", "faults"]) markLastKnown(id, false);
  markLastKnown("topics", !view.leader && view.topics !== null);
  markLastKnown("groups", !view.are_groups_current && view.groups.length > 0);
  fill(by("controllers"), view.controllers.map(controller => {
    const {name, id, voted_for} = controller;
    const vote = voted_for < 0 ? "none" : view.controllers.find(other => other.id === voted_for)?.name ?? voted_for ?? "–";
    return row(name, id, state(undefined, controller.state), controller.role ? controller.role_text : "–",
      controller.epoch ?? "–", vote, controller.log_end_offset ?? "–", ...actions(name));
  }));
  fill(by("notes"), view.notes.map(note => prose("li", note)));
  fill(by("broker-notes"), view.broker_notes.map(note => prose("li", note)));
  fill(by("brokers"), view.brokers.length ? view.brokers.map(broker => {
    const name = `broker-${broker.id}`;
    return row(name, state(processes?.[name], broker.state), broker.leads === null ? "–" : `${broker.leads} of ${broker.replicas}`, ...actions(name));
  }) : [row(view.leader ? "none yet" : "unavailable", "", "")]);
  showStrips(view.raft);
  showNetwork(view.can_cut ? Object.keys(processes) : null);
  const nodes = [...view.controllers.map(({name}) => name), ...view.brokers.map(({id}) => `broker-${id}`)];
  showHistory(view.history, view.raft.strips, nodes);
  showGrid(view.topics, view.brokers, view.topic_count, Boolean(view.leader));
  tell(view.groups.length ? "" : view.are_groups_current ? "none yet" : "unavailable", "no-group");
  tell(view.omitted_group_count ? `… and ${counted(view.omitted_group_count, "more group")}` : "", "more-groups");
  by("group-table").hidden = !view.groups.length;
  fill(by("groups"), view.groups.map(({group, kind, state, members, lag}) =>
    row(button(group, `members and lag of ${kind === "share-groups" ? "share group " : ""}${group}`, () => { showGroup(group, kind) }, "link"), state, members ?? "unknown",
      element("span", lag ?? "unknown", lag ? "warn" : ""))));
}

let latest = null;
followEvents(view => show(latest = view), showOutOfDate);
document.addEventListener("redraw", () => latest && show(latest));

function showOutOfDate() {
  if (latest?.verdict) showVerdict(Object.values(latest.verdict).map(({question}) => ({question, headline: "Unknown", detail: "", severity: "unknown"})));
  latest = null;
  showHistoryDisconnected();
  markDialogsDisconnected(true);
  tell("The web console's server is not responding in time, so this page is out of date. Reconnecting…");
  by("summary").textContent = "";
  by("send").hidden = true;
  showNetwork(null);
  for (const control of document.querySelectorAll(":is(#nodes, #topics, #groups) button")) control.disabled = true;
  for (const id of ["controllers", "brokers", "strips", "topics", "groups", "faults"]) markLastKnown(id, true);
}
