"""The advice for a system whose AppArmor restricts user namespaces."""

import subprocess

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
