// `sqlrep run` adds this module to NODE_OPTIONS. It loads libsqlrep into node:sqlite, and into each
// copy of better-sqlite3 as soon as the application imports that copy.
'use strict';

const Module = require('module');

const library = require('path').join(__dirname, 'libsqlrep.so');
const prepared = new WeakSet();
const load = Module._load;

function isBetterSqlite(exported) {
  const methods = typeof exported === 'function' && exported.prototype;
  return Boolean(methods) && 'loadExtension' in methods && 'unsafeMode' in methods;
}

// An `import` of a built-in module can't be intercepted, so this happens in every process.
function prepareNodeSqlite() {
  const emitWarning = process.emitWarning;
  // A program that doesn't use the module must not be told that it is experimental.
  process.emitWarning = () => {};
  try {
    const Database = process.getBuiltinModule?.('node:sqlite')?.DatabaseSync;
    if (Database?.prototype.loadExtension) {
      const loader = new Database(':memory:', { allowExtension: true });
      loader.loadExtension(library);
      loader.close();
    }
  } catch (error) {
    emitWarning(`failed to load libsqlrep into node:sqlite: ${error.message}; use sqlrep mount`);
  } finally {
    process.emitWarning = emitWarning;
  }
}

prepareNodeSqlite();

Module._load = function (...request) {
  const exported = load.apply(this, request);
  if (isBetterSqlite(exported) && !prepared.has(exported)) {
    prepared.add(exported);
    try {
      new exported(':memory:').loadExtension(library).close();
    } catch (error) {
      process.emitWarning(`failed to load libsqlrep into better-sqlite3: ${error.message}`);
    }
  }
  return exported;
};
