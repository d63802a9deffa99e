"""The advice for a system whose AppArmor restricts user namespaces."""

import subprocess

import pytest

from swarm.system.process import apparmor


def test_only_an_active_restriction_counts(tmp_path):
    setting = tmp_path / "setting"
    assert not apparmor.is_restrictive(setting)
    for value, expected in (("0\n", False), ("1\n", True)):
        setting.write_text(value)
        assert apparmor.is_restrictive(setting) == expected


def test_printed_commands_write_an_unconfined_profile():
    commands = "\n".join(line for line in apparmor.REMEDY.splitlines() if line.startswith(" "))
    stub = 'sudo() { if [ "$1" = tee ]; then cat; fi; }'
    profile = subprocess.check_output(["sh", "-ec", f"{stub}\n{commands}"], text=True)
    assert " ".join(profile.split()) == "abi <abi/4.0>, profile bwrap /usr/bin/bwrap flags=(unconfined) { userns, }"


@pytest.mark.parametrize(
    ("text", "has_profile"),
    [
        ("abi <abi/4.0>,\nprofile bwrap /usr/bin/bwrap flags=(attach_disconnected) {\n  allow userns,\n}", True),
        ("abi <abi/4.0>, profile bwrap /usr/bin/bwrap\n  flags=(unconfined) { userns, }", True),
        ("/usr/bin/bwrap flags=(unconfined) {\n}", True),
        ("# profile bwrap /usr/bin/bwrap {", False),
        ("profile viewer /usr/bin/viewer {\n  /usr/bin/bwrap ix,\n}", False),
    ],
)
def test_commands_are_printed_only_if_bubblewrap_has_no_profile(tmp_path, text, has_profile):
    (tmp_path / "abstractions").mkdir()
    (tmp_path / "any-name").write_text(text)
    assert ("apparmor_parser" in apparmor.choose_remedy(tmp_path)) != has_profile
