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
 * @param {(event: MouseEvent) => void} onClick
 * @param {string} [className]
 */
export function button(label, onClick, className = "") {
  const created = element("button", label, className);
  created.type = "button";
  created.addEventListener("click", onClick);
  return created;
}

/** The time within which two clicks count as one, even if the browser reports no double click. */
const DOUBLE_CLICK_MS = 500;

/**
 * Makes a double click or a held Enter key submit a form only once.
 * @param {HTMLFormElement} form
 */
export function submitOnce(form) {
  let lastClick = Number.NEGATIVE_INFINITY;
  form.querySelector("[type=submit]")?.addEventListener("click", (event) => {
    // The keyboard causes clicks with a count of 0.
    if (!(event instanceof MouseEvent) || event.detail === 0) return;
    if (event.detail > 1 || event.timeStamp - lastClick < DOUBLE_CLICK_MS) event.preventDefault();
    lastClick = event.timeStamp;
  });
  form.addEventListener("input", () => {
    lastClick = Number.NEGATIVE_INFINITY;
  });
  form.addEventListener("keydown", (event) => {
    const isInEditor = event.target instanceof HTMLTextAreaElement;
    if (event.key === "Enter" && event.repeat && !isInEditor) event.preventDefault();
  });
}

/** The elements that `patch` updates in place. None of them may have a listener. */
const CONTAINERS = "div, table, thead, tbody, tr, ul";

/**
 * Replaces the content of `parent`, but keeps the nodes that haven't changed, and with them the
 * scroll position, the selection and the focus.
 * @param {Element} parent
 * @param {Node[]} children
 */
export function patch(parent, ...children) {
  const before = [...parent.childNodes];
  for (const [index, child] of children.entries()) {
    const old = before[index];
    if (old === undefined) {
      parent.append(child);
    } else if (
      old instanceof Element &&
      old.matches(CONTAINERS) &&
      old.cloneNode().isEqualNode(child.cloneNode())
    ) {
      patch(old, ...child.childNodes);
    } else if (!old.isEqualNode(child)) {
      old.replaceWith(child);
    }
  }
  for (const old of before.slice(children.length)) old.remove();
}

/**
 * Returns a function that runs `update`, but never twice at a time, so that an older response can't
 * replace a newer one. The calls that arrive during a run share one further run.
 * @param {() => Promise<void>} update
 */
export function serial(update) {
  let last = Promise.resolve();
  let isWaiting = false;
  const start = () => {
    isWaiting = false;
    return update();
  };
  return () => {
    if (!isWaiting) last = last.then(start, start);
    isWaiting = true;
    return last;
  };
}

const POLL_INTERVAL_MS = 2000;

/**
 * Calls `update` now, and again shortly after each call has ended.
 * @param {() => Promise<unknown> | undefined} update
 */
export async function repeat(update) {
  try {
    await update();
  } finally {
    setTimeout(() => repeat(update), POLL_INTERVAL_MS);
  }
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
 * Returns a notice for each member whose part of a list is missing.
 * @param {import("./node.js").Missing[]} missing
 */
export function missingNotices(missing) {
  return missing.map(({ node, error }) => errorNotice(`Node ${node} is not included: ${error}`));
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
 * @param {"localStorage" | "sessionStorage"} [storage]
 * @returns {unknown}
 */
export function load(key, storage = "localStorage") {
  try {
    return JSON.parse(window[storage].getItem(`sqlrep.${key}`) ?? "null");
  } catch (error) {
    console.warn(`failed to load the ${key}`, error);
    return null;
  }
}

/**
 * Returns whether the value was stored.
 * @param {string} key
 * @param {unknown} value
 * @param {"localStorage" | "sessionStorage"} [storage]
 */
export function store(key, value, storage = "localStorage") {
  try {
    window[storage].setItem(`sqlrep.${key}`, JSON.stringify(value));
    return true;
  } catch (error) {
    console.warn(`failed to store the ${key}`, error);
    return false;
  }
}
