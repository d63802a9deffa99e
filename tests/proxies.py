"""Command lines for real nginx and tinyproxy processes that keep their files in one directory."""

from __future__ import annotations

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


def tinyproxy_command(directory: Path, host: str, port: int, *, password: str) -> list[str]:
    """Configure tinyproxy for the user ``alice``. It logs each request to standard output."""
    file = directory / "tinyproxy.conf"
    file.write_text(f"Listen {host}\nPort {port}\nBasicAuth alice {password}\nLogLevel Connect\nTimeout 600\n")
    return ["tinyproxy", "-d", "-c", str(file)]
