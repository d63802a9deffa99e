"""The check of reused results against a root that lists only its online workers."""

from types import SimpleNamespace

from swarm.dropin.sending.earlier import _TrustCheck
from swarm.wire.workers import KindSupport


def test_an_older_root_vouches_only_for_its_online_trusted_workers():
    support = KindSupport(workers=1, outdated=0, instances=("0xA11CE/1",))
    check = _TrustCheck(SimpleNamespace(kind_support=lambda _kind, trusted: support))
    online, other = (SimpleNamespace(manifest=SimpleNamespace(worker=worker)) for worker in ("0xA11CE", "0xB0B"))
    assert check.find_objection(online) is None
    assert "offline or no longer trusted" in check.find_objection(other)
