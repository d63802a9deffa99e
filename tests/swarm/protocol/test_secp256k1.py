"""Signatures are the same with and without coincurve."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from swarm.protocol.signing import address_of, recover, sign_digest

KEY, DIGEST = bytes(range(1, 33)), bytes(range(32, 64))
CURVE_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
WITHOUT_COINCURVE = f"""
import json, sys
sys.modules["coincurve"] = None
from swarm.protocol.signing import address_of, recover, sign_digest
signers = [recover({DIGEST}, signature) for signature in sys.argv[1:]]
print(json.dumps([address_of({KEY}), sign_digest({KEY}, {DIGEST}), signers]))
"""


@pytest.mark.slow
def test_pure_python_backend_agrees_with_coincurve() -> None:
    signature = sign_digest(KEY, DIGEST)
    r, s, v = signature[2:66], signature[66:130], signature[130:]
    zero, order, off_curve = (f"{number:064x}" for number in (0, CURVE_ORDER, 5))
    invalid = [zero + s + v, r + zero + v, order + s + v, r + order + v, off_curve + s + v, r + s + "63"]

    command = [sys.executable, "-c", WITHOUT_COINCURVE, signature, *invalid]
    result = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)

    signers = [address_of(KEY), *[None] * len(invalid)]
    assert result == [address_of(KEY), signature, signers]
    assert [recover(DIGEST, given) for given in (signature, *invalid)] == signers
