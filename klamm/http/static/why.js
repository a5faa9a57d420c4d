// Decisions in words, and the dialog that says why a partition is as it is.

import {ask, by, clock, element, open} from "./dom.js";

// A decision as an element `name`: when, what, who, and what followed from it.
export function described(name, {at_ms, what, changes, who, request, link}) {
  const made = element(name);
  made.append(element("span", `${clock(at_ms)} `));
  made.append(what, " ", element("span", [who, request].filter(Boolean).join(", ")));
  if (link) {
    const more = element("a", "Why?");
    Object.assign(more, {href: `/${link}`, target: "_blank"});
    more.setAttribute("aria-label", `Explain: ${what}`);
    made.append(" ", more);
  }
  for (const change of changes) made.append(element("div", change, "quiet"));
  return made;
}

export async function showWhy(topic, index) {
  const reasons = await ask(`/api/why/${encodeURIComponent(topic)}/${index}`);
  if (!reasons) return;
  by("reasons").replaceChildren(...reasons.flatMap(({field, value, decision}) => {
    const why = decision ? described("dd", decision) : element("dd", "Set before the oldest record in the log.");
    if (decision?.after) why.append(element("div", `after: ${decision.after.what}`, "quiet"));
    return [element("dt", `${field}: ${value}`), why];
  }));
  open("why", `Latest changes to ${topic}-${index}`, () => {});
}
