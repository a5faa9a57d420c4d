// The dialog that explains how a partition got its leader, ISR and replicas.

import {changeList} from "./changes.js";
import {open} from "./dialog.js";
import {ask, by, clock, element} from "./dom.js";

// A link to the documentation page at `path`, which explains the event `what`.
export function explanationLink(path, what) {
  const link = Object.assign(element("a", "Why?"), {href: `/${path}`, target: "_blank"});
  link.setAttribute("aria-label", `Explain: ${what}`);
  return link;
}

// Describe a decision: when it was made, why, who requested it, and what it changed.
function described(decision) {
  const {at_ms, what, who, request, link} = decision;
  const made = element("dd");
  made.append(element("span", `${clock(at_ms)} `));
  made.append(what, " ", element("span", [who, request].filter(Boolean).join(", ")));
  if (link) made.append(" ", explanationLink(link, what));
  made.append(changeList(decision, "div", {internal: true, where: "why-errors"}));
  return made;
}

export async function showWhy(topic, index) {
  const reasons = await ask(`/api/why/${encodeURIComponent(topic)}/${index}`);
  if (!reasons) return;
  by("reasons").replaceChildren(...reasons.flatMap(({field, value, decision}) => {
    const why = decision ? described(decision) : element("dd", "Set before the oldest record in the log.");
    if (decision?.after) why.append(element("div", `after: ${decision.after.what}`, "quiet"));
    return [element("dt", `${field}: ${value}`), why];
  }));
  by("why-time").textContent = `As of ${clock(Date.now())}.`;
  open("why", `Latest changes to ${topic}-${index}`);
}
