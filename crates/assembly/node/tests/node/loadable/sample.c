/* Loadable extensions for tests. The name of the compiled file selects one of the entry points. */

#include <sqlite3ext.h>
#include <stdatomic.h>
#include <string.h>
SQLITE_EXTENSION_INIT1

#define PURE (SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS)

/* flip(TEXT) reverses the bytes of its argument. */
static void flip(sqlite3_context *call, int count, sqlite3_value **values) {
    const unsigned char *text = sqlite3_value_text(values[0]);
    int length = sqlite3_value_bytes(values[0]);
    if (!text) return;
    char *result = sqlite3_malloc(length + 1);
    if (!result) {
        sqlite3_result_error_nomem(call);
        return;
    }
    for (int at = 0; at < length; at++) result[at] = text[length - 1 - at];
    sqlite3_result_text(call, result, length, sqlite3_free);
}

/* ticket() returns a different number on each call. */
static void ticket(sqlite3_context *call, int count, sqlite3_value **values) {
    static atomic_int last;
    sqlite3_result_int(call, ++last);
}

/* squares(INTEGER) is the sum of the squares in a group. */
static void squares_step(sqlite3_context *call, int count, sqlite3_value **values) {
    sqlite3_int64 *sum = sqlite3_aggregate_context(call, sizeof *sum);
    sqlite3_int64 value = sqlite3_value_int64(values[0]);
    if (sum) *sum += value * value;
}

static void squares_final(sqlite3_context *call) {
    sqlite3_int64 *sum = sqlite3_aggregate_context(call, 0);
    sqlite3_result_int64(call, sum ? *sum : 0);
}

/* The collation "backwards" is the reverse of BINARY. */
static int backwards(void *unused, int a_bytes, const void *a, int b_bytes, const void *b) {
    int order = memcmp(b, a, a_bytes < b_bytes ? a_bytes : b_bytes);
    return order ? order : b_bytes - a_bytes;
}

/* A table of the module "notes" accepts inserts, and stores its rows in the table NAME_rows. */
typedef struct {
    sqlite3_vtab base;
    sqlite3 *db;
    char name[64];
} Notes;

typedef struct {
    sqlite3_vtab_cursor base;
    sqlite3_stmt *rows;
    int is_done;
} Cursor;

/* Runs SQL that is formatted with the table's name and one more string. */
static int notes_run(sqlite3_vtab *table, const char *format, const char *argument) {
    Notes *notes = (Notes *)table;
    char *sql = sqlite3_mprintf(format, notes->name, argument);
    int code = sql ? sqlite3_exec(notes->db, sql, 0, 0, &table->zErrMsg) : SQLITE_NOMEM;
    sqlite3_free(sql);
    return code;
}

static int notes_connect(sqlite3 *db, void *unused, int count, const char *const *words,
                         sqlite3_vtab **table, char **error) {
    int code = sqlite3_declare_vtab(db, "CREATE TABLE x (body)");
    if (code != SQLITE_OK) return code;
    Notes *notes = sqlite3_malloc(sizeof *notes);
    if (!notes) return SQLITE_NOMEM;
    *notes = (Notes){.db = db};
    sqlite3_snprintf(sizeof notes->name, notes->name, "%s", words[2]);
    *table = &notes->base;
    return SQLITE_OK;
}

static int notes_create(sqlite3 *db, void *unused, int count, const char *const *words,
                        sqlite3_vtab **table, char **error) {
    int code = notes_connect(db, unused, count, words, table, error);
    return code ? code : notes_run(*table, "CREATE TABLE \"%w_rows\" (body)", 0);
}

static int notes_disconnect(sqlite3_vtab *table) {
    sqlite3_free(table);
    return SQLITE_OK;
}

static int notes_destroy(sqlite3_vtab *table) {
    int code = notes_run(table, "DROP TABLE \"%w_rows\"", 0);
    return code ? code : notes_disconnect(table);
}

static int notes_update(sqlite3_vtab *table, int count, sqlite3_value **values,
                        sqlite3_int64 *rowid) {
    if (sqlite3_value_type(values[0]) != SQLITE_NULL) return SQLITE_CONSTRAINT;
    const char *body = (const char *)sqlite3_value_text(values[2]);
    int code = notes_run(table, "INSERT INTO \"%w_rows\" VALUES (%Q)", body);
    *rowid = sqlite3_last_insert_rowid(((Notes *)table)->db);
    return code;
}

static int notes_plan(sqlite3_vtab *table, sqlite3_index_info *plan) { return SQLITE_OK; }

static int notes_open(sqlite3_vtab *table, sqlite3_vtab_cursor **opened) {
    Notes *notes = (Notes *)table;
    char sql[200];
    sqlite3_stmt *rows;
    sqlite3_snprintf(sizeof sql, sql, "SELECT body, rowid FROM \"%w_rows\"", notes->name);
    int code = sqlite3_prepare_v2(notes->db, sql, -1, &rows, 0);
    if (code != SQLITE_OK) return code;
    Cursor *cursor = sqlite3_malloc(sizeof *cursor);
    if (!cursor) {
        sqlite3_finalize(rows);
        return SQLITE_NOMEM;
    }
    *cursor = (Cursor){.rows = rows};
    *opened = &cursor->base;
    return SQLITE_OK;
}

