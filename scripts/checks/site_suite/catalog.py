"""All sites, by name."""

from .django_sites import Machina, Mezzanine, Oscar
from .evershop import EverShop
from .file_sites import Autoindex, Cgit, HttpServer, Manual
from .hugo import Hugo
from .node_sites import Docusaurus, NextJs, VitePress
from .php_sites import Adminer, DokuWiki, LoggedInWordPress, MediaWiki, WordPress
from .python_sites import Datasette, DjangoAdmin, Pelican, Sphinx, Trac
from .table_sites import Htmx, TableWidget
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
        EverShop(),
        Docusaurus(),
        Hugo(),
        Mezzanine(),
        TableWidget("bootstrap-table", "bootstrap-table@1.28.0", "bootstrap@5.3.9", "jquery@4.1.0"),
        TableWidget("gridjs", "gridjs@6.2.0"),
        TableWidget("tabulator", "tabulator-tables@6.7.1"),
        Htmx("htmx", "htmx.org@4.0.1"),
        HttpServer(),
        Autoindex(),
        Manual("sqlite3-doc", "sqlite3"),
        Manual("postgresql-doc-15", "postgresql-doc-15/html"),
        Manual("debian-handbook", "debian-handbook/html/en-US"),
        Manual("apache2-doc", "apache2-doc/manual"),
    )
}
