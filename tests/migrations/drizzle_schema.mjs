// The tables of `database.py`. The change adds a constraint, for which both dialects rebuild.
import { sql } from "drizzle-orm";
import { check, integer, sqliteTable, text } from "drizzle-orm/sqlite-core";

const isChanged = process.env.SCHEMA_STEP === "change";

/** @param {string} name */
function parent(name) {
  const columns = { id: integer().primaryKey(), name: text(), obsolete: text() };
  const constraints = isChanged ? [check(`${name}_name`, sql`name <> 'unnamed'`)] : [];
  return sqliteTable(name, columns, () => constraints);
}

/**
 * @param {string} name
 * @param {ReturnType<typeof parent>} table
 * @param {import("drizzle-orm/sqlite-core").UpdateDeleteAction} onDelete
 */
function child(name, table, onDelete) {
  return sqliteTable(name, {
    id: integer().primaryKey(),
    parent: integer().references(() => table.id, { onDelete }),
  });
}

export const teams = parent("teams");
export const venues = parent("venues");
export const players = child("players", teams, "cascade");
export const fans = child("fans", teams, "set null");
export const seats = child("seats", venues, "cascade");
export const games = child("games", venues, "set null");
export const leases = child("leases", venues, "no action");
