<?php
// Writes in a transaction and prints a query's result. Arguments: database, write, query.

declare(strict_types=1);

[$path, $write, $query] = $_GET['arguments'] ?? array_slice($argv, 1);
$database = new PDO("sqlite:$path");
$database->beginTransaction();
$database->exec($write);
$database->commit();
echo $database->query($query)->fetchColumn();
