# Writes in a transaction and prints a query's result. Arguments: database, write, query.
package require sqlite3

lassign $argv path write query
sqlite3 database $path
database transaction { database eval $write }
puts [database onecolumn $query]
