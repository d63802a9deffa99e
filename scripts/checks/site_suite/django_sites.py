"""A shop, a forum and a blog from PyPI, with their own templates."""

from __future__ import annotations

import json
from pathlib import Path

from .content import ITEMS
from .hugo import POSTS
from .site import BACKEND, BACKEND_PORT, Site
from .system import Command, run

COMMON_SETTINGS = """
SECRET_KEY = "throwaway"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "urls"
SITE_ID = 1
TIME_ZONE, USE_TZ = "UTC", True
STATIC_URL, MEDIA_URL, MEDIA_ROOT = "/static/", "/media/", "."
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
HAYSTACK_CONNECTIONS = {"default": {"ENGINE": "haystack.backends.whoosh_backend.WhooshEngine", "PATH": "index"}}
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True, "OPTIONS": {
    "context_processors": [
        "django.template.context_processors.request",
        "django.contrib.auth.context_processors.auth",
        "django.contrib.messages.context_processors.messages",
    ],
}}]
"""


class DjangoSite(Site):
    """A project whose sources are settings.py, urls.py and populate.py."""

    def build(self, directory: Path) -> None:
        (directory / "common.py").write_text(COMMON_SETTINGS)
        run(*self._build_command("migrate"), cwd=directory)
        run(*self._build_command("shell", "--command", "import populate"), stdin=json.dumps(ITEMS), cwd=directory)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: self._build_command("runserver", "--noreload", "--insecure", BACKEND)}

    def _build_command(self, *arguments: str) -> Command:
        return [self.venv / "bin/python", "-m", "django", *arguments, "--settings=settings"]


class Oscar(DjangoSite):
    """Products in five categories. Every fifth is sold out."""

    name = "oscar"
    python_packages = ("django-oscar[sorl-thumbnail]==4.2.1", "django==5.2.20", "whoosh==2.7.4")


class Machina(DjangoSite):
    """One forum, with a topic for each item."""

    name = "machina"
    python_packages = ("django-machina==1.3.1", "django==4.2.*", "whoosh==2.7.4", "setuptools<81")


class Mezzanine(Site):
    """A blog whose posts state only their age, and whose lists have the markup of its posts."""

    name = "mezzanine"
    python_packages = ("mezzanine==6.1.1", "django==4.2.*", "setuptools<81")

    def build(self, directory: Path) -> None:
        manage = (self.venv / "bin/python", "manage.py")
        run(self.venv / "bin/mezzanine-project", "teaware", directory)
        with (directory / "teaware/local_settings.py").open("a") as settings:
            settings.write("DEBUG = False\n")  # otherwise, its robots.txt disallows everything
        run(*manage, "createdb", "--noinput", "--nodata", cwd=directory)
        run(*manage, "shell", "--command", "import populate", stdin=json.dumps(POSTS), cwd=directory)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: [self.venv / "bin/python", "manage.py", "runserver", "--noreload", BACKEND]}
