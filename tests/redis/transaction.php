<?php
// Sets a value in a transaction, and prints the exception if there is one: php transaction.php BYTES
$redis = new Redis;
$redis->connect(getenv('REDIS_HOST'), (int)getenv('REDIS_PORT'), 0, null, 0, 60);
try {
    $redis->multi()->get('a')->set('b', str_repeat('v', (int)$argv[1]))->exec();
} catch (RedisException $exception) {
    echo $exception->getMessage(), "\n";
}
