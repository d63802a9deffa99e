"""The errors of a program that takes ``swarm.Pool`` for ``multiprocessing.Pool``."""

import pytest

import swarm


@pytest.mark.parametrize(
    ("use", "error"),
    [
        (lambda: swarm.Pool(processes=2), TypeError),
        (lambda: swarm.Pool(2, maxtasksperchild=1), TypeError),
        (lambda: swarm.Pool(2, print), TypeError),
        (lambda: swarm.Pool(2).map(abs, [1], 2), TypeError),
        (lambda: swarm.Pool(2).starmap, AttributeError),
        (lambda: swarm.Pool(2).imap, AttributeError),
        (lambda: swarm.Pool(2).close, AttributeError),
    ],
)
def test_error_names_the_drop_in(use, error):
    with pytest.raises(error, match=r"swarm\.multiprocessing\.Pool"):
        use()


def test_other_mistakes_keep_their_errors():
    assert not hasattr(swarm.Pool(), "close")
    with pytest.raises(AttributeError, match=r"no attribute 'sumbit'$"):
        _ = swarm.Pool().sumbit
    with pytest.raises(TypeError, match="unexpected keyword argument 'max_worker'"):
        swarm.Pool(max_worker=2)
