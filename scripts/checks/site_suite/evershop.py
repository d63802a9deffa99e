"""A shop that React renders on the server, with a PostgreSQL database."""

from __future__ import annotations

import json
from pathlib import Path

from .content import ITEMS
from .site import BACKEND_PORT, ORIGIN, Site
from .system import Command, build_once, open_server, run

POSTGRES_PORT = 5432
POSTGRES_PROGRAMS = Path("/usr/lib/postgresql/15/bin")
#: PostgreSQL refuses to run as root.
AS_USER = ("unshare", "--map-user=1000")
DATABASE = ("DB_HOST=127.0.0.1", f"DB_PORT={POSTGRES_PORT}", "DB_USER=shop", "DB_NAME=postgres")
ENV = ("env", *DATABASE, f"PORT={BACKEND_PORT}", f"EVERSHOP_HOME_URL={ORIGIN}")
EVERSHOP = (*ENV, "node_modules/.bin/evershop")
#: The first category has three pages. The last is so small that it resembles a product's page.
CATEGORIES = {"Kitchen": ITEMS[:44], "Table": ITEMS[44:59], "Gifts": ITEMS[59:]}


class EverShop(Site):
    name = "evershop"
    debian_packages = ("postgresql-15",)
    npm_packages = ("@evershop/evershop@2.2.1", "concat-stream@2.0.0")  # EverShop does not declare the latter.

    def build(self, directory: Path) -> None:
        build_once(self.venv / ".evershop", self._compile)
        for name in ("node_modules", ".evershop"):
            (directory / name).symlink_to(self.venv / name)
        run(*AS_USER, POSTGRES_PROGRAMS / "initdb", "--username=shop", "--encoding=UTF8", "--no-sync", directory / "db")
        servers = self.list_servers(directory)
        with (
            open_server(POSTGRES_PORT, servers[POSTGRES_PORT], directory),
            open_server(BACKEND_PORT, servers[BACKEND_PORT], directory),
        ):
            run(*ENV, "node", "populate.mjs", stdin=json.dumps(CATEGORIES), cwd=directory)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        postgres = (POSTGRES_PROGRAMS / "postgres", "-D", "db", "-F", "-k", "", "-p", str(POSTGRES_PORT))
        return {POSTGRES_PORT: [*AS_USER, *postgres], BACKEND_PORT: [*EVERSHOP, "start"]}

    def _compile(self, _output: Path) -> None:
        """Bundle the scripts. This takes minutes, so it is cached with the packages."""
        run(*EVERSHOP, "build", cwd=self.venv)
