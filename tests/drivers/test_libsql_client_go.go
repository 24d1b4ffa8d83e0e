// Tests libsql-client-go through database/sql against a cluster with authentication.
//
// The argument is the URL, and CLIENT_TOKEN contains the token.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/tursodatabase/libsql-client-go/libsql"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func equal(found, wanted any) {
	if !reflect.DeepEqual(found, wanted) {
		panic(fmt.Sprintf("got %#v, want %#v", found, wanted))
	}
}

func assertFails(err error, message string) {
	if err == nil || !strings.Contains(err.Error(), message) {
		panic(fmt.Sprintf("expected an error containing %q, got: %v", message, err))
	}
}

func count(db *sql.DB) (rows int) {
	check(db.QueryRow("SELECT count(*) FROM tool").Scan(&rows))
	return rows
}

func migration(db *sql.DB) {
	must(db.Exec("DROP TABLE IF EXISTS tool"))
	must(db.Exec("CREATE TABLE tool (id INTEGER PRIMARY KEY, name TEXT UNIQUE, weight REAL, made TIMESTAMP, mark BLOB)"))
	must(db.Exec("ALTER TABLE tool ADD COLUMN serial INTEGER"))
}

func values(db *sql.DB) {
	made := time.Date(2024, 2, 29, 12, 0, 0, 0, time.UTC)
	added := must(db.Exec("INSERT INTO tool (name, weight, made, mark, serial) VALUES (?, ?, ?, ?, ?)",
		"säge ☃", 7.5, made, []byte{0, 255}, int64(math.MaxInt64)))
	equal([]int64{must(added.LastInsertId()), must(added.RowsAffected())}, []int64{1, 1})
	var name string
	var weight float64
	var found time.Time
	var mark []byte
	var serial int64
	row := db.QueryRow("SELECT name, weight, made, mark, serial FROM tool WHERE id = ?", 1)
	check(row.Scan(&name, &weight, &found, &mark, &serial))
	equal([]any{name, weight, mark, serial}, []any{"säge ☃", 7.5, []byte{0, 255}, int64(math.MaxInt64)})
	equal(found.Equal(made), true)
}

func transactions(db *sql.DB) {
	kept := must(db.Begin())
	must(kept.Exec("INSERT INTO tool (name) VALUES ('axe')"))
	must(kept.Exec("SAVEPOINT inner_one"))
	must(kept.Exec("DELETE FROM tool"))
	must(kept.Exec("ROLLBACK TO inner_one"))
	must(kept.Exec("RELEASE inner_one"))
	_, err := kept.Exec("INSERT INTO tool (name) VALUES ('axe')")
	assertFails(err, "UNIQUE constraint failed: tool.name")
	check(kept.Commit())
	rolledBack := must(db.Begin())
	must(rolledBack.Exec("DELETE FROM tool"))
	check(rolledBack.Rollback())
	equal(count(db), 2)
}

// A connection stays open between statements, and doesn't expire.
func oneConnection(db *sql.DB) {
	connection := must(db.Conn(context.Background()))
	defer connection.Close()
	for at := 1; at <= 10; at++ {
		must(connection.ExecContext(context.Background(), "UPDATE tool SET serial = ?", at))
		var found int
		check(connection.QueryRowContext(context.Background(), "SELECT max(serial) FROM tool").Scan(&found))
		equal(found, at)
	}
}

func main() {
	connector := must(libsql.NewConnector(os.Args[1], libsql.WithAuthToken(os.Getenv("CLIENT_TOKEN"))))
	db := sql.OpenDB(connector)
	defer db.Close()
	for _, step := range []func(*sql.DB){migration, values, transactions, oneConnection} {
		step(db)
	}
	_, err := db.Exec("SELECT * FROM nowhere")
	assertFails(err, "no such table: nowhere")
}
