"""PHP applications from Debian."""

from __future__ import annotations

import contextlib
import json
import secrets
import sqlite3
from pathlib import Path

from .content import ITEMS, PASSWORD, make_date, make_text, make_titles
from .site import BACKEND, BACKEND_PORT, FASTCGI, ORIGIN, Site
from .system import Command, open_server, run, write_file

PHP_PACKAGES = ("php-cgi", "php-cli")
PHP_SERVER = ("env", "PHP_FCGI_CHILDREN=2", "PHP_FCGI_MAX_REQUESTS=0", "php-cgi", "-b", BACKEND)
PHP_DIRECTIVES = rf"""
index index.php;
location ~ \.php(/|$) {{
    fastcgi_split_path_info ^(.+?\.php)(/.*)$;
    fastcgi_param PATH_INFO $fastcgi_path_info;
    {FASTCGI}
}}
"""


class MediaWiki(Site):
    """Articles in one category, which is too large for one page."""

    name = "mediawiki"
    selector = "h1 text:"
    debian_packages = (*PHP_PACKAGES, "mediawiki", "php-sqlite3")
    nginx = f"root /usr/share/mediawiki; {PHP_DIRECTIVES}"

    def list_items(self) -> list[str]:
        return make_titles(220)

    def build(self, directory: Path) -> None:
        settings = directory / "LocalSettings.php"

        def maintain(script: str, *args: str, stdin: str = "") -> None:
            path = f"/usr/share/mediawiki/maintenance/{script}.php"
            run("env", f"MW_CONFIG_FILE={settings}", "php", path, *args, stdin=stdin)

        storage = ("--dbtype=sqlite", f"--dbpath={directory}", f"--confpath={directory}")
        location = (f"--server={ORIGIN}", "--scriptpath=")
        maintain("install", *storage, *location, f"--pass={secrets.token_hex()}", "Wiki", "Admin")
        settings.write_text(settings.read_text().replace(f'"{directory}"', "__DIR__"))
        pages = "".join(
            f"<page><title>{title}</title><ns>0</ns><revision><timestamp>{make_date(index):%FT%TZ}</timestamp>"
            "<contributor><username>Admin</username></contributor>"
            f"<text>{make_text(title)} [[Category:Teaware]]</text></revision></page>"
            for index, title in enumerate(self.list_items())
        )
        maintain("importDump", stdin=f"<mediawiki>{pages}</mediawiki>")
        maintain("edit", "Category:Teaware", stdin="All articles about teaware.")
        maintain("edit", "Main Page", stdin="See [[:Category:Teaware]].")
        maintain("runJobs")

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: ["env", f"MW_CONFIG_FILE={directory}/LocalSettings.php", *PHP_SERVER]}


MARIADB_PORT = 3306
WORDPRESS_CONFIG = """<?php
define('DB_NAME', 'test');
define('DB_USER', 'root');
define('DB_PASSWORD', '');
define('DB_HOST', '127.0.0.1');
define('DISABLE_WP_CRON', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('WP_DEFAULT_THEME', 'twentytwentyone');
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
"""
WORDPRESS_INSTALL = """
define('WP_INSTALLING', true);
define('WP_SITEURL', $argv[1]);
function wp_new_blog_notification() {}  // Do not send email.
require 'www/wp-load.php';
require 'www/wp-admin/includes/upgrade.php';
wp_install('Teaware', 'admin', 'admin@example.com', true);
$wp_rewrite->set_permalink_structure('/%year%/%monthnum%/%day%/%postname%/');
"""
WORDPRESS_POPULATE = """
require 'www/wp-load.php';
wp_set_current_user(1);
foreach (json_decode(file_get_contents('php://stdin'), true) as $post) wp_insert_post($post);
wp_update_post(['ID' => 1, 'post_date' => '2021-12-27 12:00:00']);  // The installer's post is dated today.
flush_rewrite_rules(false);
$login = wp_generate_auth_cookie(1, time() + 10 * YEAR_IN_SECONDS, 'logged_in');
file_put_contents('cookie', LOGGED_IN_COOKIE . '=' . urlencode($login));
"""


