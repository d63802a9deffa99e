"""A real S3 server on loopback."""

from __future__ import annotations

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from harness.free_port import free_port
from harness.scene import until
from harness.tied import tied

PARTS = ("master", "volume", "filer", "s3")
BUCKET = "results"
ACCESS_KEY, SECRET_KEY = "test-key", "test-secret"


def find_seaweedfs() -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    binary = Path(os.environ.get("SWARM_SEAWEEDFS") or cache / "task-swarm" / "seaweedfs" / "bin" / "weed")
    if not os.access(binary, os.X_OK):
        raise FileNotFoundError(f"{binary} not found: run scripts/dev/seaweedfs, or set SWARM_SEAWEEDFS")
    return binary


def aws_environment(port: int) -> dict[str, str]:
    """Return variables that confine boto3 to a local server."""
    return {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "BOTO_CONFIG": os.devnull,
    }


@contextmanager
def running_seaweedfs(directory: Path) -> Iterator[int]:
    """Start a server with one empty bucket, and yield its S3 port."""
    identity = {
        "name": "test",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin"],
    }
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ports = {f"{part}.{name}": free_port() for part in PARTS for name in ("port", "port.grpc")}
    options = ports | {
        "dir": directory,
        "ip": "127.0.0.1",
        "ip.bind": "127.0.0.1",
        "master.telemetry": "false",
        "master.peers": "none",  # skips the leader election
        "volume.minFreeSpace": 0,
        "filer.localSocket": "filer.sock",
        "s3.localSocket": "s3.sock",
        "s3.config": "s3.json",
        "s3.port.iceberg": 0,
    }
    command = [find_seaweedfs(), "server", "-s3", *(f"-{name}={value}" for name, value in options.items())]
    env = {"PATH": os.environ["PATH"], "HOME": str(directory), "TMPDIR": str(directory)}
    env["WEED_MASTER_VOLUME_GROWTH_COPY_1"] = "1"  # one volume per bucket is enough
    with (
        (directory / "server.log").open("wb") as log,
        subprocess.Popen(tied(command), cwd=directory, env=env, stdout=log, stderr=log) as server,
    ):

        def is_listening() -> bool:
            assert server.poll() is None, Path(log.name).read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", ports["s3.port"])) == 0

        try:
            until(is_listening, "SeaweedFS to start")
            _create_bucket(ports["s3.port"])
            yield ports["s3.port"]
        finally:
            server.kill()
            for part in PARTS:  # these paths cannot be configured
                Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)


def _create_bucket(port: int) -> None:
    import boto3
    from botocore.config import Config

    session = boto3.Session(ACCESS_KEY, SECRET_KEY, region_name="us-east-1")
    with closing(session.client("s3", endpoint_url=f"http://127.0.0.1:{port}", config=Config(proxies={}))) as client:
        client.create_bucket(Bucket=BUCKET)
        for key in ("first", "second"):  # the second write waits for the server's warm-up, which takes 15 s
            client.put_object(Bucket=BUCKET, Key=key, Body=b"ready")
