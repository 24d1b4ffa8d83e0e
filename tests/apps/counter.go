// Increments the shared counter with mattn/go-sqlite3. Arguments: database, count.
package main

import (
	"database/sql"
	"log"
	"os"
	"strconv"

	sqlite3 "github.com/mattn/go-sqlite3"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func increment(database *sql.DB) error {
	transaction := must(database.Begin())
	var value int
	if err := transaction.QueryRow("SELECT n FROM counter").Scan(&value); err != nil {
		return err
	}
	must(transaction.Exec("UPDATE counter SET n = ?", value+1))
	must(transaction.Exec("INSERT INTO increments VALUES (?, 'Go')", value))
	return transaction.Commit()
}

func main() {
	_, err := (&sqlite3.SQLiteDriver{Extensions: []string{os.Getenv("SQLREP_LIBRARY")}}).Open(":memory:")
	if err != nil {
		log.Fatal(err)
	}
	options := "?_journal_mode=WAL&_txlock=immediate&_busy_timeout=60000"
	database := must(sql.Open("sqlite3", "file:"+os.Args[1]+options))
	for left := must(strconv.Atoi(os.Args[2])); left > 0; left-- {
		if err := increment(database); err != nil {
			log.Fatal(err)
		}
	}
}