class WordPress(Site):
    """A blog with tags and dated permalinks."""

    name = "wordpress"
    selector = "h1.entry-title::text"
    debian_packages = (
        *PHP_PACKAGES,
        "wordpress",
        "wordpress-theme-twentytwentyone",
        "mariadb-server-core",
        "php-mysql",
    )
    nginx = f"root www; location / {{ try_files $uri $uri/ /index.php?$args; }} {PHP_DIRECTIVES}"
    max_requests_per_item = 2.5

    titles = make_titles(108)
    private_titles = titles[::11]
    installer_titles = ("Hello world!", "Sample Page")

    def list_items(self) -> list[str]:
        return [*self.installer_titles, *(title for title in self.titles if title not in self.private_titles)]

    def build(self, directory: Path) -> None:
        run("cp", "--recursive", "--dereference", "/usr/share/wordpress", directory / "www")
        (directory / "www/wp-config.php").write_text(WORDPRESS_CONFIG)
        (directory / "db/test").mkdir(parents=True)
        posts = [
            {
                "post_title": title,
                "post_content": make_text(title),
                "post_date": f"{make_date(index):%F %T}",
                "post_status": "private" if title in self.private_titles else "publish",
                "tags_input": title.split()[1],
            }
            for index, title in enumerate(self.titles)
        ]
        with open_server(MARIADB_PORT, self.list_servers(directory)[MARIADB_PORT], directory):
            run("php", "-r", WORDPRESS_INSTALL, ORIGIN, cwd=directory)
            run("php", "-r", WORDPRESS_POPULATE, stdin=json.dumps(posts), cwd=directory)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        access = ("--user=root", "--skip-grant-tables", "--bind-address=127.0.0.1", "--socket=mariadb.sock")
        storage = (f"--datadir={directory}/db", "--innodb-log-file-size=8M")
        return {MARIADB_PORT: ["mariadbd", "--no-defaults", *access, *storage], BACKEND_PORT: PHP_SERVER}


class LoggedInWordPress(WordPress):
    """The same blog and its private posts, with the cookie that the administrator's browser sends to the home page."""

    name = "wordpress-login"
    login_marker = "action=logout"

    def list_items(self) -> list[str]:
        return [*super().list_items(), *(f"Private: {title}" for title in self.private_titles)]


class DokuWiki(Site):
    """Pages in several namespaces, each of which has a start page that lists them."""

    name = "dokuwiki"
    selector = ".page h1::text"
    debian_packages = (*PHP_PACKAGES, "dokuwiki")
    nginx = f"root /usr/share/dokuwiki; {PHP_DIRECTIVES}"

    def list_items(self) -> list[str]:
        return make_titles(80)

    def build(self, directory: Path) -> None:
        run("cp", "--recursive", "--dereference", "/etc/dokuwiki", "/var/lib/dokuwiki/data", directory)
        (directory / "prepend.php").write_text("<?php define('DOKU_CONF', __DIR__ . '/dokuwiki/');")
        (directory / "dokuwiki/local.protected.php").write_text("<?php $conf['savedir'] = __DIR__ . '/../data';")
        pages = directory / "data/pages"
        for title in self.list_items():
            namespace = pages / title.split()[1]
            if not namespace.exists():
                namespace.mkdir()
                self._add_link(pages, f"{namespace.name}:start")
            page_id = title.lower().replace(" ", "_")
            (namespace / f"{page_id}.txt").write_text(f"====== {title} ======\n\n{make_text(title)}\n")
            self._add_link(namespace, page_id)
        # Pages are "noindex, nofollow" for five days after an edit, so scores would depend on the age of the cache.
        run("touch", f"--date={make_date(0)}", *pages.rglob("*.txt"))

    def _add_link(self, namespace: Path, target: str) -> None:
        with (namespace / "start.txt").open("a") as page:
            page.write(f"  * [[{target}]]\n")

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: [*PHP_SERVER, "-d", f"auto_prepend_file={directory}/prepend.php"]}


#: Adminer refuses databases that have no password, such as SQLite, unless a subclass checks one.
ADMINER_INDEX = """<?php
function adminer_object() {
    class Shop extends Adminer {
        function credentials() { return ['', '', '']; }
        function login($user, $password) { return $password === file_get_contents(__DIR__ . '/../password'); }
    }
    return new Shop;
}
$_COOKIE['adminer_version'] = '0';  // Do not check for a new version.
ini_set('session.save_path', __DIR__ . '/..');
require '/usr/share/adminer/adminer.php';
"""


class Adminer(Site):
    """One SQLite table behind a login, which is too long for one page."""

    name = "adminer"
    debian_packages = (*PHP_PACKAGES, "adminer", "php-sqlite3")
    nginx = f"root www; {PHP_DIRECTIVES}"

    def build(self, directory: Path) -> None:
        write_file(directory / "www/index.php", ADMINER_INDEX)
        (directory / "password").write_text(PASSWORD)
        with contextlib.closing(sqlite3.connect(directory / "www/shop.db")) as db, db:
            db.execute("CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, sku TEXT, price REAL, buyer TEXT)")
            db.executemany("INSERT INTO products VALUES (:number, :title, :sku, :price, :author)", ITEMS)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: PHP_SERVER}
