// The dialog that explains how a partition got its leader, ISR and replicas.

import {ask, by, clock, element, open} from "./dom.js";

// A link to the documentation page at `path`, which explains the event `what`.
export function explanationLink(path, what) {
  const link = Object.assign(element("a", "Why?"), {href: `/${path}`, target: "_blank"});
  link.setAttribute("aria-label", `Explain: ${what}`);
  return link;
}

// Describe a decision: when it was made, why, who requested it, and what it changed.
function described({at_ms, what, changes, who, request, link}) {
  const made = element("dd");
  made.append(element("span", `${clock(at_ms)} `));
  made.append(what, " ", element("span", [who, request].filter(Boolean).join(", ")));
  if (link) made.append(" ", explanationLink(link, what));
  for (const change of changes) made.append(element("div", change, "quiet"));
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
  open("why", `Latest changes to ${topic}-${index}`, () => {});
}
