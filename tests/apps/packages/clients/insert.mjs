// Writes in a transaction and prints a query's result. Arguments: module, database, write, query.
import process from "node:process";
import { promisify } from "node:util";

const [name, path, write, query] = process.argv.slice(2);
const script = `BEGIN; ${write}; COMMIT`;

function runSynchronously(database) {
  database.exec(script);
  return database.prepare(query).get().version;
}

const clients = {
  "node:sqlite": ({ DatabaseSync }) => runSynchronously(new DatabaseSync(path)),
  "bun:sqlite": ({ Database }) => runSynchronously(new Database(path)),
  "better-sqlite3": ({ default: Database }) => runSynchronously(new Database(path)),
  async sqlite3({ default: { Database } }) {
    const database = new Database(path);
    await promisify(database.exec).call(database, script);
    return (await promisify(database.get).call(database, query)).version;
  },
  async "@libsql/client"({ createClient }) {
    const client = createClient({ url: `file:${path}` });
    await client.batch([write], "write");
    return (await client.execute(query)).rows[0].version;
  },
  async "@prisma/adapter-better-sqlite3"({ PrismaBetterSqlite3 }) {
    const statement = (sql) => ({ sql, args: [], argTypes: [] });
    const adapter = await new PrismaBetterSqlite3({ url: `file:${path}` }).connect();
    const transaction = await adapter.startTransaction();
    await transaction.executeRaw(statement(write));
    // The adapter leaves the statement to its caller, and `commit` only releases a mutex.
    await transaction.executeRaw(statement("COMMIT"));
    await transaction.commit();
    return (await adapter.queryRaw(statement(query))).rows[0][0];
  },
};

console.log(await clients[name](await import(name)));
