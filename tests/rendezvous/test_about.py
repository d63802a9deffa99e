"""The file of ``--about``."""

import pytest

from rendezvous.about import MAX_CHARACTERS, read_about
from rendezvous.cli import run

TEXT = "Zoë\u2019s lab transcribes the archives\nof a café in Besançon.\n \n\nIt costs 0 €.\n"


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "windows-1252"])
def test_paragraphs_are_the_same_however_the_file_is_saved(tmp_path, encoding, newline):
    path = tmp_path / "about.txt"
    path.write_text(TEXT, encoding=encoding, newline=newline)

    assert read_about(path) == ("Zoë\u2019s lab transcribes the archives of a café in Besançon.", "It costs 0 €.")


def test_items_of_a_list_stay_apart(tmp_path):
    path = tmp_path / "about.txt"
    path.write_text("Contact:\n- Mail, which is\n  read daily\n- Web\n")

    assert read_about(path) == ("Contact:", "- Mail, which is read daily", "- Web")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "No such file"),
        (b" \r\n", "is empty"),
        (b"a" * (MAX_CHARACTERS + 1), "shorten it to 2,000 characters"),
        ("語".encode() * 100_000, "is too long"),
        (b"{\\rtf1 Tea}", "is not plain text"),
        (b"\xef\xbb\xbfcaf\xe9 au lait", "has damaged characters"),
    ],
    ids=["missing", "empty", "long", "huge", "rtf", "damaged"],
)
def test_root_does_not_start_with_an_unusable_file(tmp_path, capsys, content, message):
    path = tmp_path / "about.txt"
    if content is not None:
        path.write_bytes(content)

    assert run(["run", "--data", str(tmp_path / "root"), "--bind", "127.0.0.1:0", "--about", str(path)]) == 2
    assert message in " ".join(capsys.readouterr().err.split())
    assert not (tmp_path / "root").exists()
