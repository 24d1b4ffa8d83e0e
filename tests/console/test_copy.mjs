// Tests the script behind the copy buttons of the manual's website.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { runInNewContext } from "node:vm";

const session = "$ a \\\n  b\nout\n$ c '1\n$ 2'\nit's out\n$ cat <<EOF\n$ d\nEOF\n$ e\n";
const book = { playground_text: (_block = {}) => session };
runInNewContext(
  readFileSync(new URL("../../xtask/src/docs/copy.js", import.meta.url), "utf8"),
  book,
);

const commands = "a \\\n  b\nc '1\n$ 2'\ncat <<EOF\n$ d\nEOF\ne";
assert.equal(book.playground_text({ querySelector: () => ({}) }), commands);
assert.equal(book.playground_text({ querySelector: () => null }), session);
