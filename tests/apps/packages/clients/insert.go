// Writes in a transaction and prints a query's result. Arguments: database, write, query.
// The build adds a file that imports one driver.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	database, err := sql.Open(sql.Drivers()[0], os.Args[1])
	check(err)
	transaction, err := database.Begin()
	check(err)
	_, err = transaction.Exec(os.Args[2])
	check(err)
	check(transaction.Commit())
	var value string
	check(database.QueryRow(os.Args[3]).Scan(&value))
	check(database.Close())
	fmt.Println(value)
}
