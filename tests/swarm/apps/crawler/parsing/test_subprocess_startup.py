"""Python subprocesses find their packages, ignore the current directory, and report why they cannot start."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from rendezvous.apps.crawler.page_parser import PageParser
from rendezvous.apps.crawler.preview import Preview, Previews
from swarm.apps.crawler.parsing.parser import open_parser
from tests.swarm.apps.crawler.parsing.test_parser_process import extract, page

pytestmark = pytest.mark.slow

BREAK_INSTALLATION_AND_PARSE = """
import asyncio, pathlib, trio
from rendezvous.apps.crawler.page_parser import PageParser
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.content.capture import Capture, TaskFailed

pathlib.Path("swarm/apps/crawler/parsing/parser_process.py").write_text("import missing_library")

async def main():
    async with open_parser() as parser:
        try:
            page = Capture(url="", final_url="", status=200, headers={}, body=b"", charset=None, took_s=0)
            await parser.extract(page, {})
        except TaskFailed as exc:
            print(exc, exc.retryable)

trio.run(main)
asyncio.run(PageParser().parse({}, b""))
"""

PARSE = """
import asyncio
from rendezvous.apps.crawler.page_parser import PageParser

async def main():
    parser = PageParser()
    print(await parser.parse({"charset": None, "content_type": None, "values": ["Tea"]}, b"<h1>Tea</h1>"))
    await parser.aclose()

asyncio.run(main())
"""


@pytest.fixture
def shadowing_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in ("html", "random", "select", "swarm"):
        (tmp_path / f"{name}.py").write_text("open('executed', 'w')")
    monkeypatch.chdir(tmp_path)
    yield
    assert not (tmp_path / "executed").exists()


@pytest.mark.usefixtures("shadowing_modules")
async def test_the_workers_parser_ignores_the_current_directory() -> None:
    async with open_parser() as parser:
        assert (await extract(parser, page(b"<h1>Tea</h1>"))).count == 1


@pytest.mark.asyncio
@pytest.mark.usefixtures("shadowing_modules")
async def test_the_roots_subprocesses_ignore_the_current_directory() -> None:
    parser = PageParser()
    response = await parser.parse({"charset": None, "content_type": None, "values": ["Tea"]}, b"<h1>Tea</h1>")
    await parser.aclose()
    assert response == ({"mentions": True}, b"")

    preview = await Previews().make("http://127.0.0.1/", fields={"_reserved": "h1"})  # rejected before any request
    assert isinstance(preview, Preview)
    assert preview.remarks[0].startswith("error: --extract _reserved")


def test_a_parser_that_cannot_start_is_reported_with_its_error(tmp_path: Path) -> None:
    shutil.copytree(Path(swarm.__file__).parent, tmp_path / "swarm")
    command = [sys.executable, "-c", BREAK_INSTALLATION_AND_PARSE]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=True)
    error = "ModuleNotFoundError: No module named 'missing_library'"
    assert process.stdout == f"parser_unavailable: the parser cannot start: {error} True\n"
    assert process.stderr.count("parser_start_failed") == 2


def test_the_parser_finds_packages_that_are_only_on_pythonpath(tmp_path: Path) -> None:
    venv.create(tmp_path, symlinks=True)
    search_path = [str(Path(swarm.__file__).parent.parent), sysconfig.get_path("purelib")]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(search_path)}
    command = [tmp_path / "bin" / "python", "-c", PARSE]
    process = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False
    )
    assert process.stdout == "({'mentions': True}, b'')\n", process.stderr
