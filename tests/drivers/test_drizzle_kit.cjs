// Tests `drizzle-kit push` through changes to the columns of a parent table. The rows, the children
// with ON DELETE CASCADE and the indexes must survive.
//
// The argument is the URL, and CLIENT_TOKEN contains the token.
const assert = require('node:assert')
const { execFileSync } = require('node:child_process')
const fs = require('node:fs')
const path = require('node:path')
const { createClient } = require('@libsql/client')

const schema = columns => `
import { index, integer, sqliteTable, text } from 'drizzle-orm/sqlite-core'

export const team = sqliteTable('kit_team', {
  id: integer('id').primaryKey(),
  name: text('name').notNull().unique(),
  ${columns}
}, table => [index('kit_team_size').on(table.size)])

export const player = sqliteTable('kit_player', {
  id: integer('id').primaryKey(),
  team: integer('team').references(() => team.id, { onDelete: 'cascade' })
}, table => [index('kit_player_team').on(table.team)])
`

// Pushes the schema from a project next to the installed packages, and returns the output.
function push (url, columns) {
  const packages = process.env.NODE_PATH
  const project = fs.mkdtempSync(path.join(packages, '..', 'project-'))
  const dbCredentials = { url, authToken: process.env.CLIENT_TOKEN }
  const config = { dialect: 'turso', schema: './schema.ts', tablesFilter: ['kit_*'], dbCredentials }
  fs.writeFileSync(path.join(project, 'drizzle.config.json'), JSON.stringify(config))
  fs.writeFileSync(path.join(project, 'schema.ts'), schema(columns))
  const command = [path.join(packages, 'drizzle-kit', 'bin.cjs'), 'push', '--verbose']
  return execFileSync(process.execPath, command, { cwd: project, encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit'] })
}

async function main (url) {
  const client = createClient({ url, authToken: process.env.CLIENT_TOKEN })
  const rows = async sql => (await client.execute(sql)).rows.map(row => Array.from(row))
  const indexes = "SELECT name FROM sqlite_schema WHERE type = 'index' AND tbl_name LIKE 'kit%' ORDER BY name"

  // drizzle-kit exits with 0 after some errors, so its output is checked.
  assert.match(push(url, "size: integer('size')"), /Changes applied/)
  await client.batch([
    "INSERT INTO kit_team VALUES (1, 'red', 2), (2, 'blue', 1)",
    'INSERT INTO kit_player VALUES (1, 1), (2, 1), (3, 2)'
  ], 'write')

  const changed = "size: integer('size').default(11)"
  const output = push(url, changed)
  assert.match(output, /ALTER COLUMN "size" TO/)
  assert.match(output, /Changes applied/)
  assert.deepStrictEqual(await rows('SELECT * FROM kit_team ORDER BY id'), [[1, 'red', 2], [2, 'blue', 1]])
  assert.deepStrictEqual(await rows('SELECT * FROM kit_player ORDER BY id'), [[1, 1], [2, 1], [3, 2]])
  assert.deepStrictEqual(await rows(indexes), [['kit_player_team'], ['kit_team_name_unique'], ['kit_team_size']])
  assert.deepStrictEqual(await rows("INSERT INTO kit_team (name) VALUES ('green') RETURNING size"), [[11]])
  assert.match(push(url, changed), /No changes detected/)

  // The foreign key still works, and it is enforced without a pragma.
  await client.execute('DELETE FROM kit_team WHERE id = 1')
  assert.deepStrictEqual(await rows('SELECT * FROM kit_player'), [[3, 2]])
  assert.deepStrictEqual(await rows('PRAGMA integrity_check'), [['ok']])
  await client.executeMultiple('DROP TABLE kit_player; DROP TABLE kit_team')
  client.close()
}

main(process.argv[2]).catch(error => {
  console.error(error)
  process.exit(1)
})