static int notes_close(sqlite3_vtab_cursor *cursor) {
    sqlite3_finalize(((Cursor *)cursor)->rows);
    sqlite3_free(cursor);
    return SQLITE_OK;
}

static int notes_next(sqlite3_vtab_cursor *base) {
    Cursor *cursor = (Cursor *)base;
    cursor->is_done = sqlite3_step(cursor->rows) != SQLITE_ROW;
    return cursor->is_done ? sqlite3_reset(cursor->rows) : SQLITE_OK;
}

static int notes_filter(sqlite3_vtab_cursor *cursor, int plan, const char *plan_text, int count,
                        sqlite3_value **values) {
    sqlite3_reset(((Cursor *)cursor)->rows);
    return notes_next(cursor);
}

static int notes_is_done(sqlite3_vtab_cursor *cursor) { return ((Cursor *)cursor)->is_done; }

static int notes_column(sqlite3_vtab_cursor *cursor, sqlite3_context *call, int column) {
    sqlite3_result_value(call, sqlite3_column_value(((Cursor *)cursor)->rows, 0));
    return SQLITE_OK;
}

static int notes_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *rowid) {
    *rowid = sqlite3_column_int64(((Cursor *)cursor)->rows, 1);
    return SQLITE_OK;
}

static const sqlite3_module notes_module = {
    .xCreate = notes_create, .xConnect = notes_connect, .xBestIndex = notes_plan,
    .xDisconnect = notes_disconnect, .xDestroy = notes_destroy, .xOpen = notes_open,
    .xClose = notes_close, .xFilter = notes_filter, .xNext = notes_next, .xEof = notes_is_done,
    .xColumn = notes_column, .xRowid = notes_rowid, .xUpdate = notes_update,
};

int sqlite3_sample_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    return sqlite3_create_function(db, "flip", 1, PURE, 0, flip, 0, 0)
        || sqlite3_create_function(db, "ticket", 0, SQLITE_UTF8, 0, ticket, 0, 0)
        || sqlite3_create_function(db, "squares", 1, PURE, 0, 0, squares_step, squares_final)
        || sqlite3_create_collation(db, "backwards", SQLITE_UTF8, 0, backwards)
        || sqlite3_create_module(db, "notes", &notes_module, 0);
}

/* run(SQL) returns whether the statements succeeded. Like SpatiaLite, it raises no error. */
static void run(sqlite3_context *call, int count, sqlite3_value **values) {
    const char *sql = (const char *)sqlite3_value_text(values[0]);
    sqlite3_result_int(call, !sqlite3_exec(sqlite3_context_db_handle(call), sql, 0, 0, 0));
}

/* poke() overwrites the first byte of t.v in row 1, without a statement. */
static void poke(sqlite3_context *call, int count, sqlite3_value **values) {
    sqlite3_blob *blob;
    int failed = sqlite3_blob_open(sqlite3_context_db_handle(call), "main", "t", "v", 1, 1, &blob)
        || sqlite3_blob_write(blob, "X", 1, 0);
    sqlite3_result_int(call, !sqlite3_blob_close(blob) && !failed);
}

/* define(NAME) registers a collation, a function and a module. */
static void define(sqlite3_context *call, int count, sqlite3_value **values) {
    sqlite3 *db = sqlite3_context_db_handle(call);
    const char *name = (const char *)sqlite3_value_text(values[0]);
    int failed = sqlite3_create_collation(db, name, SQLITE_UTF8, 0, backwards)
        || sqlite3_create_function(db, name, 1, PURE, 0, flip, 0, 0)
        || sqlite3_create_module(db, name, &notes_module, 0);
    if (failed) sqlite3_result_error(call, sqlite3_errmsg(db), -1);
}

static void provide(void *unused, sqlite3 *db, int encoding, const char *name) {
    if (!strcmp(name, "on_demand")) sqlite3_create_collation(db, name, SQLITE_UTF8, 0, backwards);
}

/* Functions that use their connection. */
int sqlite3_nested_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    return sqlite3_create_function(db, "run", 1, SQLITE_UTF8, 0, run, 0, 0)
        || sqlite3_create_function(db, "poke", 0, SQLITE_UTF8, 0, poke, 0, 0)
        || sqlite3_create_function(db, "define", 1, SQLITE_UTF8, 0, define, 0, 0)
        || sqlite3_collation_needed(db, 0, provide);
}

/* Replaces the built-in extensions, and a function of SQLite itself. */
int sqlite3_override_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    return sqlite3_create_function(db, "regexp", 2, PURE, 0, flip, 0, 0)
        || sqlite3_create_function(db, "soundex", 1, PURE, 0, flip, 0, 0)
        || sqlite3_create_module(db, "vec0", &notes_module, 0);
}

/* Tries to create a table of its own in each database, and ignores a failure. */
int sqlite3_eager_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    sqlite3_exec(db, "CREATE TABLE IF NOT EXISTS eager (x)", 0, 0, 0);
    return SQLITE_OK;
}

int sqlite3_failing_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    *error = sqlite3_mprintf("on purpose");
    return SQLITE_ERROR;
}
