"""Recorder of the commands, flags, variables, routes and Python names in the user docs of the last release.

Run ``python -m tests.upgrade.store_names``. Each line has a kind and a subject, and after a colon the subject's parts.
"""

from __future__ import annotations

import ast
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from harness.scene import PROJECT
from tests.upgrade.releases import COMMITS

RECORDING: Final = Path(__file__).with_name("documented_names.txt")
#: The names that the guides use without importing them.
_IN_PROSE: Final = ("swarm.TaskError", "swarm.executors.base.TaskDeferred", "swarm.joblib")

Entry = tuple[str, str, list[str]]


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=PROJECT, text=True)


def _read_page(name: str) -> str:
    return _git("show", f"{COMMITS['0.8.0']}:docs/reference/{name}.md")


def _split_sections(name: str, heading: str) -> Iterator[tuple[str, str]]:
    _, *parts = re.split(rf"(?m)^{heading} (.*)\n", _read_page(name))
    return zip(parts[::2], parts[1::2], strict=True)


def _list_commands() -> Iterator[Entry]:
    flags = {}
    for command, text in _split_sections("commands", "#{2,3}"):
        options = re.findall(r"(?m)^  (-[\w-]+(?:(?:, | / )-[\w-]+)*)", text)
        flags[command] = re.findall(r"-[\w-]+", " ".join(options))
    for command, text in _split_sections("settings", "##"):
        flags[command] += re.findall(r"(?m)^\| `(-[\w-]+)`", text)
        yield "variables", command, re.findall(r"\| `(SWARM_\w+)`", text)
    flags["swarm-worker uninstall"] = []  # it has no section
    for command, names in flags.items():
        yield "command", command, [name for name in names if name != "--help"]


def _list_python_names() -> Iterator[Entry]:
    owner = ""
    for heading, text in _split_sections("python", "#{3,4}"):
        if heading.startswith("swarm."):
            name = owner = heading
        else:
            name = f"{owner}.{heading.partition('.')[2]}"
        described = re.sub(r"(?s)\*\*(Args|Raises)\*\*.*?(?=\*\*|$)", "", text)
        yield "python", name, re.findall(r"(?m)^- `(\w+)`:", described)
        if signature := re.match(r"(?s)\n```python\n(?:async )?(.*?)\n```", text):
            arguments = ast.parse(f"def {' '.join(signature[1].split())}: ...").body[0].args
            yield "parameters", name, [argument.arg for argument in (*arguments.args, *arguments.kwonlyargs)]
    yield "python", "swarm.errors", re.findall(r"(?m)^\| `(\w+)` \|", _read_page("python"))
    pattern = r"^ *from swarm[a-z_.]* import "
    imports = _git("grep", "-hE", pattern, COMMITS["0.8.0"], "README.md", "docs")
    for module, names in sorted(set(re.findall(r"from (\S+) import ([\w, ]+)", imports))):
        yield "python", module, re.findall(r"\w+", names)
    for name in _IN_PROSE:
        yield "python", name, []


def main() -> None:
    routes = [("route", route, []) for route in re.findall(r"(?m)^\| `([A-Z]+ /\S*)`", _read_page("http"))]
    lines = (
        f"{kind} {subject}: {' '.join(dict.fromkeys(parts))}".removesuffix(": ")
        for kind, subject, parts in (*_list_commands(), *routes, *_list_python_names())
        if parts or kind != "parameters"
    )
    RECORDING.write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    main()
