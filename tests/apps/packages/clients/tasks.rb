# Runs Rails' database tasks on four databases. Arguments: the directory, and the tasks.
require "active_record"
require "fileutils"

directory, *tasks = ARGV
configs = %w[primary cache queue cable].to_h do |name|
  [name, { "adapter" => "sqlite3", "database" => "#{directory}/#{name}.sqlite3", "timeout" => 60_000 }]
end
ActiveRecord::Base.configurations = { "development" => configs }
ActiveRecord::Tasks::DatabaseTasks.root = directory
ActiveRecord::Tasks::DatabaseTasks.env = "development"

tasks.product(ActiveRecord::Base.configurations.configs_for(env_name: "development")) do |task, config|
  next ActiveRecord::Tasks::DatabaseTasks.public_send(task, config) unless task == "insert"

  ActiveRecord::Base.establish_connection(config)
  connection = ActiveRecord::Base.connection
  connection.create_table(:notes, if_not_exists: true) { |table| table.string :body }
  connection.execute("INSERT INTO notes (body) VALUES (#{connection.quote(config.name)})")
end
