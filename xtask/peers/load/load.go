// The load generator that the Go helpers of `cargo xtask peers` share.
//
// A helper reads commands such as `insert 64 1000`: a workload, a number of clients and a
// duration in milliseconds. It responds to each with the number of completed operations, the number
// of rejected operations and the elapsed seconds. It exits when its standard input closes.
// xtask/peers/hiqlite implements the same workloads.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"
)

const (
	rows  = 100_000 // rows in the table that is updated and read
	batch = 100     // rows per transaction

	insertRow = "INSERT INTO t (b) VALUES (?)"
	updateRow = "UPDATE u SET b = ? WHERE id = ?"
	selectRow = "SELECT b FROM u WHERE id = ?"
)

var tables = [...]string{
	"CREATE TABLE t (id INTEGER PRIMARY KEY, b TEXT)",
	"CREATE TABLE u (id INTEGER PRIMARY KEY, b TEXT)",
	"WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 100000) INSERT INTO u SELECT x, printf('%0100d', x) FROM n",
}

// client executes operations sequentially.
type client interface {
	insert(text string) error
	update(text string, id int64) error
	transaction(texts []string) error
	read(id int64) error
}

// performer is a client that has workloads of its own.
type performer interface {
	perform(work string) error
}

// cluster creates clients. Their connections are reused in later slices.
type cluster interface {
	prepare() error
	client(number int) (client, error)
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func response(cluster cluster) {
	fmt.Println("ready")
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var work string
		var clients, milliseconds int
		must(fmt.Sscan(lines.Text(), &work, &clients, &milliseconds))
		if work == "prepare" {
			check(cluster.prepare())
			fmt.Println(0, 0, 0.0)
			continue
		}
		operations, refused, took := load(cluster, work, clients, time.Duration(milliseconds)*time.Millisecond)
		fmt.Println(operations, refused, took.Seconds())
	}
	check(lines.Err())
}

func load(cluster cluster, work string, clients int, lasts time.Duration) (operations, refused int, took time.Duration) {
	var all sync.WaitGroup
	var counts sync.Mutex
	var opened []client
	for number := range clients {
		opened = append(opened, must(cluster.client(number)))
	}
	began := time.Now()
	for number, client := range opened {
		all.Add(1)
		go func() {
			defer all.Done()
			done, failed := 0, 0
			generator := generator(uint64(number) << 32)
			for time.Since(began) < lasts {
				if err := one(client, work, &generator); err == nil {
					done++
				} else {
					if failed == 0 {
						log.Print(err)
					}
					failed++
				}
			}
			counts.Lock()
			defer counts.Unlock()
			operations += done
			refused += failed
		}()
	}
	all.Wait()
	return operations, refused, time.Since(began)
}

func one(client client, work string, generator *generator) error {
	if performer, ok := client.(performer); ok {
		return performer.perform(work)
	}
	switch work {
	case "insert":
		return client.insert(generator.text())
	case "update":
		return client.update(generator.text(), generator.id())
	case "transaction":
		texts := make([]string, batch)
		for at := range texts {
			texts[at] = generator.text()
		}
		return client.transaction(texts)
	case "select":
		return client.read(generator.id())
	}
	log.Fatalf("unknown workload: %s", work)
	return nil
}

// generator is a seeded pseudorandom number generator (SplitMix64).
type generator uint64

func (generator *generator) number() uint64 {
	*generator += 0x9e37_79b9_7f4a_7c15
	mixed := uint64(*generator)
	mixed = (mixed ^ mixed>>30) * 0xbf58_476d_1ce4_e5b9
	mixed = (mixed ^ mixed>>27) * 0x94d0_49bb_1331_11eb
	return mixed ^ mixed>>31
}

// id returns a random ID from the table that is updated and read.
func (generator *generator) id() int64 {
	return 1 + int64(generator.number()%rows)
}

// text returns a 100-byte text of which about half is random.
func (generator *generator) text() string {
	return fmt.Sprintf("%016x%016x%016x", generator.number(), generator.number(), generator.number()) + strings.Repeat("0", 52)
}
