// Tests @libsql/client against a cluster with authentication.
//
// The argument is the URL (http:, ws:, https:, wss: or libsql:), and CLIENT_TOKEN contains the
// token.
//
// The client binds JavaScript numbers as REAL, and column affinity converts them back to integers.
// It binds a bigint as INTEGER.
const assert = require('node:assert')
const { createClient, LibsqlError } = require('@libsql/client')

const INT64_MAX = 2n ** 63n - 1n

function code (expected, message) {
  return error => error instanceof LibsqlError && error.code === expected && message.test(error.message)
}

async function count (client) {
  return Number((await client.execute('SELECT count(*) AS n FROM pet')).rows[0].n)
}

async function migration (client) {
  await client.executeMultiple('DROP TABLE IF EXISTS pet; DROP TABLE IF EXISTS owner')
  await client.migrate([
    'CREATE TABLE owner (id INTEGER PRIMARY KEY, name TEXT UNIQUE)',
    'CREATE TABLE pet (id INTEGER PRIMARY KEY, name TEXT, owner INTEGER REFERENCES owner, tag INTEGER, picture BLOB, born DATETIME)'
  ])
  await client.migrate(['ALTER TABLE pet ADD COLUMN weight REAL', 'CREATE INDEX pet_owner ON pet (owner)'])
}

async function values (client) {
  const born = new Date('2024-02-29T12:00:00Z')
  const picture = new Uint8Array([0, 255, 7])
  const added = await client.execute({
    sql: 'INSERT INTO pet (name, tag, picture, born, weight) VALUES (:name, :tag, :picture, :born, :weight)',
    args: { name: "d'og ☃", tag: INT64_MAX, picture, born, weight: 7.5 }
  })
  assert.deepStrictEqual([added.rowsAffected, added.lastInsertRowid], [1, 1n])
  const { columns, columnTypes, rows } = await client.execute('SELECT name, CAST(tag AS TEXT) AS tag, picture, born, weight FROM pet')
  assert.deepStrictEqual(columns, ['name', 'tag', 'picture', 'born', 'weight'])
  assert.deepStrictEqual(columnTypes, ['TEXT', '', 'BLOB', 'DATETIME', 'REAL'])
  const [pet] = rows
  assert.deepStrictEqual([pet.name, pet.tag, pet.weight], ["d'og ☃", String(INT64_MAX), 7.5])
  assert.deepStrictEqual(new Uint8Array(pet.picture), picture)
  assert.deepStrictEqual(new Date(pet.born), born)
}

async function bigIntegers (url, authToken) {
  const client = createClient({ url, authToken, intMode: 'bigint' })
  const { rows } = await client.execute('SELECT tag, -tag - 1 AS least FROM pet')
  assert.deepStrictEqual([rows[0].tag, rows[0].least], [INT64_MAX, -INT64_MAX - 1n])
  client.close()
}

async function batches (client) {
  const insert = 'INSERT INTO owner (name) VALUES (?) RETURNING id, name'
  const results = await client.batch([[insert, ['ann']], [insert, ['bob']], 'SELECT count(*) AS n FROM owner'], 'write')
  assert.deepStrictEqual(results.map(result => result.rows.length), [1, 1, 1])
  assert.deepStrictEqual([results[1].rows[0].name, results[1].lastInsertRowid, results[2].rows[0].n], ['bob', 2n, 2])
  const bad = client.batch([[insert, ['eve']], [insert, ['ann']], 'SELECT 1'], 'write')
  await assert.rejects(bad, error => error.code === 'SQLITE_CONSTRAINT' && error.statementIndex === 1)
  const reads = await client.batch(['SELECT count(*) AS n FROM owner', 'SELECT max(id) AS id FROM owner'], 'read')
  assert.deepStrictEqual(reads.map(result => result.rows[0][0]), [2, 2])
  const many = Array.from({ length: 2000 }, (_, at) => ({ sql: 'INSERT INTO pet (name) VALUES (?)', args: [`m${at}`] }))
  assert.strictEqual((await client.batch(many, 'write')).length, 2000)
  assert.strictEqual((await client.execute("DELETE FROM pet WHERE name LIKE 'm%'")).rowsAffected, 2000)
}

