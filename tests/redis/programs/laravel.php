<?php
// Uses Laravel's two throttles and its lock, through phpredis. Its argument is the URL of a node.
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Redis\RedisManager;

$redis = new RedisManager(null, 'phpredis', ['default' => ['url' => $argv[1]]]);
$cache = new Repository(new RedisStore($redis));
$limiter = new RateLimiter($cache);
$counts = ['requests' => 0, 'jobs' => 0, 'locks' => 0];
for ($attempt = 0; $attempt < 20; $attempt++) {
    $counts['requests'] += $limiter->attempt('ada', 3, fn () => true, 600);
    $counts['jobs'] += $redis->throttle('jobs')->allow(3)->every(600)->block(0)->then(fn () => 1, fn () => 0);
    $counts['locks'] += $cache->lock('report', 600)->get(fn () => 1);
}
echo json_encode($counts);
