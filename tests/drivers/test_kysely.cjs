// Tests Kysely with @libsql/client against a cluster with authentication.
//
// The argument is the URL, and CLIENT_TOKEN contains the token.
const assert = require('node:assert')
const { Kysely } = require('kysely')
const { LibsqlDialect } = require('@libsql/kysely-libsql')

async function main (url) {
  const db = new Kysely({ dialect: new LibsqlDialect({ url, authToken: process.env.CLIENT_TOKEN }) })
  await db.schema.dropTable('kysely_item').ifExists().execute()
  await db.schema.createTable('kysely_item')
    .addColumn('id', 'integer', column => column.primaryKey())
    .addColumn('name', 'text', column => column.unique())
    .execute()
  await db.transaction().execute(async tx => {
    const added = await tx.insertInto('kysely_item').values([{ name: 'a' }, { name: 'b' }]).executeTakeFirstOrThrow()
    assert.strictEqual(added.insertId, 2n)
  })
  await assert.rejects(db.transaction().execute(async tx => {
    await tx.deleteFrom('kysely_item').execute()
    await tx.insertInto('kysely_item').values([{ name: 'c' }, { name: 'c' }]).execute()
  }), /UNIQUE constraint failed/)
  const rows = await db.selectFrom('kysely_item').selectAll().orderBy('id').execute()
  assert.deepStrictEqual(rows.map(({ id, name }) => [id, name]), [[1, 'a'], [2, 'b']])
  await db.destroy()
}

main(process.argv[2]).catch(error => {
  console.error(error)
  process.exit(1)
})
