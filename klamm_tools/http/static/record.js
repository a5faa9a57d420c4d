// One record as a row of a table. Its bytes are shown as "text", "JSON" or "hex", and only become text nodes.

import {button, element, row} from "./dom.js";
import {indented} from "./json.js";

export const CUT_BYTES = 2000;   // Of a key, a value, and a header's name or value.
const HEADERS_MAX = 50;

// `record` is from the REST API. If anything is cut, the row has a button that calls `showAll`. With `isWhole`, nothing is.
export function recordRow(record, form, isWhole, showAll) {
  const place = `${record.partition_id}:${record.offset}`;
  const key = cell(record.key, form), value = cell(record.value, form);
  const headers = isWhole ? record.headers : record.headers.slice(0, HEADERS_MAX);
  for (const header of headers) value.append(headerLine(header, form, isWhole ? Infinity : CUT_BYTES));
  if (headers.length < record.headers.length) value.append(element("div", `… and ${record.headers.length - headers.length} more headers`, "mark cut-mark"));
  const cutCell = [value, key].find(made => made.querySelector(".cut-mark"));
  cutCell?.append(button("show all", `show all of ${place}`, showAll));
  const time = record.timestamp ? new Date(record.timestamp).toLocaleString(undefined, {dateStyle: "short", timeStyle: "medium"}) : "–";
  return row(place, time, key, value);
}

// Marks look different from any text that a record can have.
const nullMark = () => element("span", "null", "mark");
const cutMark = isCut => isCut ? [element("span", "… cut", "mark cut-mark")] : [];

function cell(data, form) {
  const made = element("td", undefined, "data");
  if (data === null) made.append(nullMark());
  else made.append(text(data.type === "BINARY" ? fromBase64(data.data) : new TextEncoder().encode(data.data), form, data.cut), ...cutMark(data.cut));
  return made;
}

function headerLine({name, value}, form, bytesMax) {
  const made = element("div", name.slice(0, bytesMax), "quiet");
  made.append(...cutMark(name.length > bytesMax));
  if (value === null) {
    made.append(" ", nullMark());
    return made;
  }
  const bytes = fromBase64(value), isCut = bytes.length > bytesMax;
  made.append(": ", text(bytes.subarray(0, bytesMax), form, isCut), ...cutMark(isCut));
  return made;
}

const fromBase64 = encoded => Uint8Array.from(atob(encoded), character => character.charCodeAt(0));

function text(bytes, form, isCut) {
  if (form === "hex") return Array.from(bytes, byte => byte.toString(16).padStart(2, "0")).join(" ");
  // As a stream, a character that is cut in two is left out, rather than shown as damaged.
  const decoded = new TextDecoder("utf-8", {ignoreBOM: true}).decode(bytes, {stream: Boolean(isCut)});
  return form === "JSON" ? indented(decoded) : decoded;
}
