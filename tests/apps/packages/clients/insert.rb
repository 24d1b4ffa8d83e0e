# frozen_string_literal: true

# Writes in a transaction and prints a query's result. Arguments: database, write, query.
require "sqlite3"

path, write, query = ARGV
database = SQLite3::Database.new(path)
database.transaction { database.execute(write) }
puts database.get_first_value(query)
