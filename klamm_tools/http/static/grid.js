// The partitions of each topic by brokers, as tables. `grid.py` decides the states.

import {button, by, element, fill, heading, symbol, unseen} from "./dom.js";
import {showTopic} from "./topic.js";
import {showWhy} from "./why.js";

const COLUMNS_MAX = 12;   // More partitions continue in another table, so that a topic wraps.
const TONES = {ok: "quiet", warning: "warn", outage: "bad"};

const expanded = new Set();   // The internal topics that the user has opened.

export function showGrid(topics, brokers, topicCount, isCurrent) {
  if (!topics) return fill(by("topics"), [element("p", "unavailable")]);
  const made = topics.map(topic => ofTopic(topic, brokers.map(({id}) => id)));
  if (!topics.length) made.push(element("p", "none yet"));
  if (topicCount > topics.length) made.push(element("p", `… and ${topicCount - topics.length} more topics`, "quiet"));
  // A partition's history needs an active controller.
  if (!isCurrent) for (const why of made.flatMap(topic => [...topic.querySelectorAll(".partition")])) why.disabled = true;
  fill(by("topics"), made);
}

function ofTopic({name, partitions, partition_count, rejecting, is_collapsed, summary, severity}, registered) {
  const made = element("div", undefined, "topic"), title = element("h3");
  title.append(button(name, `records of ${name}`, () => { showTopic(name) }, "link"));
  title.firstChild.title = name;   // A long name is cut short, so that all grids start at the same height.
  made.append(title);
  if (is_collapsed) {
    const verb = expanded.has(name) ? "hide" : "show";
    title.append(" ", button(verb, `${verb} the partitions of ${name}`, () => {
      if (!expanded.delete(name)) expanded.add(name);
      document.dispatchEvent(new Event("redraw"));
    }));
    made.classList.add("internal");
    if (!expanded.has(name)) {
      made.append(element("p", summary, TONES[severity]));
      return made;
    }
  }
  // A broker that was unregistered may still have replicas.
  const brokers = [...new Set([...registered, ...partitions.flatMap(Object.keys).map(Number)])].sort((a, b) => a - b);
  for (let first = 0; first < partitions.length; first += COLUMNS_MAX)
    made.append(table(name, first, partitions.slice(first, first + COLUMNS_MAX), brokers, rejecting));
  if (partition_count > partitions.length) made.append(element("p", `${partition_count - partitions.length} partitions are not shown`, "quiet"));
  return made;
}

function table(topic, first, partitions, brokers, rejecting) {
  const made = element("table");
  made.setAttribute("aria-label", `${topic}, partitions ${first} to ${first + partitions.length - 1}`);
  made.createTHead().insertRow().append(element("td"), ...partitions.map((states, at) => column(topic, first + at, states, rejecting.includes(first + at))));
  const body = made.createTBody();
  for (const broker of brokers) body.insertRow().append(heading("row", `broker-${broker}`), ...partitions.map(states => {
    const cell = element("td"), state = states[broker];
    if (state) cell.append(symbol(state.replace(" ", "-")), unseen(state));
    return cell;
  }));
  return made;
}

function column(topic, index, states, isRejecting) {
  const problem = Object.values(states).includes("leader") ? "too few in-sync replicas" : "no leader";
  const label = `${topic}-${index}${isRejecting ? `, ${problem}` : ""}`;
  const why = button(isRejecting ? `${index}!` : index, label, () => { showWhy(topic, index) }, isRejecting ? "partition bad" : "partition");
  why.title = `${label}: show its history`;
  if (index) why.tabIndex = -1;   // Tab stops once per topic; arrow keys lead to the other partitions.
  return heading("col", why);
}

by("topics").addEventListener("keydown", event => {
  if (!event.target.matches(".partition") || event.altKey || event.ctrlKey || event.metaKey) return;
  const all = [...event.target.closest(".topic").querySelectorAll(".partition")], at = all.indexOf(event.target);
  const next = {ArrowLeft: at - 1, ArrowRight: at + 1, PageUp: at - COLUMNS_MAX, PageDown: at + COLUMNS_MAX, Home: 0, End: all.length}[event.key];
  if (next === undefined) return;
  event.preventDefault();
  all[Math.max(0, Math.min(next, all.length - 1))].focus();
});
