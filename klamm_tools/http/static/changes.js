// The changes of an event. The server sends only the first few, and all of them on request.

import {ask, button, element} from "./dom.js";

// One `tag` element for each change. `offsets` are those of the event's decisions, and errors go to the element `where`.
export function changeList({changes, are_changes_cut, offset, offsets = [offset]}, tag, {internal = false, where} = {}) {
  const list = element("div", undefined, "changes");
  function show(lines) {
    list.replaceChildren();
    for (const line of lines) list.append(element(tag, line));
  }
  show(changes);
  if (are_changes_cut) list.lastChild.append(" ", button("show all", `show all changes at offset ${offset}`, async () => {
    const query = new URLSearchParams([...offsets.map(each => ["offset", each]), ["internal", internal]]);
    const lines = await ask(`/api/changes?${query}`, {where});
    if (lines) show(lines);
  }));
  return list;
}