async function transactions (client) {
  const before = await count(client)
  const kept = await client.transaction('write')
  await kept.execute("INSERT INTO pet (name) VALUES ('cat')")
  await kept.execute('SAVEPOINT inner')
  await kept.execute("INSERT INTO pet (name) VALUES ('cow')")
  assert.strictEqual((await kept.execute('SELECT count(*) AS n FROM pet')).rows[0].n, before + 2)
  await kept.execute('ROLLBACK TO inner')
  await kept.execute('RELEASE inner')
  await assert.rejects(kept.execute("INSERT INTO owner (name) VALUES ('ann')"), code('SQLITE_CONSTRAINT', /UNIQUE constraint failed: owner.name/))
  await kept.batch(["INSERT INTO pet (name) VALUES ('hen')", "UPDATE pet SET owner = 1 WHERE name = 'hen'"])
  await kept.commit()
  assert.strictEqual(await count(client), before + 2)
  const rolledBack = await client.transaction('deferred')
  await rolledBack.execute('DELETE FROM pet')
  await rolledBack.rollback()
  const dropped = await client.transaction('write')
  await dropped.execute('DELETE FROM pet')
  dropped.close()
  assert.strictEqual(await count(client), before + 2)
  const reader = await client.transaction('read')
  assert.strictEqual((await reader.execute('SELECT count(*) AS n FROM pet')).rows[0].n, before + 2)
  await assert.rejects(reader.execute('DELETE FROM pet'), code('SQLITE_READONLY', /read/))
  reader.close()
}

async function errors (client) {
  await assert.rejects(client.execute('SELECT * FROM nowhere'), code('SQLITE_ERROR', /no such table: nowhere/))
  await assert.rejects(client.execute('SELECT 1; SELECT 2'), code('SQL_MANY_STATEMENTS', /more than one/))
  await assert.rejects(client.execute('SELECT ?, ?', [1]), code('ARGS_INVALID', /parameter 2/))
}

// When a client disconnects during COMMIT, the transaction stays atomic and blocks no other writer.
async function disconnectDuringCommit (client, url, authToken) {
  await client.execute('CREATE TABLE IF NOT EXISTS half (n INTEGER)')
  await client.execute('DELETE FROM half')
  const began = Date.now()
  for (let n = 1; n <= 10; n++) {
    const disconnecting = createClient({ url, authToken })
    const tx = await disconnecting.transaction('write')
    await tx.execute({ sql: 'INSERT INTO half VALUES (?)', args: [n] })
    await tx.execute({ sql: 'INSERT INTO half VALUES (?)', args: [n] })
    const committed = tx.commit().then(() => true, () => false)
    if (n % 2 === 0) await new Promise(resolve => setTimeout(resolve, n / 5))
    disconnecting.close()
    await committed
  }
  await client.execute('INSERT INTO half VALUES (0)')
  assert.ok(Date.now() - began < 8000, 'the writer waited for a disconnected client')
  const { rows } = await client.execute('SELECT n, count(*) AS times FROM half WHERE n > 0 GROUP BY n')
  assert.ok(rows.every(row => row.times === 2), JSON.stringify(rows))
}

// Each read sees the previous write, whichever node receives the read.
async function readYourWrites (client) {
  await client.execute('CREATE TABLE IF NOT EXISTS step (n INTEGER)')
  await client.execute('DELETE FROM step')
  for (let at = 1; at <= 20; at++) {
    await client.execute('INSERT INTO step VALUES (?)', [at])
    assert.strictEqual((await client.execute('SELECT max(n) AS n FROM step')).rows[0].n, at)
  }
}

async function main (url) {
  const authToken = process.env.CLIENT_TOKEN
  const client = createClient({ url, authToken })
  for (const step of [migration, values, batches, transactions, errors, readYourWrites]) {
    await step(client)
  }
  if (url.startsWith('ws')) await disconnectDuringCommit(client, url, authToken)
  client.close()
  await bigIntegers(url, authToken)
  const unauthorized = createClient({ url, authToken: 'app:wrong' })
  await assert.rejects(unauthorized.execute('SELECT 1'), /token/)
  unauthorized.close()
}

main(process.argv[2]).catch(error => {
  console.error(error)
  process.exit(1)
})
