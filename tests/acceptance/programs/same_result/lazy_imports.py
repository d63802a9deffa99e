"""A lazy import runs its module only if a call uses it, and fails only then."""
# since: 3.15

import multiprocessing
import sys
lazy import html.parser as parser
lazy import xml.dom.minidom
lazy import xml.sax.saxutils
lazy from fractions import Fraction

from _pace import ITEMS, pause
lazy import _noisy
lazy import not_installed
lazy from _rates import RATE, absent, scale


def run(x: _noisy.Number) -> not_installed.Result:
    pause()
    if x < 0:
        return _noisy, not_installed
    errors = []
    for use in (lambda: not_installed.load(), lambda: absent):
        try:
            use()
        except ImportError as exc:
            errors.append((type(exc).__name__, exc.name))
    tag = xml.dom.minidom.parseString("<a/>").firstChild.tagName
    return str(Fraction(x, RATE)), scale([x, 1]), tag, xml.sax.saxutils.escape("<"), parser.__name__, errors


if __name__ == "__main__":
    print(multiprocessing.Pool(2).map(run, ITEMS), "_noisy" in sys.modules)
