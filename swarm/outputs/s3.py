"""Objects in a bucket of S3, or of what speaks like it. Keys and endpoint come from where every AWS tool has them."""

from __future__ import annotations

import contextlib
import io
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from swarm.errors import ConfigurationError, SwarmError
from swarm.outputs.target import Target

__all__ = ["Bucket"]


class Bucket:
    """Where an object goes.

    Raises:
        ConfigurationError: there are no keys, or no such bucket.
        SwarmError: the service doesn't answer, or the keys don't allow it.
    """

    def __init__(self, target: Target) -> None:
        import boto3
        from botocore.exceptions import BotoCoreError, ClientError

        self._name = target.name
        self._bucket, _, self._key = target.place.removeprefix("s3://").partition("/")
        self._faults = (BotoCoreError, ClientError, boto3.exceptions.Boto3Error)
        with self._told():
            session = boto3.session.Session()
            if session.get_credentials() is None:
                raise ConfigurationError(
                    f"{self._name} needs keys, and none were found",
                    hint="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; AWS_ENDPOINT_URL where it"
                    " isn't Amazon's",
                )
            # S3 knows no other place than this one for a request that names none.
            self._client = session.client("s3", region_name=session.region_name or "us-east-1")
            try:
                self._client.head_bucket(Bucket=self._bucket)
            except ClientError as fault:  # who may write mayn't always look
                if fault.response["Error"]["Code"] == "404":
                    raise ConfigurationError(f"{self._name}: there is no bucket {self._bucket}") from fault
            # An upload that is begun and dropped tells whether one may write.
            begun = self._client.create_multipart_upload(Bucket=self._bucket, Key=self._key)
            with contextlib.suppress(ClientError):
                self._client.abort_multipart_upload(Bucket=self._bucket, Key=self._key, UploadId=begun["UploadId"])

    def read_size(self) -> int | None:
        """Return the object's size in bytes: 0 if it does not exist, None if the keys do not allow reading it."""
        from botocore.exceptions import ClientError

        with self._told():
            try:
                return int(self._client.head_object(Bucket=self._bucket, Key=self._key)["ContentLength"])
            except ClientError as exc:
                return 0 if exc.response["Error"]["Code"] == "404" else None

    @contextlib.contextmanager
    def open(self, mode: str, encoding: str, directory: Path) -> Iterator[IO[Any]]:
        """Write an object, which is there when the block has ended well; it is kept in ``directory`` until then."""
        with tempfile.TemporaryFile(dir=directory) as kept:
            if "b" in mode:
                yield kept
            else:
                text = io.TextIOWrapper(kept, encoding=encoding, newline="")
                yield text
                text.detach()
            kept.seek(0)
            with self._told():
                self._client.upload_fileobj(kept, self._bucket, self._key)

    @contextlib.contextmanager
    def _told(self) -> Iterator[None]:
        try:
            yield
        except self._faults as fault:
            raise SwarmError(f"{self._name} can't be written: {fault}") from fault
