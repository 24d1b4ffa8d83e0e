// Tests Prisma's libSQL adapter against a cluster with authentication.
//
// The argument is the URL, and CLIENT_TOKEN contains the token. The test calls the adapter as
// Prisma's client does.
const assert = require('node:assert')
const { PrismaLibSql } = require('@prisma/adapter-libsql')

const INT = { scalarType: 'int', arity: 'scalar' }
const TEXT = { scalarType: 'string', arity: 'scalar' }
const DATE = { scalarType: 'datetime', arity: 'scalar' }
const BIG = { scalarType: 'bigint', arity: 'scalar' }
const BYTES = { scalarType: 'bytes', arity: 'scalar' }

const query = (sql, ...args) => ({ sql, args: args.map(([value]) => value), argTypes: args.map(([, type]) => type) })
const count = async on => (await on.queryRaw(query('SELECT count(*) AS n FROM prisma_post'))).rows[0][0]

async function transactions (db) {
  const insert = name => query('INSERT INTO prisma_post (title) VALUES (?)', [name, TEXT])
  const kept = await db.startTransaction('SERIALIZABLE')
  assert.strictEqual(await kept.executeRaw(insert('b')), 1)
  await kept.createSavepoint('inner_one')
  await kept.executeRaw(query('DELETE FROM prisma_post'))
  await kept.rollbackToSavepoint('inner_one')
  await kept.releaseSavepoint('inner_one')
  await assert.rejects(kept.executeRaw(insert('b')), error => /UNIQUE constraint failed: prisma_post.title/.test(error.cause.message))
  await kept.commit()
  const rolledBack = await db.startTransaction()
  await rolledBack.executeRaw(query('DELETE FROM prisma_post'))
  await rolledBack.rollback()
  assert.strictEqual(await count(db), 2)
}

async function main (url) {
  const db = await new PrismaLibSql({ url, authToken: process.env.CLIENT_TOKEN }).connect()
  await db.executeScript(`DROP TABLE IF EXISTS prisma_post;
    CREATE TABLE prisma_post (id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, title TEXT NOT NULL, made DATETIME, views BIGINT, body BLOB);
    CREATE UNIQUE INDEX prisma_post_title ON prisma_post (title);`)
  const made = '2024-02-29T12:00:00.000+00:00'
  const values = [['a', TEXT], [made, DATE], ['9007199254740991', BIG], ['AP8=', BYTES]]
  const added = await db.queryRaw(query('INSERT INTO prisma_post (title, made, views, body) VALUES (?, ?, ?, ?) RETURNING *', ...values))
  assert.deepStrictEqual(added.columnNames, ['id', 'title', 'made', 'views', 'body'])
  assert.deepStrictEqual(added.rows, [[1, 'a', made, 9007199254740991, new Uint8Array([0, 255])]])
  await transactions(db)
  const found = await db.queryRaw(query('SELECT title FROM prisma_post WHERE id = ?', [2, INT]))
  assert.deepStrictEqual(found.rows, [['b']])
  await db.dispose()
}

main(process.argv[2]).catch(error => {
  console.error(error)
  process.exit(1)
})
