"""The scenarios, by name."""

from __future__ import annotations

from collections.abc import Callable

from harness.internet_check import encryption, networks, proxies
from harness.internet_check.deployment import Deployment

SCENARIOS: dict[str, Callable[[Deployment], None]] = {
    "homes": networks.check_homes,
    "forwarded-port": networks.check_forwarded_port,
    "nginx": proxies.check_nginx,
    "nginx-sub-path": proxies.check_nginx_sub_path,
    "ssh-tunnel": proxies.check_ssh_tunnel,
    "lan-address": networks.check_lan_address,
    "root-moves": networks.check_root_moves,
    "ip-versions": networks.check_ip_versions,
    "paid-crawl": networks.check_paid_crawl,
    "capture": encryption.check_capture,
    "capture-control": encryption.check_capture_control,
    "wrong-key": encryption.check_wrong_key,
}
