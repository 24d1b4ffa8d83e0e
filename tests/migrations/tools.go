// Migrates a database with GORM, goose or golang-migrate.
//
// The arguments are the variant, and a URL or a path. The working directory has the SQL files.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/golang-migrate/migrate/v4"
	"github.com/golang-migrate/migrate/v4/database/sqlite3"
	_ "github.com/golang-migrate/migrate/v4/source/file"
	"github.com/pressly/goose/v3"
	_ "github.com/tursodatabase/libsql-client-go/libsql"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
)

// Team gets a default, for which GORM turns foreign keys off and then on again.
type Team struct {
	ID   int
	Name string `gorm:"default:unnamed"`
}

// Venue gets a constraint, for which GORM sends no pragma.
type Venue struct {
	ID   int
	Name string `gorm:"check:name <> 'unnamed'"`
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

func gormMigrator(db *sql.DB) gorm.Migrator {
	return must(gorm.Open(sqlite.New(sqlite.Config{Conn: db}))).Migrator()
}

func main() {
	variant, target := os.Args[1], os.Args[2]
	driver, dialect := "sqlite3", "sqlite3"
	if strings.Contains(target, "://") {
		driver, dialect = "libsql", "turso"
	}
	db := must(sql.Open(driver, target))
	switch variant {
	case "auto-migrate":
		check(gormMigrator(db).AutoMigrate(&Team{}, &Venue{}))
	case "drop-column":
		migrator := gormMigrator(db)
		check(migrator.DropColumn(&Team{}, "obsolete"))
		check(migrator.DropColumn(&Venue{}, "obsolete"))
	case "goose":
		check(goose.SetDialect(dialect))
		check(goose.Up(db, "."))
	case "golang-migrate":
		instance := must(sqlite3.WithInstance(db, &sqlite3.Config{}))
		check(must(migrate.NewWithDatabaseInstance("file://.", "sqlite3", instance)).Up())
	default:
		check(fmt.Errorf("unknown variant %q", variant))
	}
	check(db.Close())
}
