// @ts-check
// DOM helpers. User data is always inserted as text and never parsed as HTML.

/**
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {string | (Node | string)[]} [children]
 * @param {string} [className]
 */
export function element(name, children = [], className = "") {
  const created = document.createElement(name);
  for (const child of typeof children === "string" ? [children] : children) created.append(child);
  if (className !== "") created.className = className;
  return created;
}

/**
 * Returns the element with this id, and checks its type.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 */
export function at(id, type) {
  const found = document.getElementById(id);
  if (!(found instanceof type)) throw new Error(`element #${id} not found`);
  return found;
}

/**
 * @param {string | (Node | string)[]} label
 * @param {() => void} onClick
 * @param {string} [className]
 */
export function button(label, onClick, className = "") {
  const created = element("button", label, className);
  created.type = "button";
  created.addEventListener("click", onClick);
  return created;
}

/**
 * Returns a table that scrolls if it is too wide.
 * @param {string[]} titles
 * @param {(Node | string)[][]} rows
 */
export function table(titles, rows) {
  const row = (/** @type {"th" | "td"} */ name, /** @type {(Node | string)[]} */ cells) =>
    element(
      "tr",
      cells.map((cell) => element(name, [cell])),
    );
  const body = rows.map((cells) => row("td", cells));
  const parts = [element("thead", [row("th", titles)]), element("tbody", body)];
  return element("div", [element("table", parts)], "scroll");
}

/** @param {unknown} error */
export function errorMessage(error) {
  return error instanceof Error ? error.message : String(error);
}

/** @param {unknown} error */
export function errorNotice(error) {
  const notice = element("p", errorMessage(error), "notice bad");
  notice.role = "alert";
  return notice;
}

/**
 * Formats a count with its noun, as in "1 row" and "2,000 rows".
 * @param {number} count
 * @param {string} noun
 */
export function plural(count, noun) {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}

/**
 * Has the browser save a file.
 * @param {string} name
 * @param {BlobPart[]} parts
 */
export function download(name, parts) {
  const link = element("a");
  // With this type, a browser never renders the content as a page of the node's origin.
  link.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/**
 * Reads a value from the browser's storage, which the user may have disabled.
 * @param {string} key
 * @returns {unknown}
 */
export function load(key) {
  try {
    return JSON.parse(localStorage.getItem(`sqlrep.${key}`) ?? "null");
  } catch (error) {
    console.warn(`failed to load the ${key}`, error);
    return null;
  }
}

/**
 * @param {string} key
 * @param {unknown} value
 */
export function store(key, value) {
  try {
    localStorage.setItem(`sqlrep.${key}`, JSON.stringify(value));
  } catch (error) {
    console.warn(`failed to store the ${key}`, error);
  }
}
