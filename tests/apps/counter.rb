# Increments the shared counter with Active Record. Arguments: database, count.

require 'active_record'

ActiveRecord::Base.establish_connection(adapter: 'sqlite3', database: ARGV[0], timeout: 60_000)

class Counter < ActiveRecord::Base
  self.table_name = 'counter'
end

class Increment < ActiveRecord::Base
  self.primary_key = 'previous'
end

# Active Record reads a table's definition on first use. Inside the transaction, that read would
# make the first write fail if another client has committed, as it would in WAL mode.
[Counter, Increment].each { |model| [model.columns, model.primary_key] }

Integer(ARGV[1]).times do
  Counter.transaction do
    Counter.update_all('n = n + 1')
    Increment.create!(previous: Counter.pick(:n) - 1, client: 'Ruby')
    Counter.transaction(requires_new: true) do
      Counter.update_all('n = n + 1000')
      raise ActiveRecord::Rollback
    end
  end
end
