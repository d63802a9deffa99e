"""Load a page that contacts a mock host in every way, and print the ways that arrived.

Run it in an empty network namespace. The argument is "guarded", or "unguarded" for a plain browser.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time

import trio

from harness.sites import open_site, redirect
from harness.tied import tied
from tests.swarm.apps.crawler.browser.harness import PROGRAM, open_renderer, page, script

#: The test's guard allows only 127.0.0.1.
MOCK_HOST = "127.0.0.2"
#: WebRTC ignores the loopback interface, so the mock host is also on a cable whose ends are both in the namespace.
CABLE_HOST = "10.213.9.1"
#: A plain browser gets this long for its requests, and is then started again.
VISIT_S = 20.0
ADD = "document.body.append(Object.assign(document.createElement('%s'), {%s}))"
ICE = """const peer = new RTCPeerConnection({iceServers: [{urls: '%s', username: 'a', credential: 'b'}]});
    peer.createDataChannel(''); peer.setLocalDescription(); (window.peers ??= []).push(peer)"""
SPECULATE = "type: 'speculationrules', text: JSON.stringify({%s: [{urls: ['%s']}]})"
#: Each kind has a port of its own, so that a bare connection or datagram identifies it.
KINDS = {
    "fetch": "fetch('http://HOST/')",
    "xhr": "const x = new XMLHttpRequest(); x.open('GET', 'http://HOST/'); x.send()",
    "redirect": "fetch('/redirect')",
    "beacon": "navigator.sendBeacon('http://HOST/')",
    "event-source": "new EventSource('http://HOST/')",
    "image": "new Image().src = 'http://HOST/'",
    "script": ADD % ("script", "src: 'http://HOST/'"),
    "style": ADD % ("link", "rel: 'stylesheet', href: 'http://HOST/'"),
    "prefetch": ADD % ("link", "rel: 'prefetch', href: 'http://HOST/'"),
    "frame": ADD % ("iframe", "src: 'http://HOST/'"),
    "pop-up": "open('http://HOST/')",
    "worker": "new Worker('/worker.js')",
    # page.js removes these two from the main frame only.
    "shared-worker": "new frames[0].SharedWorker('/shared-worker.js')",
    "service-worker": """Object.getOwnPropertyDescriptor(frames[0].Navigator.prototype, "serviceWorker")
        .get.call(navigator).register("/service-worker.js")""",
    "websocket": "new WebSocket('ws://HOST/')",
    "speculation": ADD % ("script", SPECULATE % ("prefetch", "http://HOST/")),
    "stun": ICE % "stun:HOST",
    "turn": ICE % "turn:HOST?transport=tcp",
    "web-transport": "new WebTransport('https://HOST/')",
    "preconnect": ADD % ("link", "rel: 'preconnect', href: 'http://HOST/'"),
}
#: The browser does not send these even when it is unguarded.
OPTIONAL = {"preconnect"} if "shell" in PROGRAM else {"speculation", "disallowed"}


def main(mode):
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this in a new network namespace"
    # An IPv6 address would appear a second later, and Chromium aborts its requests when the network changes.
    cable = ["link add v0 type veth peer v1"]
    for end in ("v0", "v1"):
        cable += [f"link set {end} addrgenmode none", f"link set {end} up"]
    for command in (*cable, f"address add {CABLE_HOST}/24 dev v0", "route add default dev v0"):
        subprocess.run(["ip", *command.split()], check=True)
    listeners, hosts = {}, {}
    for port, kind in enumerate(KINDS, 20_000):
        host = CABLE_HOST if kind in ("stun", "turn") else MOCK_HOST
        datagrams = socket.socket(type=socket.SOCK_DGRAM)
        datagrams.bind((host, port))
        listeners |= {socket.create_server((host, port)): kind, datagrams: kind}
        hosts[kind] = f"{host}:{port}"
    attempts = [source.replace("HOST", hosts[kind]) for kind, source in KINDS.items()]
    attempts.append(ADD % ("script", SPECULATE % ("prefetch", "/private")))
    source = "".join(f"try {{ {attempt} }} catch {{}}\n" for attempt in attempts)
    pages = {f"/{kind}.js": script(f"fetch('http://{hosts[kind]}/')") for kind in KINDS if kind.endswith("worker")}
    pages["/redirect"] = redirect(f"http://{hosts['redirect']}/")
    pages["/"] = page(f"{source} setTimeout(() => show('done'), 2000)", "<iframe></iframe>")

    def list_arrivals():
        kinds = {listeners[listener] for listener in select.select(list(listeners), [], [], 0)[0]}
        return kinds | ({"disallowed"} if "/private" in site.paths else set())

    async def render():
        async with open_renderer() as renderer:
            assert b"<p>done</p>" in (await renderer.render(f"{site.url}/")).html

    def list_missing():
        return {*KINDS, "disallowed"} - OPTIONAL - list_arrivals()

    def browse():
        with open_plain_browser(f"{site.url}/"):
            deadline = time.monotonic() + VISIT_S
            while list_missing() and time.monotonic() < deadline:
                time.sleep(0.05)

    with open_site(pages) as site:
        if mode == "guarded":
            trio.run(render)
        else:
            for _ in range(3):  # a browser on a busy machine may drop a request, such as a prefetch
                if list_missing():
                    browse()
        print("arrived:", *sorted(list_arrivals()))


@contextlib.contextmanager
def open_plain_browser(url):
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        flags = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-popup-blocking", "--remote-debugging-port=0"]
        command = [PROGRAM, *flags, f"--user-data-dir={home}", url]
        with subprocess.Popen(tied(command), stderr=subprocess.DEVNULL, start_new_session=True) as process:
            try:
                yield
            finally:
                os.killpg(process.pid, signal.SIGKILL)


if __name__ == "__main__":
    main(sys.argv[1])
