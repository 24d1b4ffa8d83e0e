/* One client of `cargo xtask peers --only mount`: an ordinary SQLite program on pgbench's tables.
 *
 * Usage: client DATABASE SCALE
 *
 * It prints "ready", reads a workload and a duration in milliseconds, and then prints the numbers
 * of completed and of failed transactions and the elapsed seconds. */
#include <sqlite3.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

/* The parameters are an account, a teller, a branch and an amount. */
enum { BEGIN, ACCOUNT, BALANCE, TELLER, BRANCH, HISTORY, COMMIT, STATEMENTS };
static const char *const SQL[STATEMENTS] = {
    [BEGIN] = "BEGIN IMMEDIATE",
    [ACCOUNT] = "UPDATE pgbench_accounts SET abalance = abalance + ?4 WHERE aid = ?1",
    [BALANCE] = "SELECT abalance FROM pgbench_accounts WHERE aid = ?1",
    [TELLER] = "UPDATE pgbench_tellers SET tbalance = tbalance + ?4 WHERE tid = ?2",
    [BRANCH] = "UPDATE pgbench_branches SET bbalance = bbalance + ?4 WHERE bid = ?3",
    [HISTORY] = "INSERT INTO pgbench_history VALUES (?2, ?3, ?1, ?4, CURRENT_TIMESTAMP, NULL)",
    [COMMIT] = "COMMIT",
};

static sqlite3 *database;
static sqlite3_stmt *prepared[STATEMENTS];

static void check(int code) {
  if (code != SQLITE_OK) {
    fprintf(stderr, "client: %s\n", sqlite3_errmsg(database));
    exit(1);
  }
}

static double seconds(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (double)time.tv_sec + (double)time.tv_nsec * 1e-9;
}

/* Runs the statements from `first` to `last`, and returns whether all of them succeeded. */
static bool run(int first, int last, long scale) {
  long amount = first == BEGIN ? lrand48() % 10001 - 5000 : 0;
  long values[] = {lrand48() % (100000 * scale) + 1, lrand48() % (10 * scale) + 1,
                   lrand48() % scale + 1, amount};
  for (int at = first; at <= last; at++) {
    for (int number = sqlite3_bind_parameter_count(prepared[at]); number > 0; number--) {
      check(sqlite3_bind_int64(prepared[at], number, values[number - 1]));
    }
    while (sqlite3_step(prepared[at]) == SQLITE_ROW) {
    }
    if (sqlite3_reset(prepared[at]) != SQLITE_OK) {
      if (!sqlite3_get_autocommit(database)) {
        check(sqlite3_exec(database, "ROLLBACK", NULL, NULL, NULL));
      }
      return false;
    }
  }
  return true;
}

int main(int count, char **arguments) {
  if (count != 3) {
    fputs("usage: client DATABASE SCALE\n", stderr);
    return 2;
  }
  long scale = atol(arguments[2]), milliseconds, outcomes[2] = {0, 0};
  char work[16];
  srand48(getpid());
  check(sqlite3_open(arguments[1], &database));
  check(sqlite3_busy_timeout(database, 5000));
  /* This reads the schema. */
  check(sqlite3_exec(database, SQL[BALANCE], NULL, NULL, NULL));
  puts("ready");
  fflush(stdout);
  if (scanf("%15s %ld", work, &milliseconds) != 2) {
    return 2;
  }
  bool inserts = strcmp(work, "history") == 0;
  int read_percent = strcmp(work, "select") == 0 ? 100 : strcmp(work, "mix") == 0 ? 95 : 0;
  if (!inserts) {
    check(sqlite3_exec(database, "PRAGMA foreign_keys = ON", NULL, NULL, NULL));
  }
  for (int at = 0; at < STATEMENTS; at++) {
    check(sqlite3_prepare_v2(database, SQL[at], -1, &prepared[at], NULL));
  }
  double began = seconds();
  while (seconds() - began < (double)milliseconds / 1000) {
    if (inserts) {
      outcomes[run(HISTORY, HISTORY, scale)]++;
    } else if (lrand48() % 100 < read_percent) {
      outcomes[run(BALANCE, BALANCE, scale)]++;
    } else {
      outcomes[run(BEGIN, COMMIT, scale)]++;
    }
  }
  printf("%ld %ld %f\n", outcomes[true], outcomes[false], seconds() - began);
  return 0;
}
