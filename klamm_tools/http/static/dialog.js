// Opens dialogs and keeps them up to date. A dialog covers the page's own warning, so it must say itself when it is out of date.

import {by} from "./dom.js";

const UPDATE_MS_MAX = 5000;   // As long as the page tolerates a silent server.

let isDisconnected = false;

// Opens a dialog, and calls `update` now and every `intervalMs` until it is closed or opened again.
// `update` gets a signal that is aborted at that point, and returns whether it has succeeded.
export async function open(id, title, update, intervalMs) {
  const dialog = by(id);
  by(`h-${id}`).textContent = title;
  dialog.querySelector(".errors").replaceChildren();
  dialog.updates?.abort();
  const {signal} = dialog.updates = new AbortController();
  markBehind(dialog, false);
  if (!dialog.open) dialog.showModal();
  while (update && !signal.aborted) {
    const timer = setTimeout(() => markBehind(dialog, true), UPDATE_MS_MAX);
    const hasSucceeded = await update(signal);
    clearTimeout(timer);
    if (!signal.aborted) markBehind(dialog, !hasSucceeded);
    await new Promise(done => setTimeout(done, intervalMs));
  }
}

export const isOutOfDate = dialog => isDisconnected || Boolean(dialog.isBehind);

// Tell all dialogs whether the page has lost its connection to the console.
export function markDialogsDisconnected(value) {
  if (isDisconnected === value) return;
  isDisconnected = value;
  document.querySelectorAll("dialog").forEach(showFreshness);
}

function markBehind(dialog, value) {
  dialog.isBehind = value;
  showFreshness(dialog);
}

function showFreshness(dialog) {
  dialog.querySelector(".out-of-date").hidden = !isOutOfDate(dialog);
  dialog.classList.toggle("last-known", isOutOfDate(dialog));
  dialog.dispatchEvent(new Event("freshness"));
}

for (const dialog of document.querySelectorAll("dialog")) {
  dialog.querySelector(".close").addEventListener("click", () => dialog.close());
  // This event comes late, when the dialog may be open again.
  dialog.addEventListener("close", () => dialog.open || dialog.updates.abort());
}
