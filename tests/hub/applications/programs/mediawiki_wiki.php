<?php
// A MediaWiki.  Editors go through its API, and visitors get its view of an article.

use MediaWiki\MediaWikiServices;

require __DIR__ . '/request.php';

$IP = getenv('PACKAGES') . '/usr/share/mediawiki';
define('SERVER', Request\DATABASE['host'] . ':' . Request\DATABASE['port']);
define('NAME', ltrim(Request\DATABASE['path'], '/'));
define('MW_CONFIG_FILE', Request\FOLDER . '/LocalSettings.php');

// What the installer writes is followed by this.  Debian's defaults would write to /var.
const SETTINGS = <<<'END'

$wgDBserver = SERVER;
$wgDBname = NAME;
$wgPingback = $wgUseInstantCommons = $wgEnableEmail = $wgUseImageMagick = $wgDBerrorLog = false;
$wgDebugLogGroups = ['exception' => 'php://stderr', 'DBQuery' => ['destination' => 'php://stderr', 'level' => 'error']];
$wgCacheDirectory = Request\FOLDER . '/cache';
$wgUploadDirectory = Request\FOLDER . '/images';
$wgEnableUploads = $wgShowExceptionDetails = true;
END;

if (Request\CALL[0] === 'install') {
    $argv = [
        'install.php', '--dbserver', SERVER, '--dbname', NAME, '--dbuser', Request\DATABASE['user'],
        '--server', 'http://127.0.0.1', '--scriptpath', '', '--skins', 'MonoBook', '--confpath', Request\FOLDER,
        '--pass', 'a long password', 'Wiki', 'Admin',
    ];
    register_shutdown_function(function () {
        if (file_exists(MW_CONFIG_FILE)) {
            file_put_contents(MW_CONFIG_FILE, SETTINGS, FILE_APPEND);
            echo "\n", json_encode(['result' => null]);
        }
    });
    require "$IP/maintenance/install.php";
    exit;
}

$argv = [$argv[0]];
require "$IP/maintenance/Maintenance.php";

function api(User $user, array $parameters): array
{
    $context = RequestContext::getMain();
    $context->setRequest($request = new FauxRequest($parameters, true));
    $context->setUser($user);
    $request->setVal('token', $user->getEditToken('', $request));
    $api = new ApiMain($context, true);
    $api->execute();
    DeferredUpdates::doUpdates();
    return $api->getResult()->getResultData(null, ['Strip' => 'all']);
}

function succeeded(StatusValue $status): void
{
    if (!$status->isOK()) {
        throw new Exception((string)$status);
    }
}

class Wiki extends Maintenance
{
    function execute()
    {
        Request\answer($this);
    }

    function write(string $title, string $text)
    {
        api(User::newFromName('Admin'), ['action' => 'edit', 'title' => $title, 'text' => $text]);
    }

    // A new user's page, with an image, a link, a template and categories.
    function publish(string $name)
    {
        $user = User::createNew("Author-$name");
        $file = MediaWikiServices::getInstance()->getRepoGroup()->getLocalRepo()->newFile("$name.png");
        succeeded($file->upload(Request\draw(Request\FOLDER . "/$name.png", $name), 'New', 'An image', 0, false, false, $user));
        $text = "About $name. [[File:$name.png]] [[Main Page]] {{Note}} [[Category:All]] [[Category:$name]]";
        api($user, ['action' => 'edit', 'title' => $name, 'text' => $text, 'summary' => 'New', 'watchlist' => 'watch']);
        api($user, ['action' => 'edit', 'title' => "$name-spare", 'text' => "[[$name]]"]);
    }

    // Adds to a page, and deletes its spare.
    function revise(string $name)
    {
        $admin = User::newFromName('Admin');
        api($admin, ['action' => 'edit', 'title' => $name, 'appendtext' => " Revised $name 🙂", 'nocreate' => true]);
        api($admin, ['action' => 'delete', 'title' => "$name-spare"]);
    }

    function move(string $from, string $to)
    {
        api(User::newFromName('Admin'), ['action' => 'move', 'from' => $from, 'to' => $to]);
    }

    function run_jobs(): int
    {
        $jobs = MediaWikiServices::getInstance()->getJobRunner()->run([])['jobs'];
        return count(array_filter($jobs, fn($job) => $job['status'] === 'ok' ?: throw new Exception($job['error'])));
    }

    function open(string $name): string
    {
        $context = RequestContext::getMain();
        $context->setTitle($title = Title::newFromText($name));
        Article::newFromTitle($title, $context)->view();
        return $context->getOutput()->getHTML();
    }

    // For each article, the author and the text of each of its revisions, from the first.
    function contents(): array
    {
        $found = [];
        $admin = User::newFromName('Admin');
        foreach (api($admin, ['action' => 'query', 'list' => 'allpages', 'aplimit' => 'max'])['query']['allpages'] as $page) {
            $query = ['prop' => 'revisions', 'rvprop' => 'user|content', 'rvslots' => 'main', 'rvdir' => 'newer'];
            $pages = api($admin, ['action' => 'query', 'titles' => $page['title'], ...$query])['query']['pages'];
            $revisions = current($pages)['revisions'];
            $found[$page['title']] = array_map(fn($each) => [$each['user'], $each['slots']['main']['content']], $revisions);
        }
        return $found;
    }
}

$maintClass = Wiki::class;
require RUN_MAINTENANCE_IF_MAIN;
