"""The command that adds libp2p to each kind of installation."""

import json
import os
import shlex
import sys
from pathlib import Path

import pytest

from swarm.system.process.extras import explain_missing_libp2p
from swarm.system.text.terminal import fit

SOURCE = {"url": "https://git.example/swarm", "vcs_info": {"vcs": "git", "commit_id": "abc"}}
AS_TOOL = "uv tool install --overrides - --force --python 3.13 git+https://git.example/swarm@abc"


@pytest.mark.parametrize(
    ("version", "file", "ending"),
    [
        ((3, 13), "pip.log", "/scripts/setup"),
        ((3, 14), "pip.log", "/scripts/setup"),
        ((3, 13), "uv-receipt.toml", " libp2p==0.8.1"),
        ((3, 14), "uv-receipt.toml", AS_TOOL),
        ((3, 14), "pipx_metadata.json", AS_TOOL),
        ((3, 14), "pyvenv.cfg", "uv pip install --overrides - git+https://git.example/swarm@abc"),
    ],
)
def test_remedy_suits_the_installation_and_stays_on_one_line(
    tmp_path: Path, version: tuple[int, int], file: str, ending: str
) -> None:
    (tmp_path / file).touch()
    (tmp_path / "task_swarm-1.dist-info").mkdir()
    (tmp_path / "task_swarm-1.dist-info/direct_url.json").write_text(json.dumps(SOURCE))
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(tmp_path)
        patch.setitem(sys.modules, "libp2p", None)
        patch.setattr(sys, "prefix", str(tmp_path))
        patch.setattr(sys, "version_info", version)
        message = explain_missing_libp2p()

    command = message.partition("run: ")[2]
    assert " ".join(shlex.split(command)).endswith(" ".join(shlex.split(ending)))
    controller, device = os.openpty()
    with open(controller), open(device, "w") as terminal:
        assert command in fit(message, terminal)
