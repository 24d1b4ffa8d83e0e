/* An application that knows nothing of sqlrep. It runs SQL, and prints each value on a line. */
#include <sqlite3.h>
#include <stdio.h>

static int print_row(void *output, int count, char **values, char **names) {
    (void)names;
    for (int i = 0; i < count; i++) {
        if (fprintf(output, "%s\n", values[i] ? values[i] : "NULL") < 0) return 1;
    }
    return 0;
}

int main(int count, char **arguments) {
    if (count != 3) {
        fputs("usage: client DATABASE SQL\n", stderr);
        return 2;
    }
    sqlite3 *db;
    if (sqlite3_open(arguments[1], &db) || sqlite3_busy_timeout(db, 120000) ||
        sqlite3_exec(db, arguments[2], print_row, stdout, NULL) || sqlite3_close(db)) {
        fprintf(stderr, "%s: %s\n", arguments[1], sqlite3_errmsg(db));
        return 1;
    }
    return 0;
}
