// Tests Knex with @libsql/knex-libsql against a cluster with authentication.
//
// The argument is the URL, and CLIENT_TOKEN contains the token.
const assert = require('node:assert')
const knex = require('knex')
const client = require('@libsql/knex-libsql')

async function migration (db) {
  await db.schema.dropTableIfExists('knex_task')
  await db.schema.createTable('knex_task', table => {
    table.increments('id')
    table.string('name').unique()
    table.datetime('due')
    table.binary('note')
    table.bigInteger('cost')
  })
  await db.schema.alterTable('knex_task', table => table.boolean('done').defaultTo(false))
  assert.ok(await db.schema.hasColumn('knex_task', 'done'))
}

async function transactions (db) {
  await db.transaction(async tx => {
    await tx('knex_task').insert({ name: 'wash' })
    await tx.transaction(async inner => {
      await inner('knex_task').del()
      throw new Error('undo')
    }).catch(error => assert.strictEqual(error.message, 'undo'))
    assert.strictEqual(await tx('knex_task').update({ done: true }), 2)
  })
  await assert.rejects(db.transaction(async tx => {
    await tx('knex_task').del()
    await tx('knex_task').insert([{ name: 'iron' }, { name: 'iron' }])
  }), /UNIQUE constraint failed: knex_task.name/)
}

async function main (url) {
  const filename = `${url}?authToken=${encodeURIComponent(process.env.CLIENT_TOKEN)}`
  const db = knex({ client, connection: { filename }, useNullAsDefault: true })
  await migration(db)
  const due = new Date('2024-02-29T12:00:00Z')
  assert.deepStrictEqual(await db('knex_task').insert({ name: 'cook', due, note: Buffer.from([0, 255]), cost: 2n ** 53n - 1n }), [1])
  await transactions(db)
  const rows = await db('knex_task').orderBy('id')
  assert.deepStrictEqual(rows.map(({ id, name, done }) => [id, name, done]), [[1, 'cook', 1], [2, 'wash', 1]])
  assert.deepStrictEqual([new Date(rows[0].due), new Uint8Array(rows[0].note), rows[0].cost], [due, new Uint8Array([0, 255]), 2 ** 53 - 1])
  await db.destroy()
}

main(process.argv[2]).catch(error => {
  console.error(error)
  process.exit(1)
})
