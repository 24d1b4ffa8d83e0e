// Tests go-dqlite against a cluster, through database/sql and through its client package. The
// arguments are the node addresses.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/canonical/go-dqlite/v3/client"
	"github.com/canonical/go-dqlite/v3/driver"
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

func code(err error) int {
	var failed driver.Error
	if !errors.As(err, &failed) {
		panic(fmt.Sprintf("expected a driver error, got: %v", err))
	}
	return failed.Code
}

func count(db *sql.DB) (rows int) {
	check(db.QueryRow("SELECT count(*) FROM tool").Scan(&rows))
	return rows
}

func values(db *sql.DB) {
	must(db.Exec("DROP TABLE IF EXISTS tool"))
	must(db.Exec("CREATE TABLE tool (id INTEGER PRIMARY KEY, name TEXT UNIQUE, weight REAL, made TIMESTAMP, good BOOLEAN, mark BLOB)"))
	made := time.Date(2024, 2, 29, 12, 0, 0, 0, time.UTC)
	added := must(db.Exec("INSERT INTO tool (name, weight, made, good, mark) VALUES (?, ?, ?, ?, ?)", "säge ☃", 7.5, made, true, []byte{0, 255}))
	equal([]int64{must(added.LastInsertId()), must(added.RowsAffected())}, []int64{1, 1})
	var name string
	var weight float64
	var found time.Time
	var good bool
	var mark []byte
	check(db.QueryRow("SELECT name, weight, made, good, mark FROM tool").Scan(&name, &weight, &found, &good, &mark))
	equal([]any{name, weight, found.UTC(), good, mark}, []any{"säge ☃", 7.5, made, true, []byte{0, 255}})
	_, err := db.Exec("INSERT INTO tool (name) VALUES (?)", "säge ☃")
	equal(code(err), 2067)
}

func prepared(db *sql.DB) {
	insert := must(db.Prepare("INSERT INTO tool (name) VALUES (?)"))
	for number := range 3 {
		must(insert.Exec(fmt.Sprint("tool ", number)))
	}
	check(insert.Close())
	query := must(db.Prepare("SELECT name FROM tool WHERE id = ?"))
	var name string
	check(query.QueryRow(2).Scan(&name))
	equal(name, "tool 0")
	check(query.Close())
	equal(count(db), 4)
}

func transactions(db *sql.DB) {
	ctx := context.Background()
	for _, commits := range []bool{false, true} {
		before := count(db)
		tx := must(db.BeginTx(ctx, nil))
		must(tx.Exec("DELETE FROM tool WHERE id = 1"))
		var rows int
		check(tx.QueryRow("SELECT count(*) FROM tool").Scan(&rows))
		equal(rows, before-1)
		if commits {
			check(tx.Commit())
			equal(count(db), before-1)
		} else {
			check(tx.Rollback())
			equal(count(db), before)
		}
	}
}

// Closes a large result early, which interrupts the query, and then reads a large result in full.
func largeResults(db *sql.DB) {
	const many = "WITH RECURSIVE n(a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM n LIMIT 50000) SELECT a, 'some text' FROM n"
	rows := must(db.Query(many))
	equal(rows.Next(), true)
	check(rows.Close())
	var sum, number int
	var text string
	rows = must(db.Query(many))
	for rows.Next() {
		check(rows.Scan(&number, &text))
		sum += number
	}
	check(rows.Err())
	equal(sum, 50000*50001/2)
}

// Transfers leadership, and checks that the connection pool finds the new leader.
func transfer(db *sql.DB, store client.NodeStore) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	leader := must(client.FindLeader(ctx, store))
	now := must(leader.Leader(ctx))
	members := must(leader.Cluster(ctx))
	equal(len(members), 3)
	for _, member := range members {
		equal(member.Role, client.Voter)
		if member.ID != now.ID {
			check(leader.Transfer(ctx, member.ID))
			break
		}
	}
	check(leader.Close())
	before := count(db)
	must(db.Exec("INSERT INTO tool (name) VALUES ('after')"))
	equal(count(db), before+1)
	next := must(client.FindLeader(ctx, store))
	files := must(next.Dump(ctx, "app"))
	equal(strings.HasPrefix(string(files[0].Data), "SQLite format 3"), true)
	check(next.Close())
}

func main() {
	store := client.NewInmemNodeStore()
	var nodes []client.NodeInfo
	for _, address := range os.Args[1:] {
		nodes = append(nodes, client.NodeInfo{Address: address})
	}
	check(store.Set(context.Background(), nodes))
	sql.Register("dqlite", must(driver.New(store)))
	db := must(sql.Open("dqlite", "app"))
	values(db)
	prepared(db)
	transactions(db)
	largeResults(db)
	transfer(db, store)
	check(db.Close())
}
