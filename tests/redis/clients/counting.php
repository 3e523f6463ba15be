<?php
// A worker that increments a counter in a session, under phpredis's session lock; see libraries.bats for its output.
//
//     php counting.php session proxy HOST:PORT STOP_FILE
const PAUSE_US = 20000; // leaves CPU time for the servers

set_error_handler(function ($number, $message) {
    fwrite(STDERR, "$message\n");
    exit(1);
});
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://$argv[3]" . (getenv('PROXY_PASSWORD') ? '?auth=' . getenv('PROXY_PASSWORD') : ''));
ini_set('redis.session.locking_enabled', '1');
// By default, a request continues without the lock after 20 ms.
ini_set('redis.session.lock_retries', '-1');
ini_set('redis.session.lock_wait_time', (string)PAUSE_US);
while (!file_exists($argv[4])) {
    session_id('shared');
    session_start();
    $count = $_SESSION['count'] = ($_SESSION['count'] ?? 0) + 1;
    session_write_close();
    fwrite(STDOUT, "$count\n"); // after an echo, PHP would start no further session
    usleep(PAUSE_US);
}
