<?php
// A WordPress blog.  Authors use the functions behind its editor, and visitors get the theme's pages.

require __DIR__ . '/request.php';

define('DB_HOST', Request\DATABASE['host'] . ':' . Request\DATABASE['port']);
define('DB_NAME', ltrim(Request\DATABASE['path'], '/'));
define('DB_USER', Request\DATABASE['user']);
define('DB_PASSWORD', '');
define('DB_CHARSET', 'utf8mb4');
define('DB_COLLATE', '');
define('ABSPATH', getenv('PACKAGES') . '/usr/share/wordpress/');
define('WP_CONTENT_DIR', Request\FOLDER);
define('WP_HOME', 'http://127.0.0.1');
define('WP_SITEURL', WP_HOME);
define('WP_USE_THEMES', true);
define('WP_INSTALLING', Request\CALL[0] === 'install');
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
define('WP_DISABLE_FATAL_ERROR_HANDLER', true);
$table_prefix = 'wp_';
$_SERVER += ['HTTP_HOST' => '127.0.0.1', 'SERVER_NAME' => '127.0.0.1', 'REQUEST_METHOD' => 'GET', 'REQUEST_URI' => '/'];

if (WP_INSTALLING) {
    symlink(ABSPATH . 'wp-content/themes', WP_CONTENT_DIR . '/themes');
}
require ABSPATH . 'wp-includes/plugin.php';
add_filter('pre_wp_mail', '__return_false');
add_filter('pre_http_request', fn() => new WP_Error('blocked', 'The installer would call its own address.'));
require ABSPATH . 'wp-settings.php';
require_once ABSPATH . 'wp-admin/includes/admin.php';

function succeeded($result)
{
    if (!$result || is_wp_error($result)) {
        throw new Exception(print_r($result, true) . $GLOBALS['wpdb']->last_error);
    }
    return $result;
}

function post_named(string $name): WP_Post
{
    return succeeded(get_page_by_path($name, OBJECT, 'post'));
}

function upload(string $name, int $post): int
{
    $file = ['name' => "$name.png", 'tmp_name' => Request\draw(Request\FOLDER . "/$name.tmp", $name)];
    return succeeded(media_handle_sideload($file, $post));
}

class Blog
{
    function install()
    {
        require ABSPATH . 'wp-admin/includes/upgrade.php';
        wp_install('Blog', 'admin', 'admin@example.com', false, '', 'a long password');
        wp_create_nav_menu('Posts');
    }

    // A new author's post.  The ids of its images are in a column of texts, and inside the post's own text.
    function publish(string $name)
    {
        $author = ['user_login' => "author-$name", 'user_pass' => 'a long password', 'role' => 'editor'];
        wp_set_current_user(succeeded(wp_insert_user($author)));
        $post = succeeded(wp_insert_post(['post_title' => $name], true));
        set_post_thumbnail($post, upload("$name-cover", $post));
        succeeded(wp_update_post([
            'ID' => $post,
            'post_content' => '[gallery size="full" ids="' . upload("$name-gallery", $post) . '"]',
            'post_status' => 'publish',
            'tags_input' => ["tag-$name"],
        ], true));
        succeeded(wp_update_nav_menu_item(wp_get_nav_menu_object('Posts')->term_id, 0, [
            'menu-item-type' => 'post_type',
            'menu-item-object' => 'post',
            'menu-item-object-id' => $post,
            'menu-item-status' => 'publish',
        ]));
        succeeded(wp_insert_post(['post_title' => "$name-spare", 'post_status' => 'publish'], true));
    }

    // Gives a post another cover, more text and a comment, and deletes its spare.
    function revise(string $name)
    {
        wp_set_current_user(1);
        $post = post_named($name);
        succeeded(wp_delete_attachment(get_post_thumbnail_id($post), true));
        set_post_thumbnail($post, upload("$name-new-cover", $post->ID));
        succeeded(wp_update_post(['ID' => $post->ID, 'post_content' => "$post->post_content Revised $name 🙂"], true));
        succeeded(wp_insert_comment(['comment_post_ID' => $post->ID, 'comment_content' => "Comment on $name"]));
        succeeded(wp_delete_post(post_named("$name-spare")->ID, true));
    }

    function categorise(string $name)
    {
        succeeded(wp_set_post_categories(post_named($name)->ID, succeeded(wp_create_category("category-$name"))));
    }

    function open(string $name): string
    {
        wp(['name' => $name]);
        ob_start();
        require ABSPATH . WPINC . '/template-loader.php';
        return ob_get_clean();
    }

    // The titles of the published posts, and of those that the menu leads to.
    function contents(): array
    {
        $posts = get_posts(['numberposts' => -1]);
        return [array_column($posts, 'post_title'), array_column(wp_get_nav_menu_items('Posts'), 'title')];
    }
}

Request\answer(new Blog());
