# Writes in a transaction and prints a query's result. Arguments: database, write, query.
use strict;
use warnings;
use DBI;

my ($path, $write, $query) = @ARGV;
my $database = DBI->connect("dbi:SQLite:dbname=$path", "", "", { RaiseError => 1 });
$database->begin_work;
$database->do($write);
$database->commit;
print $database->selectrow_array($query);
