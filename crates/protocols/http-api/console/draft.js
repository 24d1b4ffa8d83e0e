// @ts-check
// The text in the editor. The tab keeps it across a reload, and a text that hasn't run is set aside
// before anything replaces it.

import { at, button, element, load, store } from "./page.js";

const KEY = `draft.${location.pathname}`;

const editor = at("text", HTMLTextAreaElement);

/** Whether the editor has typed text that hasn't run. */
let isTyped = false;

/** The texts that were set aside, newest first. @type {string[]} */
let aside = [];

/** False if the storage is full or disabled. */
let isStored = true;

function save() {
  isStored = store(KEY, { text: editor.value, isTyped, aside }, "sessionStorage");
}

/** @param {string[]} texts */
function setAside(texts) {
  aside = texts;
  const items = aside.map((sql) =>
    element("li", [
      element("span", "Not run:", "quiet"),
      button(sql.slice(0, 300), () => replace(sql), "recall"),
      button("Discard", () => setAside(aside.filter((other) => other !== sql))),
    ]),
  );
  at("drafts", HTMLUListElement).replaceChildren(...items);
  save();
}

/** @param {string} sql */
export function replace(sql) {
  const isWorthKeeping = isTyped && editor.value.trim() !== "";
  const all = new Set(isWorthKeeping ? [editor.value, ...aside] : aside);
  isTyped = all.delete(sql);
  editor.value = sql;
  setAside([...all]);
  editor.focus();
}

/** Notes that the history has the text, so that it needn't be set aside. */
export function markAsRun() {
  isTyped = false;
  save();
}

export function init() {
  /** @type {any} */
  const stored = load(KEY, "sessionStorage");
  if (stored !== null) {
    editor.value = stored.text;
    isTyped = stored.isTyped;
    setAside(stored.aside);
  }
  editor.addEventListener("input", () => {
    isTyped = true;
    save();
  });
  window.addEventListener("beforeunload", (event) => {
    if (!isStored && (isTyped || aside.length > 0)) event.preventDefault();
  });
}
