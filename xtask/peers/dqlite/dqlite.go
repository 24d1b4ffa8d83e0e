package main

import (
	"context"
	"database/sql"
	"errors"
	"math/rand"
	"sync"
	"time"

	dqlite "github.com/canonical/go-dqlite/client"
	"github.com/canonical/go-dqlite/driver"
)

// busyMax is the longest delay before a client retries a write that conflicted with another write.
const busyMax = time.Millisecond

// dqliteCluster uses dqlite's protocol through database/sql, as applications do.
type dqliteCluster struct {
	db   *sql.DB
	turn sync.Locker
	// Concurrent transactions on one table conflict on every server, so they are serialized.
	transactions sync.Mutex
}

// noTurns is a no-op lock, for servers that queue concurrent writers themselves.
type noTurns struct{}

func (noTurns) Lock()   {}
func (noTurns) Unlock() {}

// openDqlite serializes the writes of its clients if turn is a mutex. dqlite rejects concurrent
// writes, and serialized clients achieve a higher throughput than clients that retry.
func openDqlite(addresses []string, turn sync.Locker) *dqliteCluster {
	var nodes []dqlite.NodeInfo
	for at, address := range addresses {
		nodes = append(nodes, dqlite.NodeInfo{ID: uint64(at + 1), Address: address})
	}
	store := dqlite.NewInmemNodeStore()
	check(store.Set(context.Background(), nodes))
	silent := driver.WithLogFunc(func(dqlite.LogLevel, string, ...any) {})
	sql.Register("peers", must(driver.New(store, silent)))
	db := must(sql.Open("peers", "peers"))
	db.SetMaxIdleConns(64)
	return &dqliteCluster{db: db, turn: turn}
}

func (cluster *dqliteCluster) prepare() error {
	for _, statement := range tables {
		if _, err := cluster.db.Exec(statement); err != nil {
			return err
		}
	}
	return nil
}

func (cluster *dqliteCluster) client(int) (client, error) {
	return cluster, nil
}

// write acquires the lock, and retries while the database is busy.
func (cluster *dqliteCluster) write(try func() error) error {
	cluster.turn.Lock()
	defer cluster.turn.Unlock()
	for {
		err := try()
		var failed driver.Error
		if !errors.As(err, &failed) || failed.Code&0xff != driver.ErrBusy {
			return err
		}
		time.Sleep(time.Duration(rand.Int63n(int64(busyMax))))
	}
}

func (cluster *dqliteCluster) run(statement string, values ...any) error {
	return cluster.write(func() error {
		_, err := cluster.db.Exec(statement, values...)
		return err
	})
}

func (cluster *dqliteCluster) insert(text string) error {
	return cluster.run(insertRow, text)
}

func (cluster *dqliteCluster) update(text string, id int64) error {
	return cluster.run(updateRow, text, id)
}

func (cluster *dqliteCluster) transaction(texts []string) error {
	cluster.transactions.Lock()
	defer cluster.transactions.Unlock()
	return cluster.write(func() error {
		transaction, err := cluster.db.Begin()
		if err != nil {
			return err
		}
		for _, text := range texts {
			if _, err := transaction.Exec(insertRow, text); err != nil {
				return errors.Join(err, transaction.Rollback())
			}
		}
		return transaction.Commit()
	})
}

func (cluster *dqliteCluster) read(id int64) error {
	var text string
	return cluster.db.QueryRow(selectRow, id).Scan(&text)
}
