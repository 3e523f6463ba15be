<?php
// One request of a PHP site that keeps its sessions in Redis: php session.php SAVE_PATH SESSION_ID visit|logout
// Prints the number of visits in the session. A warning of the session handler is fatal.
set_error_handler(function ($number, $message) {
    fwrite(STDERR, "$message\n");
    exit(1);
});
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', $argv[1]);
session_id($argv[2]);
session_start();
$visits = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
$argv[3] === 'logout' ? session_destroy() : session_write_close();
echo "$visits\n";
