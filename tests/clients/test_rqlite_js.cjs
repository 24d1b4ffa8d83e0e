// Tests rqlite-js against a node of a cluster with TLS and authentication.
//
// Like all Node.js programs, the client trusts the CA in NODE_EXTRA_CA_CERTS. Its `httpsAgent`
// option can select another CA. It uses JavaScript numbers, so an integer of more than 53 bits is
// written and read as text.
const assert = require('node:assert')
const { text } = require('node:stream/consumers')
const { BackupApiClient, DataApiClient, StatusApiClient } = require('rqlite-js')

const INT64_MAX = '9223372036854775807'

async function succeeded (response) {
  const results = await response
  assert(!results.hasError(), results.toString())
  return results
}

async function assertFails (response, message) {
  assert.match((await response).getFirstError().message, message)
}

async function definitionsAndRows (client) {
  await succeeded(client.execute([
    'DROP TABLE IF EXISTS animal',
    'CREATE TABLE animal (id INTEGER PRIMARY KEY, name TEXT UNIQUE, weight REAL, tame BOOLEAN, born DATE, tag INTEGER)'
  ]))
  const insert = 'INSERT INTO animal (name, weight, tame, born) VALUES (?, ?, ?, ?)'
  const written = await succeeded(client.execute([[insert, "d'og ☃", 7.5, true, '2024-02-29'], [insert, null, null, null, null]]))
  assert.deepStrictEqual([written.get(0).getLastInsertId(), written.get(1).getRowsAffected()], [1, 1])
  const rows = await succeeded(client.query([['SELECT id, name, weight, tame, born FROM animal WHERE id < ? ORDER BY id', 3]]))
  assert.deepStrictEqual(rows.toArray(), [
    { id: 1, name: "d'og ☃", weight: 7.5, tame: true, born: '2024-02-29T00:00:00Z' },
    { id: 2, name: null, weight: null, tame: null, born: null }
  ])
}

async function manyRows (client) {
  const many = Array.from({ length: 1000 }, (_, at) => ['INSERT INTO animal (name) VALUES (?)', `m${at}`])
  assert.strictEqual((await succeeded(client.execute(many, { transaction: true }))).toArray().length, 1000)
  assert.strictEqual((await succeeded(client.query("SELECT name FROM animal WHERE name LIKE 'm%'"))).toArray().length, 1000)
  const deleted = await succeeded(client.execute("DELETE FROM animal WHERE name LIKE 'm%'"))
  assert.strictEqual(deleted.get(0).getRowsAffected(), 1000)
}

async function bigIntegers (client) {
  await succeeded(client.execute([['UPDATE animal SET tag = ? WHERE id = 1', INT64_MAX]]))
  const kept = await succeeded(client.query("SELECT CAST(tag AS TEXT) AS tag, typeof(tag) AS type FROM animal WHERE id = 1"))
  assert.deepStrictEqual(kept.toArray(), [{ tag: INT64_MAX, type: 'integer' }])
}

async function transactions (client) {
  const both = ["INSERT INTO animal (name) VALUES ('cow')", 'INSERT INTO animal (id) VALUES (1)']
  await assertFails(client.execute(both, { transaction: true }), /^UNIQUE constraint failed: animal.id$/)
  await assertFails(client.query('SELECT * FROM nowhere'), /^no such table: nowhere$/)
  await assertFails(client.execute('INSERT blah'), /^near "blah": syntax error$/)
}

async function levels (client) {
  for (const level of ['none', 'weak', 'linearizable', 'strong']) {
    const count = await succeeded(client.query('SELECT count(*) AS n FROM animal', { level }))
    // Level none may return a stale result, so only the absence of an error is checked.
    assert(count.get(0).get('n') === 2 || level === 'none', `${level}: ${count}`)
  }
}

async function backupAndLoad (host, options) {
  const client = new BackupApiClient(host, options)
  const loaded = await client.load('CREATE TABLE IF NOT EXISTS loaded (x); DELETE FROM loaded; INSERT INTO loaded VALUES (17);')
  assert.deepStrictEqual(JSON.parse(await text(loaded)), { results: [{ last_insert_id: 1, rows_affected: 1 }] })
  assert.match(await text(await client.backup('sql')), /INSERT INTO "loaded" VALUES\(17\);/)
}

async function main (node) {
  const authentication = { username: process.env.CLIENT_USER, password: process.env.CLIENT_PASSWORD }
  const host = `https://${node}`
  const client = new DataApiClient(host, { authentication })
  for (const step of [definitionsAndRows, manyRows, bigIntegers, transactions, levels]) {
    await step(client)
  }
  await backupAndLoad(host, { authentication })
  const { body } = await new StatusApiClient(host, { authentication }).status()
  assert.strictEqual(body.http.auth, 'enabled')
  const unauthorized = new DataApiClient(host, { authentication: { ...authentication, password: 'wrong' } })
  await assert.rejects(unauthorized.query('SELECT 1'), error => error.response.status === 401)
}

main(process.argv[2]).catch(error => {
  console.error(error)
  process.exit(1)
})
