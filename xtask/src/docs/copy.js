// Makes the copy button of a `console` block copy only the commands, without prompts and output.
// tests/tests/cluster/manual.rs defines where a command ends.

/** @param {string} command */
function isComplete(command) {
  if (command.includes("<<EOF")) return command.endsWith("\nEOF");
  return !command.endsWith("\\") && command.split("'").length % 2 === 1;
}

/** @param {string} session */
function commandsOf(session) {
  /** @type {string[]} */
  const commands = [];
  for (const line of session.split("\n")) {
    const last = commands.at(-1);
    if (last !== undefined && !isComplete(last)) commands.splice(-1, 1, `${last}\n${line}`);
    else if (line.startsWith("$ ")) commands.push(line.slice(2));
  }
  return commands.join("\n");
}

// mdBook gets the text for the clipboard from this global function.
/** @type {(block: Element, hidden: boolean) => string} */
const wholeText = Reflect.get(globalThis, "playground_text");

/** @type {typeof wholeText} */
const copiedText = (block, hidden) => {
  const text = wholeText(block, hidden);
  return block.querySelector("code.language-console") ? commandsOf(text) : text;
};
Reflect.set(globalThis, "playground_text", copiedText);
