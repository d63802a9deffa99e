"""Every script in ``scripts/checks`` runs before a release, unless it needs a download."""

import os

from harness.scene import PROJECT
from tests.acceptance.test_checks import DOWNLOADS, RUN_ELSEWHERE, SHORT_FORMS


def test_each_check_has_a_short_form_or_a_reason():
    files = [path for path in (PROJECT / "scripts/checks").iterdir() if path.is_file()]
    checks = [path.name for path in files if os.access(path, os.X_OK)]
    assert sorted(checks) == sorted([*SHORT_FORMS, *DOWNLOADS, *RUN_ELSEWHERE])


def test_checks_that_run_elsewhere_are_named_there():
    for name, file in RUN_ELSEWHERE.items():
        assert f'"scripts/checks/{name}' in (PROJECT / file).read_text()
