<?php
// Increments the shared counter with PDO. Arguments: database, count.

declare(strict_types=1);

$database = new PDO("sqlite:$argv[1]", options: [PDO::ATTR_ERRMODE => PDO::ERRMODE_EXCEPTION]);
for ($done = 0; $done < (int) $argv[2]; $done++) {
    $database->exec('BEGIN IMMEDIATE');
    $value = $database->query('SELECT n FROM counter')->fetchAll(PDO::FETCH_COLUMN)[0];
    $database->prepare('UPDATE counter SET n = ?')->execute([$value + 1]);
    $database->prepare("INSERT INTO increments VALUES (?, 'PHP')")->execute([$value]);
    $database->exec('COMMIT');
}
