// @ts-check
// SQLite's values as Hrana encodes them, and their text forms.

/**
 * Integers stay strings, because a JavaScript number can't hold 64 bits. `size` is set if the value
 * is only the start of a longer one, and is the length of the whole value in bytes.
 * @typedef {({ type: "null" } | { type: "integer" | "text", value: string }
 *   | { type: "float", value: number } | { type: "blob", base64: string })
 *   & { size?: number }} Value
 */

/** @param {string} name */
export const quoteName = (name) => `"${name.replaceAll('"', '""')}"`;

/** @param {string} text */
export const quoteText = (text) => `'${text.replaceAll("'", "''")}'`;

/**
 * Formats a REAL so that it can't be mistaken for an INTEGER.
 * @param {number} number
 */
function formatReal(number) {
  if (!Number.isFinite(number)) return number > 0 ? "Inf" : "-Inf";
  const text = Object.is(number, -0) ? "-0" : String(number);
  return /[.e]/.test(text) ? text : `${text}.0`;
}

/** @param {string} base64 */
export function decodeBlob(base64) {
  return Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0));
}

/**
 * Returns the length of a text or BLOB in bytes.
 * @param {Value} value
 */
export function byteLength(value) {
  if (value.size !== undefined) return value.size;
  if (value.type === "blob") return Math.floor((value.base64.replace(/=+$/, "").length * 3) / 4);
  return new TextEncoder().encode(formatValue(value)).length;
}

/**
 * Formats a value exactly. A BLOB becomes an SQL literal.
 * @param {Value} value
 * @param {number} [limit] Approximate number of characters after which the text ends with "…".
 */
export function formatValue(value, limit = Number.POSITIVE_INFINITY) {
  switch (value.type) {
    case "null":
      return "NULL";
    case "integer":
      return value.value;
    case "float":
      return formatReal(value.value);
    case "text": {
      if (value.value.length <= limit && value.size === undefined) return value.value;
      return `${value.value.slice(0, limit).replace(/[\ud800-\udbff]$/, "")}…`;
    }
    case "blob": {
      // Four characters of base64 are six hex digits.
      const start = value.base64.slice(0, Math.ceil(limit / 6) * 4);
      const digits = Array.from(decodeBlob(start), (byte) => byte.toString(16).padStart(2, "0"));
      const isWhole = start === value.base64 && value.size === undefined;
      return `X'${digits.join("").toUpperCase()}${isWhole ? "'" : "…"}`;
    }
  }
}

/** @param {number} bytes */
export function formatBytes(bytes) {
  const power = Math.min(Math.floor(Math.log10(Math.max(bytes, 1)) / 3), 3);
  return power === 0 ? `${bytes} B` : `${(bytes / 1000 ** power).toFixed(1)} ${" kMG"[power]}B`;
}
