// Tests Drizzle with @libsql/client against a cluster with authentication.
//
// The argument is the URL, and CLIENT_TOKEN contains the token.
const assert = require('node:assert')
const { createClient } = require('@libsql/client')
const { eq, sql } = require('drizzle-orm')
const { drizzle } = require('drizzle-orm/libsql')
const { blob, integer, sqliteTable, text } = require('drizzle-orm/sqlite-core')

const users = sqliteTable('drizzle_user', {
  id: integer('id').primaryKey({ autoIncrement: true }),
  name: text('name').notNull().unique(),
  joined: integer('joined', { mode: 'timestamp' }),
  active: integer('active', { mode: 'boolean' }),
  points: blob('points', { mode: 'bigint' })
})

async function main (url) {
  const client = createClient({ url, authToken: process.env.CLIENT_TOKEN })
  const db = drizzle(client)
  await db.run(sql`DROP TABLE IF EXISTS drizzle_user`)
  await db.run(sql`CREATE TABLE drizzle_user (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE, joined INTEGER, active INTEGER, points BLOB)`)
  const ann = { name: 'ann', joined: new Date('2024-02-29T12:00:00Z'), active: true, points: 2n ** 80n }
  const [added] = await db.insert(users).values(ann).returning()
  assert.deepStrictEqual(added, { id: 1, ...ann })
  await db.transaction(async tx => {
    await tx.insert(users).values({ name: 'bob' })
    await tx.transaction(async inner => {
      await inner.delete(users)
      inner.rollback()
    }).catch(() => {})
    await tx.update(users).set({ active: false }).where(eq(users.name, 'ann'))
  })
  await assert.rejects(db.transaction(async tx => {
    await tx.delete(users)
    await tx.insert(users).values([{ name: 'eve' }, { name: 'eve' }])
  }), error => /UNIQUE constraint failed: drizzle_user.name/.test(`${error} ${error.cause}`))
  const rows = await db.select({ name: users.name, active: users.active }).from(users).orderBy(users.id)
  assert.deepStrictEqual(rows, [{ name: 'ann', active: false }, { name: 'bob', active: null }])
  const [, all] = await db.batch([db.insert(users).values({ name: 'cid' }), db.select().from(users)])
  assert.strictEqual(all.length, 3)
  client.close()
}

main(process.argv[2]).catch(error => {
  console.error(error)
  process.exit(1)
})
