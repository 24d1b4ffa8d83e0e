// The helper that `cargo xtask peers` runs for dqlite's nodes and for the clients of dqlite and
// sqlrep. It is built together with the files in xtask/peers/load.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"github.com/canonical/go-dqlite/app"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("peers: ")
	words := os.Args[1:]
	switch {
	case len(words) >= 3 && words[0] == "node":
		node(words[1], words[2], words[3:])
	case len(words) >= 2 && words[0] == "dqlite":
		response(openDqlite(words[1:], noTurns{}))
	case len(words) >= 2 && words[0] == "dqlite-in-turn":
		response(openDqlite(words[1:], &sync.Mutex{}))
	case len(words) >= 2 && words[0] == "http":
		response(&httpCluster{address: must(leader(words[1]))})
	default:
		log.Fatal("usage: peers node FOLDER ADDRESS [MEMBER] | dqlite ADDRESS... | dqlite-in-turn ADDRESS... | http ADDRESS...")
	}
}

// node runs a dqlite node until standard input closes.
func node(folder, address string, members []string) {
	options := []app.Option{app.WithAddress(address), app.WithCluster(members), app.WithRolesAdjustmentFrequency(time.Second)}
	member := must(app.New(folder, options...))
	check(member.Ready(context.Background()))
	fmt.Println("ready")
	must(io.Copy(io.Discard, os.Stdin))
	check(member.Close())
}
