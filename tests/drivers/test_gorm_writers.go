// Tests GORM with ten concurrent writers, none of which may fail.
//
// The argument is the URL, and CLIENT_TOKEN contains the token.
package main

import (
	"database/sql"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"github.com/tursodatabase/libsql-client-go/libsql"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

const (
	writers = 10
	rounds  = 20
)

type GormAuthor struct {
	ID    uint
	Name  string `gorm:"uniqueIndex"`
	Posts []GormPost
}

type GormPost struct {
	ID           uint
	GormAuthorID uint
	Title        string
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// Each Create is a transaction that inserts an author and then two posts with the author's ID.
func write(db *gorm.DB, writer int, failures *atomic.Int64) {
	for turn := 0; turn < rounds; turn++ {
		name := fmt.Sprint(writer, " ", turn)
		author := GormAuthor{Name: name, Posts: []GormPost{{Title: name}, {Title: name}}}
		if err := db.Create(&author).Error; err != nil && failures.Add(1) == 1 {
			fmt.Fprintln(os.Stderr, "first failure:", err)
		}
	}
}

func verify(db *gorm.DB) {
	var authors []GormAuthor
	check(db.Preload("Posts").Find(&authors).Error)
	if len(authors) != writers*rounds {
		panic(fmt.Sprintf("got %d authors, want %d", len(authors), writers*rounds))
	}
	for _, author := range authors {
		posts := author.Posts
		if len(posts) != 2 || posts[0].Title != author.Name || posts[1].Title != author.Name {
			panic(fmt.Sprintf("an author has the wrong posts: %+v", author))
		}
	}
}

func main() {
	pool := sql.OpenDB(must(libsql.NewConnector(os.Args[1], libsql.WithAuthToken(os.Getenv("CLIENT_TOKEN")))))
	defer pool.Close()
	db := must(gorm.Open(sqlite.New(sqlite.Config{Conn: pool}), &gorm.Config{Logger: logger.Discard}))
	check(db.AutoMigrate(&GormAuthor{}, &GormPost{}))
	var failures atomic.Int64
	var group sync.WaitGroup
	for writer := 0; writer < writers; writer++ {
		group.Add(1)
		go func(writer int) {
			defer group.Done()
			write(db, writer, &failures)
		}(writer)
	}
	group.Wait()
	if failed := failures.Load(); failed > 0 {
		panic(fmt.Sprintf("%d of %d calls of Create failed", failed, writers*rounds))
	}
	verify(db)
	check(db.Exec("DROP TABLE gorm_posts").Error)
	check(db.Exec("DROP TABLE gorm_authors").Error)
}
