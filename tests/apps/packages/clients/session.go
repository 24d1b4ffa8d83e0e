// Runs statements from standard input, with the protocol of session.py. Arguments: the driver
// (`sqlite` for modernc or `sqlite3` for ncruces) and a `file:` URI with a query.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	ncruces "github.com/ncruces/go-sqlite3"
	_ "github.com/ncruces/go-sqlite3/driver"
	modernc "modernc.org/sqlite"
)

var connections = map[string]*sql.Conn{}

func run(database *sql.DB, name, statement string) (text []byte, err error) {
	ctx := context.Background()
	if connections[name] == nil {
		if connections[name], err = database.Conn(ctx); err != nil {
			return nil, err
		}
	}
	rows, err := connections[name].QueryContext(ctx, statement)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	table := [][]any{}
	for rows.Next() {
		row := make([]any, len(columns))
		for index := range row {
			row[index] = new(any)
		}
		if err := rows.Scan(row...); err != nil {
			return nil, err
		}
		table = append(table, row)
	}
	if err := rows.Err(); err != nil {
		return nil, err
	}
	return json.Marshal(table)
}

func resultCode(err error) int {
	if found, ok := errors.AsType[*modernc.Error](err); ok {
		return found.Code()
	}
	if found, ok := errors.AsType[ncruces.ExtendedErrorCode](err); ok {
		return int(found)
	}
	return -1
}

func main() {
	database, err := sql.Open(os.Args[1], os.Args[2]+"&_pragma=busy_timeout(10000)")
	if err != nil {
		log.Fatal(err)
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		name, statement, _ := strings.Cut(lines.Text(), " ")
		if rows, err := run(database, name, statement); err != nil {
			fmt.Printf("%d %q\n", resultCode(err), err)
		} else {
			fmt.Println(0, string(rows))
		}
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}
