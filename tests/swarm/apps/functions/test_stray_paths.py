"""The refusal of absolute paths to shared files on a host without a sandbox."""

import os

import pytest

from swarm.apps.functions.stray_paths import StrayPaths
from swarm.errors import ConfigurationError


@pytest.mark.parametrize(
    ("event", "args"),
    [
        ("open", ("/project/model.py", "w", os.O_WRONLY | os.O_CREAT)),
        ("os.remove", ("/project/model.py", -1)),
        ("os.system", (b"convert a.png --output=/project/b.png",)),
    ],
)
def test_only_reading_source_is_allowed(event, args, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    stray = StrayPaths(["/project"], "/prefix")
    stray.check("open", ("/project/model.py", "r", os.O_RDONLY))
    stray.check("open", ("/prefix/project/model.py", "w", os.O_WRONLY))
    assert stray.error is None

    with pytest.raises(ConfigurationError, match="absolute path /project/"):
        stray.check(event, args)
