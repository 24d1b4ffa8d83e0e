// Tests gorqlite against a node of a cluster with TLS and authentication.
//
// Like all Go programs, the client trusts the CA in SSL_CERT_FILE. It reads the credentials from
// its URL. It discovers the cluster through the node, which requires the `status` permission, and
// sends all requests to the leader.
//
// The client decodes numbers as float64, so an integer of more than 53 bits can be written exactly
// but must be read as text. Scan doesn't accept the JSON booleans that rqlite returns for BOOLEAN
// columns, so the test reads those with Map, and BOOL columns with Scan.
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/rqlite/gorqlite"
	_ "github.com/rqlite/gorqlite/stdlib"
)

const int64Max = int64(^uint64(0) >> 1)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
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

func statement(query string, arguments ...any) gorqlite.ParameterizedStatement {
	return gorqlite.ParameterizedStatement{Query: query, Arguments: arguments}
}

func count(connection *gorqlite.Connection) (rows int64) {
	result := must(connection.QueryOne("SELECT count(*) FROM agent"))
	equal(result.Next(), true)
	if err := result.Scan(&rows); err != nil {
		panic(err)
	}
	return rows
}

func definitionsAndRows(connection *gorqlite.Connection) {
	must(connection.Write([]string{
		"DROP TABLE IF EXISTS agent",
		"CREATE TABLE agent (id INTEGER PRIMARY KEY, name TEXT UNIQUE, weight REAL, active BOOL, seen DATETIME)",
	}))
	seen := time.Date(2024, 2, 29, 23, 59, 58, 0, time.UTC)
	insert := "INSERT INTO agent (name, weight, active, seen) VALUES (?, ?, ?, ?)"
	one := must(connection.WriteOneParameterized(statement(insert, "O'Brien ☃", 71.5, true, seen)))
	equal([]int64{one.LastInsertID, one.RowsAffected}, []int64{1, 1})
	must(connection.WriteOneParameterized(statement(insert, nil, nil, nil, nil)))

	rows := must(connection.QueryOneParameterized(statement("SELECT * FROM agent WHERE id < ? ORDER BY id", 3)))
	equal(rows.Columns(), []string{"id", "name", "weight", "active", "seen"})
	equal(rows.Types(), []string{"integer", "text", "real", "bool", "datetime"})
	type agent struct {
		id     int64
		name   gorqlite.NullString
		weight gorqlite.NullFloat64
		active gorqlite.NullBool
		seen   gorqlite.NullTime
	}
	var found []agent
	for rows.Next() {
		var one agent
		if err := rows.Scan(&one.id, &one.name, &one.weight, &one.active, &one.seen); err != nil {
			panic(err)
		}
		found = append(found, one)
	}
	first := agent{id: 1}
	first.name = gorqlite.NullString{Valid: true, String: "O'Brien ☃"}
	first.weight = gorqlite.NullFloat64{Valid: true, Float64: 71.5}
	first.active = gorqlite.NullBool{Valid: true, Bool: true}
	first.seen = gorqlite.NullTime{Valid: true, Time: seen}
	equal(found, []agent{first, {id: 2}})

	must(connection.WriteOne("ALTER TABLE agent ADD COLUMN secret BOOLEAN NOT NULL DEFAULT TRUE"))
	rows = must(connection.QueryOne("SELECT secret, seen, weight FROM agent WHERE id = 1"))
	equal(rows.Next(), true)
	equal(must(rows.Map()), map[string]any{"secret": true, "seen": seen, "weight": 71.5})
}

func manyRows(connection *gorqlite.Connection) {
	many := make([]gorqlite.ParameterizedStatement, 1000)
	for at := range many {
		many[at] = statement("INSERT INTO agent (name) VALUES (?)", fmt.Sprint("m", at))
	}
	equal(len(must(connection.WriteParameterized(many))), len(many))
	rows := must(connection.QueryOne("SELECT name FROM agent WHERE name LIKE 'm%'"))
	equal(rows.NumRows(), int64(len(many)))
	equal(must(connection.WriteOne("DELETE FROM agent WHERE name LIKE 'm%'")).RowsAffected, int64(len(many)))
}

func bigIntegers(connection *gorqlite.Connection) {
	for _, number := range []int64{int64Max, -int64Max, 1<<53 + 1} {
		rows := must(connection.QueryOneParameterized(statement("SELECT CAST(? AS TEXT)", number)))
		var text int64
		equal(rows.Next(), true)
		if err := rows.Scan(&text); err != nil {
			panic(err)
		}
		equal(text, number)
	}
}

// Statements that are sent together form one transaction.
func transactions(connection *gorqlite.Connection) {
	results, err := connection.Write([]string{"DELETE FROM agent", "INSERT INTO agent (id, name) VALUES (1, 'a'), (1, 'b')"})
	assertFails(err, "UNIQUE constraint failed: agent.id")
	assertFails(results[1].Err, "UNIQUE constraint failed: agent.id")
	var statementError *gorqlite.StatementError
	equal(errors.As(err, &statementError), true)
	equal(count(connection), int64(2))

	both := must(connection.Request([]string{"DELETE FROM agent WHERE id = 2", "SELECT id FROM agent"}))
	equal(both[0].Write.RowsAffected, int64(1))
	equal(both[1].Query.NumRows(), int64(1))
}

func levels(connection *gorqlite.Connection) {
	for _, name := range []string{"none", "weak", "linearizable", "strong"} {
		level := must(gorqlite.ParseConsistencyLevel(name))
		if err := connection.SetConsistencyLevel(level); err != nil {
			panic(err)
		}
		// Level none may return a stale result, so only the absence of an error is checked.
		if found := count(connection); name != "none" {
			equal(found, int64(1))
		}
	}
}

func otherErrors(connection *gorqlite.Connection) {
	_, err := connection.WriteOne("INSERT blah")
	assertFails(err, `near "blah": syntax error`)
	_, err = connection.QueryOne("SELECT * FROM nowhere")
	assertFails(err, "no such table: nowhere")
}

// Tests the database/sql driver.
func driver(address string) {
	database := must(sql.Open("rqlite", address))
	defer database.Close()
	must(database.Exec("INSERT INTO agent (name) VALUES (?)", "by the driver"))
	var id int64
	if err := database.QueryRow("SELECT id FROM agent WHERE name = ?", "by the driver").Scan(&id); err != nil {
		panic(err)
	}
	equal(id, int64(2))
}

func main() {
	node, leader := os.Args[1], os.Args[2]
	address := url.URL{Scheme: "https", Host: node, User: url.UserPassword(os.Getenv("CLIENT_USER"), os.Getenv("CLIENT_PASSWORD"))}
	connection := must(gorqlite.Open(address.String()))
	equal(must(connection.Leader()), leader)
	equal(len(must(connection.Peers())), 3)
	definitionsAndRows(connection)
	manyRows(connection)
	bigIntegers(connection)
	transactions(connection)
	levels(connection)
	otherErrors(connection)
	driver(address.String())

	address.User = url.UserPassword(os.Getenv("CLIENT_USER"), "wrong")
	_, err := gorqlite.Open(address.String())
	assertFails(err, "401 Unauthorized")
}
