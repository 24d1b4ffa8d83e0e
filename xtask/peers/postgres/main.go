// The helper that `cargo xtask peers` runs for sqlrep's clients in the comparison with PostgreSQL.
// It is built together with the files in xtask/peers/load.
//
// The clients run pgbench's transaction on pgbench's tables.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"strings"
)

const (
	accountsPerBranch = 100_000
	tellersPerBranch  = 10
	deltaMax          = 5000

	insertHistory = "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (?, ?, ?, ?, CURRENT_TIMESTAMP)"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("peers: ")
	if len(os.Args) != 3 {
		log.Fatal("usage: peers ADDRESS SCALE")
	}
	nodes := httpCluster{address: must(leader(os.Args[1]))}
	response(&bank{nodes, must(strconv.Atoi(os.Args[2]))})
}

// bank is a cluster that has pgbench's tables.
type bank struct {
	httpCluster
	branches int
}

func (bank *bank) client(number int) (client, error) {
	opened, err := bank.httpCluster.client(number)
	if err != nil {
		return nil, err
	}
	return &teller{connection: opened.(*connection), branches: bank.branches}, nil
}

// teller is a client of the bank, with one Hrana stream.
type teller struct {
	*connection
	branches int
	baton    *string
}

type statement struct {
	sql       string
	arguments []int
}

func (teller *teller) perform(work string) error {
	account := 1 + rand.Intn(teller.branches*accountsPerBranch)
	counter := 1 + rand.Intn(teller.branches*tellersPerBranch)
	branch := 1 + rand.Intn(teller.branches)
	delta := rand.Intn(2*deltaMax+1) - deltaMax
	transfer := []statement{
		{"UPDATE pgbench_accounts SET abalance = abalance + ? WHERE aid = ?", []int{delta, account}},
		{"SELECT abalance FROM pgbench_accounts WHERE aid = ?", []int{account}},
		{"UPDATE pgbench_tellers SET tbalance = tbalance + ? WHERE tid = ?", []int{delta, counter}},
		{"UPDATE pgbench_branches SET bbalance = bbalance + ? WHERE bid = ?", []int{delta, branch}},
		{insertHistory, []int{counter, branch, account, delta}},
	}
	switch work {
	case "request":
		return teller.inOneRequest(transfer)
	case "immediate":
		return teller.oneByOne("BEGIN IMMEDIATE", transfer)
	case "deferred":
		return teller.oneByOne("BEGIN", transfer)
	case "history":
		// Drivers open and close a stream for each statement outside a transaction.
		insert := statement{insertHistory, []int{counter, branch, account, 0}}
		return teller.post("/v2/pipeline", `{"requests":[`+insert.hrana()+`,{"type":"close"}]}`)
	}
	log.Fatalf("unknown workload: %s", work)
	return nil
}

func (teller *teller) inOneRequest(statements []statement) error {
	var body strings.Builder
	for at, statement := range statements {
		fmt.Fprintf(&body, `%c["%s"`, "[,"[min(at, 1)], statement.sql)
		for _, argument := range statement.arguments {
			fmt.Fprintf(&body, ",%d", argument)
		}
		body.WriteByte(']')
	}
	return teller.post("/db/request?transaction", body.String()+"]")
}

// oneByOne sends each statement in a request of its own. A failed transaction is not retried.
func (teller *teller) oneByOne(begin string, statements []statement) error {
	all := append([]statement{{sql: begin}}, statements...)
	for _, next := range append(all, statement{sql: "COMMIT"}) {
		if err := teller.execute(next); err != nil {
			return errors.Join(err, teller.execute(statement{sql: "ROLLBACK"}))
		}
	}
	return nil
}

// execute runs a statement on the client's stream.
func (teller *teller) execute(statement statement) error {
	baton := must(json.Marshal(teller.baton))
	body := fmt.Sprintf(`{"baton":%s,"requests":[%s]}`, baton, statement.hrana())
	reply, err := teller.call("/v2/pipeline", body)
	var stream struct{ Baton *string }
	invalid := json.Unmarshal(reply, &stream)
	teller.baton = stream.Baton
	return errors.Join(err, invalid)
}

// hrana returns the stream request that executes the statement.
func (statement statement) hrana() string {
	var arguments []string
	for _, argument := range statement.arguments {
		arguments = append(arguments, `{"type":"integer","value":"`+strconv.Itoa(argument)+`"}`)
	}
	return `{"type":"execute","stmt":{"sql":"` + statement.sql + `","args":[` + strings.Join(arguments, ",") + `]}}`
}
