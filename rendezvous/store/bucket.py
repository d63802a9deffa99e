"""Packs in an S3 bucket, using the standard AWS credentials and endpoint configuration."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from typing import Final

from swarm.errors import ConfigurationError, IpfsUnreachable
from swarm.ipfs.pack_index import batched
from swarm.ipfs.packs import Span, format_pack_name, parse_pack_name
from swarm.system.process.extras import install_hint

PARALLEL_READS: Final = 16
#: Two attempts must end before a worker gives up on its upload, after 30 s.
TIMEOUT_S: Final = 10

_CREDENTIALS_HINT: Final = (
    "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; for other providers, also set AWS_ENDPOINT_URL"
)
_HINTS: Final = {
    "NoSuchBucket": "create the bucket, or correct --store",
    "InvalidAccessKeyId": _CREDENTIALS_HINT,
    "SignatureDoesNotMatch": _CREDENTIALS_HINT,
    "AccessDenied": "the credentials need s3:GetObject, s3:PutObject, s3:DeleteObject and s3:ListBucket",
}


class BucketUnreachable(IpfsUnreachable):
    """An S3 request failed. Workers receive the same error code as in a Kubo outage, and retry."""


class Bucket:
    """``Packs`` as immutable objects below ``s3://bucket/prefix``.

    Raises:
        ConfigurationError: boto3 is not installed or not configured.
    """

    can_append = False
    max_gap_bytes = 256 * 1024

    def __init__(self, url: str) -> None:
        try:
            import boto3
            from botocore.config import Config
            from botocore.exceptions import BotoCoreError
        except ImportError as exc:
            raise ConfigurationError(f"{url} requires the s3 extra", hint=install_hint("boto3")) from exc

        self.url = url
        self._name, _, self._prefix = f"{url}/".removeprefix("s3://").partition("/")
        config = Config(
            connect_timeout=TIMEOUT_S,
            read_timeout=TIMEOUT_S,
            retries={"mode": "standard", "total_max_attempts": 2},
            max_pool_connections=2 * PARALLEL_READS,
            # Not all providers support the newer checksums. Uploads use Content-MD5, and reads are verified by CID.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        try:
            session = boto3.session.Session()
            if session.get_credentials() is None:
                raise ConfigurationError(f"no AWS credentials found for {url}", hint=_CREDENTIALS_HINT)
            self._client = session.client("s3", region_name=session.region_name or "us-east-1", config=config)
        except (BotoCoreError, ValueError) as exc:
            raise ConfigurationError(f"cannot use {url}: {exc}", hint=_CREDENTIALS_HINT) from exc
        self._readers = ThreadPoolExecutor(PARALLEL_READS, thread_name_prefix="s3-read")

    def close(self) -> None:
        self._readers.shutdown(wait=False, cancel_futures=True)
        self._client.close()

    def put_object(self, name: str, data: bytes) -> None:
        checksum = base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()
        with self._translate_errors():
            self._client.put_object(Bucket=self._name, Key=self._prefix + name, Body=data, ContentMD5=checksum)

    def get_object(self, name: str, **options: str) -> bytes | None:
        """Return an object's content, or None if the bucket exists but the object does not."""
        from botocore.exceptions import ClientError

        with self._translate_errors():
            try:
                response = self._client.get_object(Bucket=self._name, Key=self._prefix + name, **options)
            except ClientError as exc:
                # A client creates its exception classes on first use, without a lock. Threads that fail at the same
                # time can get different classes for one error, so only the code identifies it.
                code = exc.response["Error"].get("Code")
                if code == "NoSuchKey":
                    return None
                if code == "InvalidRange":  # the object was truncated
                    return b""
                raise
            return bytes(response["Body"].read())

    def lock(self) -> nullcontext[None]:
        return nullcontext()

    def write(self, pack: int, start: int, data: bytes) -> None:
        self.put_object(format_pack_name(pack), data)

    def read(self, spans: Sequence[Span]) -> Iterator[bytes | None]:
        for batch in batched(spans, PARALLEL_READS):  # so that one large read cannot fill the queue
            yield from self._readers.map(self._read_span, batch)

    def _read_span(self, span: Span) -> bytes | None:
        return self.get_object(format_pack_name(span.pack), Range=f"bytes={span.start}-{span.start + span.length - 1}")

    def delete(self, pack: int) -> None:
        with self._translate_errors():
            self._client.delete_object(Bucket=self._name, Key=self._prefix + format_pack_name(pack))

    def scan(self) -> Iterator[tuple[int, int]]:
        paginator = self._client.get_paginator("list_objects_v2")
        with self._translate_errors():
            for page in paginator.paginate(Bucket=self._name, Prefix=self._prefix, Delimiter="/"):
                for entry in page.get("Contents", ()):
                    if pack := parse_pack_name(entry["Key"].removeprefix(self._prefix)):
                        yield pack, entry["Size"]

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        from botocore.exceptions import BotoCoreError, ClientError

        try:
            yield
        except ClientError as exc:
            code, message = exc.response["Error"].get("Code"), exc.response["Error"].get("Message")
            raise BucketUnreachable(self.url, f"{message} ({code})", hint=_HINTS.get(code)) from exc
        except BotoCoreError as exc:
            # Without the object's name, an outage has one message, which commands print once.
            reason = re.sub(r'("https?://[^/"]+)[^"]*', r"\1", str(exc))
            raise BucketUnreachable(self.url, reason, hint="check the S3 service and AWS_ENDPOINT_URL") from exc
