"""The command line for a real nginx process that keeps its files in one directory."""

from __future__ import annotations

import socket
from pathlib import Path


def nginx_command(directory: Path, servers: str) -> list[str]:
    """Configure nginx with some ``server`` blocks and otherwise default settings."""
    directory.mkdir(exist_ok=True)
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
        f"http {{ access_log access.log; {paths}\n{servers}\n}}"
    )
    return ["nginx", "-e", "stderr", "-p", str(directory), "-c", "nginx.conf"]


def is_listening(port: int, host: str = "127.0.0.1") -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0
