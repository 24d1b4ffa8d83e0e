# Writes in a transaction and prints a query's result. Arguments: database, write, query.
exec sqlite3 -bail "$1" BEGIN "$2" COMMIT "$3"
