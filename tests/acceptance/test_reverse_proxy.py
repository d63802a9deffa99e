"""A root behind real nginx with default settings, which drop ``Upgrade`` and reject bodies over 1 MiB."""

from __future__ import annotations

import pytest

from harness.free_port import free_port
from harness.scene import PLAIN_HTTP, Scene, noop, until
from harness.services.nginx import is_listening, nginx_command
from swarm.cli.doctor.connectivity import check_connectivity
from swarm.client import Client
from swarm.client.http import ApiHttp
from swarm.client.peer_access import probe_websockets
from swarm.errors import ApiUnreachable
from swarm.wire import NewTask


@pytest.mark.proxy
def test_swarm_works_behind_default_nginx_under_a_sub_path(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_PLAIN_HTTP", "on")  # the proxy has no certificate
    port, root_port = free_port(), free_port()
    server = f"server {{ listen 127.0.0.1:{port}; location /swarm/ {{ proxy_pass http://127.0.0.1:{root_port}/; }} }}"
    nginx = scene.start("nginx", nginx_command(scene.directory / "nginx", server))
    until(lambda: is_listening(port), "nginx to listen", guard=[nginx])
    root = scene.root("--public-url", f"http://127.0.0.1:{port}/swarm", "--p2p", "off", port=root_port)
    worker = scene.worker(root, "--p2p", "off", name="alice", env=PLAIN_HTTP)

    job = root.api.submit([noop(size=2_500_000)])["job"]
    assert root.api.wait_done(job, guard=[worker.process])["counts"]["completed"] == 1
    assert len(worker.process.events("websocket_does_not_pass")) == 1
    assert not worker.process.events("upload_waits")
    assert '"POST /swarm/v1/blocks HTTP/1.1" 413' in (scene.directory / "nginx/access.log").read_text()

    for url, passes in ((root.url, False), (f"http://127.0.0.1:{root_port}", True)):
        with ApiHttp(url, None) as api:
            assert probe_websockets(api, None) is passes
    assert "websocket" in {finding.check for finding in check_connectivity(root.url)}
    (problem,) = (finding for finding in check_connectivity(f"http://127.0.0.1:{root_port}") if finding.next_step)
    assert problem.says.startswith(f"{root.url} is reachable, but a proxy drops WebSockets")

    with Client(root.url, root.operator_key, patience_s=0) as client:
        tasks = [NewTask(kind="other", urls=(f"http://a.example/{n}",), spec={"a": "x" * 50_000}) for n in range(30)]
        receipt = client.submit(tasks, token="large")
        assert receipt.created == 30
        assert client.submit(tasks, token="large").tasks == receipt.tasks

        root.kill()
        with pytest.raises(ApiUnreachable, match=r"a proxy cannot reach the root \(HTTP 502\)"):
            client.job(job)
