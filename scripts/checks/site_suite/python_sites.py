"""Applications and site generators from PyPI."""

from __future__ import annotations

import contextlib
import json
import sqlite3
from pathlib import Path

from .content import ITEMS, make_date, make_manual_page, make_text, make_titles
from .site import BACKEND, BACKEND_PORT, Site
from .system import Command, run, write_file


class Datasette(Site):
    """One table with two columns that Datasette suggests as facets."""

    name = "datasette"
    selector = "body.row td.col-name::text"
    python_packages = ("datasette==0.65.7",)
    max_requests_per_item = 4

    def list_items(self) -> list[str]:
        return make_titles(250)

    def build(self, directory: Path) -> None:
        rows = [(title, *title.split()[:2]) for title in self.list_items()]
        with contextlib.closing(sqlite3.connect(directory / "shop.db")) as db, db:
            db.execute("CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, color TEXT, material TEXT)")
            db.executemany("INSERT INTO products VALUES (NULL, ?, ?, ?)", rows)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: [self.venv / "bin/datasette", "shop.db", f"--port={BACKEND_PORT}"]}


DJANGO_POPULATE = """
import datetime, pathlib, sys
from django.contrib.auth.models import Permission, User
from django.test import Client

viewer, *_ = map(User.objects.create_user, sys.stdin.read().split())
viewer.is_staff = True
viewer.save()
viewer.user_permissions.add(Permission.objects.get(codename="view_user"))
client = Client()
client.force_login(viewer)
session = client.session
session.set_expiry(datetime.timedelta(days=3650))
session.save()
pathlib.Path("cookie").write_text(f"sessionid={session.session_key}")
"""


class DjangoAdmin(Site):
    """The admin site, with the cookie of a staff user who may only view users."""

    name = "django-admin"
    selector = ".field-username .readonly::text"
    start_path = "/admin/"
    python_packages = ("django==5.2.20",)
    login_marker = "/admin/logout/"

    def list_items(self) -> list[str]:
        return [title.lower().replace(" ", "_") for title in make_titles(120)]

    def build(self, directory: Path) -> None:
        run(self.venv / "bin/django-admin", "startproject", "shop", directory)
        manage = (self.venv / "bin/python", "manage.py")
        run(*manage, "migrate", cwd=directory)
        run(*manage, "shell", "--command", DJANGO_POPULATE, stdin=" ".join(self.list_items()), cwd=directory)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: [self.venv / "bin/python", "manage.py", "runserver", "--noreload", BACKEND]}


TRAC_POPULATE = """
import datetime, json, sys
from trac.env import Environment
from trac.ticket.model import Ticket

env = Environment("project")
for date, fields in json.load(sys.stdin).items():
    ticket = Ticket(env)
    ticket.populate(fields)
    ticket.insert(datetime.datetime.fromisoformat(date))
"""


class Trac(Site):
    """Open tickets, along with the default wiki, reports, roadmap and timeline."""

    name = "trac"
    selector = "#ticket .summary::text"
    python_packages = ("trac==1.6", "setuptools<81")  # Trac imports pkg_resources.

    def list_items(self) -> list[str]:
        return make_titles(120)

    def build(self, directory: Path) -> None:
        run(self.venv / "bin/trac-admin", directory / "project", "initenv", "Teaware", "sqlite:db/trac.db")
        tickets = {
            make_date(index).isoformat(): {
                "summary": title,
                "description": make_text(title),
                "reporter": "admin",
                "status": "new",
                "component": f"component{index % 2 + 1}",
                "milestone": f"milestone{index % 3 + 1}",
            }
            for index, title in enumerate(self.list_items())
        }
        run(self.venv / "bin/python", "-c", TRAC_POPULATE, stdin=json.dumps(tickets), cwd=directory)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        address = ("--hostname=127.0.0.1", f"--port={BACKEND_PORT}")
        return {BACKEND_PORT: [self.venv / "bin/tracd", *address, "--single-env", "project"]}


class Pelican(Site):
    """A generated blog with categories, tags and feeds."""

    name = "pelican"
    selector = "#content .entry-title a::text"
    python_packages = ("pelican==4.11.0",)
    nginx = "root output;"

    def list_items(self) -> list[str]:
        return make_titles(100)

    def build(self, directory: Path) -> None:
        (directory / "content").mkdir()
        for index, title in enumerate(self.list_items()):
            color, material, product = title.split()
            metadata = f":date: {make_date(index):%F}\n:category: {product}\n:tags: {color}, {material}"
            article = f"{title}\n{'=' * len(title)}\n\n{metadata}\n\n{make_text(title)}\n"
            (directory / f"content/{index}.rst").write_text(article)
        run(self.venv / "bin/pelican", "content", cwd=directory)


class Sphinx(Site):
    """A manual with the Furo theme, whose pages link to their sources."""

    name = "sphinx"
    python_packages = ("sphinx==8.2.3", "furo==2025.12.19", "myst-parser==4.0.1")
    nginx = "root output;"

    def build(self, directory: Path) -> None:
        config = 'project = "Teaware"\nhtml_theme = "furo"\nextensions = ["myst_parser"]\n'
        write_file(directory / "source/conf.py", config)
        pages = {f"guide/{item['number']}": make_manual_page(item, "```{{topic}} Limits\n{}\n```") for item in ITEMS}
        pages["index"] = "\n".join(["# Contents", "```{toctree}", *pages, "```"])
        for name, text in pages.items():
            write_file(directory / f"source/{name}.md", text)
        run(self.venv / "bin/sphinx-build", "source", "output", cwd=directory)
