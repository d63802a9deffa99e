"""The detection of cached directories that have lost files."""

from swarm.system.process.inventory import has_lost_files


def test_a_directory_without_a_record_is_checked_and_then_gets_one(tmp_path):
    (tmp_path / "a-1.dist-info").mkdir()
    (tmp_path / "a-1.dist-info/RECORD").write_text("a.py,,\n__pycache__/a.pyc,,\n")
    file = tmp_path / "pyvenv.cfg"
    file.touch()

    assert has_lost_files(tmp_path)
    assert not has_lost_files(file)
    assert not has_lost_files(tmp_path / "missing")
    (tmp_path / "a.py").touch()
    assert not has_lost_files(tmp_path)
    file.unlink()
    assert has_lost_files(tmp_path)
