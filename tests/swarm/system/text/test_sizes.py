import pytest

from swarm.system.text.sizes import format_bytes


@pytest.mark.parametrize(
    ("size_bytes", "text"),
    [(0, "0 bytes"), (999, "999 bytes"), (16_777_216, "16.8 MB"), (999_600, "1 MB"), (2 * 10**15, "2000 TB")],
)
def test_size_has_three_digits_and_a_unit(size_bytes, text):
    assert format_bytes(size_bytes) == text
