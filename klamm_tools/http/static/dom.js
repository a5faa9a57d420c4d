// What all parts of the page need. Texts of the cluster only become text nodes, never HTML.

export const by = id => document.getElementById(id);

export function element(name, text, kind) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (kind) made.className = kind;
  return made;
}

export function row(...cells) {
  const made = element("tr");
  for (const content of cells) made.append(content instanceof Node && content.nodeName === "TD" ? content : cell(content));
  return made;
}

function cell(content) {
  const made = element("td");
  made.append(content instanceof Node ? content : String(content));
  return made;
}

// The header of a "row" or a "col".
export function heading(scope, content, kind) {
  const made = element("th", undefined, kind);
  made.scope = scope;
  made.append(content);
  return made;
}

// A shape of style.css. Screen readers skip it, so it needs a text beside it.
export function symbol(kind) {
  const made = element("i", undefined, `symbol ${kind}`);
  made.setAttribute("aria-hidden", "true");
  return made;
}

export const counted = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

// A text for screen readers only.
export const unseen = text => element("span", text, "unseen");

// The local time of day, with milliseconds.
export const clock = at_ms =>
  new Date(at_ms).toLocaleTimeString([], {hourCycle: "h23", hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3});

// A button that calls `act`, and is disabled until that is done.
export function button(text, label, act, kind) {
  const made = element("button", text, kind);
  made.type = "button";
  if (label) made.setAttribute("aria-label", label);
  made.addEventListener("click", async () => {
    made.disabled = true;
    await act();
    made.disabled = false;
  });
  return made;
}

// Only what has changed is replaced, and in tables only the cells, so that a button keeps the focus and loses no click.
export function fill(body, rows) {
  rows.forEach((made, at) => {
    const known = body.children[at];
    if (!known) body.append(made);
    else if (made.nodeName === "TR" && known.cloneNode().isEqualNode(made.cloneNode())) fill(known, [...made.children]);
    else if (!known.isEqualNode(made)) {
      const focused = known.contains(document.activeElement) && document.activeElement.textContent;
      known.replaceWith(made);
      if (focused) [...made.querySelectorAll("button")].find(b => b.textContent === focused)?.focus({preventScroll: true});
    }
  });
  while (body.children.length > rows.length) body.lastElementChild.remove();
}

export function tell(problem, where = "problem") {
  by(where).hidden = !problem;
  by(where).textContent = problem || "";
}

const ERRORS_MAX = 5;

// Shows an error in the element `where` until the user dismisses it. A repeated error is shown once.
export function showError(message, where = "errors") {
  const list = by(where);
  if ([...list.children].some(item => item.message === message)) return;
  const item = Object.assign(element("p"), {message});
  item.append(element("span", `${clock(Date.now())} ${message}`), button("Dismiss", "dismiss the error", () => item.remove()));
  list.append(item);
  if (list.children.length > ERRORS_MAX) list.firstChild.remove();
}

// Calls `act` with a form's fields when it is submitted. Further submissions are ignored until that is done.
export function onSubmit(form, act) {
  let isBusy = false;
  form.addEventListener("submit", async event => {
    event.preventDefault();
    if (isBusy) return;
    const control = form.querySelector("button");
    control.ariaDisabled = isBusy = true;   // A button that is really disabled would lose the focus.
    try {
      await act(form.elements);
    } finally {
      control.ariaDisabled = isBusy = false;
    }
  });
}

// An offset can have 63 bits, but a number has only 53. A larger one is kept as its digits.
const keepDigits = (_key, value, context) => typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER ? context?.source ?? value : value;

// Returns the JSON of a response. If the request fails, shows the error in the element `where` and returns null.
// Once `signal` is aborted, it returns null and shows nothing.
export async function ask(path, {method = "GET", body, where, signal} = {}) {
  const options = {method, signal};
  if (body !== undefined) Object.assign(options, {body: JSON.stringify(body), headers: {"content-type": "application/json"}});
  const response = await fetch(path, options).catch(() => null);
  const content = await response?.text().then(text => JSON.parse(text, keepDigits)).catch(() => null);
  if (signal?.aborted) return null;
  if (response?.status === 204) return {};
  if (response?.ok && content) return content;
  const detail = content?.message ?? content?.detail ?? `The request failed with status ${response?.status}.`;
  showError(!response || response.ok ? "The web console is not responding." : typeof detail === "string" ? detail : JSON.stringify(detail), where);
  return null;
}
