// Nodes, failovers, topics, groups and decisions, as `/events` sends them.

import {ask, button, by, element, fill, row, tell} from "./dom.js";
import {showFailovers} from "./failovers.js";
import {showGrid} from "./grid.js";
import {showGroup} from "./group.js";
import {described} from "./why.js";

function buttons(name, process) {
  const box = element("td", undefined, "acts");
  const verbs = {running: ["kill", "pause"], paused: ["resume", "kill"], down: ["start"]}[process] || [];
  for (const verb of verbs)
    box.append(button(verb, `${verb} ${name}`, () => ask(`/api/nodes/${name}/${verb}`, {method: "POST"})));
  return box;
}

function state(process, word, kind) {
  if (process === "down" || process === "paused") return element("span", process, process === "down" ? "bad" : "warn");
  return element("span", word, kind);
}

function show(view) {
  tell(view.problem);
  if (!view.controllers) return;
  const processes = view.processes;
  for (const head of document.querySelectorAll("th.acts")) head.hidden = !processes;
  const actions = name => processes ? [buttons(name, processes[name])] : [];
  by("summary").textContent = `${view.leader} leads epoch ${view.epoch} · ${view.topic_count} ${view.topic_count === 1 ? "topic" : "topics"} · ` +
    (view.offline ? `${view.offline} partitions offline · ` : "") +
    (view.under_replicated ? `${view.under_replicated} under-replicated` : "all replicas in sync");
  fill(by("controllers"), view.controllers.map(({name, active, behind}) => {
    const process = processes && processes[name];
    return row(name, state(process, active ? "active" : "standby", active ? "good" : ""),
      behind === null || process === "down" ? "–" : behind, ...actions(name));
  }));
  fill(by("brokers"), view.brokers.map(broker => {
    const name = `broker-${broker.id}`;
    return row(name, state(processes && processes[name], broker.state, broker.state === "active" ? "good" : "bad"),
      `${broker.leads} of ${broker.replicas}`, ...actions(name));
  }));
  const nodes = [...view.controllers.map(({name}) => name), ...view.brokers.map(({id}) => `broker-${id}`)];
  showFailovers(view.failovers, nodes, Boolean(processes));
  showGrid(view.topics, view.brokers, view.topic_count);
  fill(by("groups"), view.groups.length ? view.groups.map(({group, kind, state, members, lag}) =>
    row(button(group, `members and lag of ${kind === "share-groups" ? "share group " : ""}${group}`, () => { showGroup(group, kind) }, "link"), state, members,
      element("span", lag, lag ? "warn" : ""))) : [row("none yet", "", "", "")]);
  fill(by("decisions"), view.decisions.map(decision => described("li", decision)));
}

const events = new EventSource("/events");
events.onmessage = event => show(JSON.parse(event.data));
events.onerror = () => tell("The connection to the web console was lost. Reconnecting…");
