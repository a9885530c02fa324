<?php
// Lets a test call one method of a program.  Each call has a process of its own, as a request has.
// The arguments are the URL of the database, a folder that both sites share, and the call as JSON.

namespace Request;

define('Request\DATABASE', parse_url($argv[1]));
define('Request\FOLDER', $argv[2]);
define('Request\CALL', json_decode($argv[3], true));

// Applications print, so the result is the last line.
function answer(object $program): void
{
    $result = $program->{CALL[0]}(...array_slice(CALL, 1));
    echo "\n", json_encode(['result' => $result], JSON_THROW_ON_ERROR);
}

function draw(string $path, string $text): string
{
    $image = imagecreatetruecolor(200, 40);
    imagestring($image, 5, 5, 10, $text, 0xFFFFFF);
    imagepng($image, $path);
    return $path;
}
