// @ts-check
// The dialog that shows one value in full.

import { at, download, element, errorNotice, plural } from "./page.js";
import { byteLength, decodeBlob, formatValue } from "./values.js";

/** @typedef {import("./values.js").Value} Value */

/** Maximum number of characters shown. A download has the whole value. */
const SHOWN_MAX = 200_000;

const TYPES = { null: "NULL", integer: "INTEGER", float: "REAL", text: "TEXT", blob: "BLOB" };

/**
 * @param {string} column
 * @param {Value | Promise<Value>} pending
 */
export async function inspect(column, pending) {
  const dialog = at("inspector", HTMLDialogElement);
  const save = at("save-value", HTMLButtonElement);
  // A value that arrives after the dialog has been reused fills an element that is no longer shown.
  const body = element("div", [element("p", "loading …", "quiet")]);
  at("value-column", HTMLHeadingElement).textContent = column;
  at("value", HTMLDivElement).replaceChildren(body);
  at("close-value", HTMLButtonElement).onclick = () => dialog.close();
  save.hidden = true;
  dialog.showModal();
  try {
    const value = await pending;
    const hasSize = value.type === "text" || value.type === "blob";
    const size = hasSize ? `, ${plural(byteLength(value), "byte")}` : "";
    const text = element("pre", formatValue(value, SHOWN_MAX));
    body.replaceChildren(element("p", TYPES[value.type] + size, "quiet"), text);
    if (!body.isConnected) return;
    save.hidden = !hasSize;
    save.onclick = () =>
      value.type === "blob"
        ? download("value.bin", [decodeBlob(value.base64)])
        : download("value.txt", [formatValue(value)]);
  } catch (error) {
    body.replaceChildren(errorNotice(error));
  }
}
