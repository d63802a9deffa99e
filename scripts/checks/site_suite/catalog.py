"""All sites, by name."""

from .django_sites import Machina, Oscar
from .file_sites import Autoindex, Cgit, HttpServer, Manual
from .node_sites import NextJs, VitePress
from .php_sites import Adminer, DokuWiki, LoggedInWordPress, MediaWiki, WordPress
from .python_sites import Datasette, DjangoAdmin, Pelican, Sphinx, Trac
from .trackers import Gitea, Redmine

SITES = {
    site.name: site
    for site in (
        MediaWiki(),
        WordPress(),
        LoggedInWordPress(),
        Cgit(),
        Datasette(),
        DjangoAdmin(),
        DokuWiki(),
        Trac(),
        Pelican(),
        Gitea(),
        NextJs(),
        Sphinx(),
        VitePress(),
        Adminer(),
        Redmine(),
        Oscar(),
        Machina(),
        HttpServer(),
        Autoindex(),
        Manual("sqlite3-doc", "sqlite3"),
        Manual("postgresql-doc-15", "postgresql-doc-15/html"),
        Manual("debian-handbook", "debian-handbook/html/en-US"),
        Manual("apache2-doc", "apache2-doc/manual"),
    )
}
