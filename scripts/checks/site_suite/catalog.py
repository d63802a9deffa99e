"""All sites, by name."""

from .file_sites import Autoindex, Cgit, HttpServer, Manual
from .php_sites import DokuWiki, LoggedInWordPress, MediaWiki, WordPress
from .python_sites import Datasette, DjangoAdmin, Pelican, Trac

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
        HttpServer(),
        Autoindex(),
        Manual("sqlite3-doc", "sqlite3"),
        Manual("postgresql-doc-15", "postgresql-doc-15/html"),
        Manual("debian-handbook", "debian-handbook/html/en-US"),
        Manual("apache2-doc", "apache2-doc/manual"),
    )
}
