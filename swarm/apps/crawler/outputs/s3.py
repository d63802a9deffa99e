"""Output to S3 and compatible services, using the standard AWS credentials and endpoint configuration."""

from __future__ import annotations

import contextlib
import io
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from swarm.apps.crawler.outputs.incomplete import describe_kept_output
from swarm.apps.crawler.outputs.target import Target
from swarm.errors import ConfigurationError, SwarmError

#: An empty object beside the output, which stays if it cannot be deleted. Athena and Spark skip names with this prefix.
_PROBE_NAME: Final = "_swarm-probe"


class Bucket:
    """The destination of an S3 upload. Write access is checked on construction.

    Attributes:
        may_replace: Whether an upload may replace an existing object.

    Raises:
        ConfigurationError: There are no credentials, or the bucket does not exist.
        SwarmError: The service is unreachable or denied access.
    """

    def __init__(self, target: Target) -> None:
        self.may_replace = True
        self._name = target.name
        self._bucket, _, self._key = target.location.removeprefix("s3://").partition("/")
        with self._translate_errors():
            session = boto3.session.Session()
            if session.get_credentials() is None:
                raise ConfigurationError(
                    f"no AWS credentials found for {self._name}",
                    hint="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; for other "
                    "providers, also set AWS_ENDPOINT_URL",
                )
            # us-east-1 is S3's default region.
            connect = partial(session.client, "s3", region_name=session.region_name or "us-east-1")
            try:
                self._client = connect()
            except ValueError as exc:
                raise ConfigurationError(
                    f"cannot write {self._name}: the S3 endpoint is not a valid URL",
                    hint="set AWS_ENDPOINT_URL to a URL such as https://storage.example",
                ) from exc
            self._is_aws = ".amazonaws.com" in self._client.meta.endpoint_url
            if not self._is_aws:  # some providers reject the default checksums
                self._client = connect(config=Config(request_checksum_calculation="when_required"))
            try:
                self._client.head_bucket(Bucket=self._bucket)
            except ClientError as exc:  # write-only credentials may not inspect the bucket
                if exc.response["Error"]["Code"] == "404":
                    raise ConfigurationError(f"{self._name}: bucket {self._bucket} does not exist") from exc
            # Test write access by starting an upload and aborting it.
            upload = self._client.create_multipart_upload(Bucket=self._bucket, Key=self._key)
            with contextlib.suppress(ClientError):
                self._client.abort_multipart_upload(Bucket=self._bucket, Key=self._key, UploadId=upload["UploadId"])

    def read_size(self) -> int | None:
        """Return the object's size in bytes: 0 if it does not exist, None if the keys do not allow reading it."""
        with self._translate_errors():
            try:
                return int(self._client.head_object(Bucket=self._bucket, Key=self._key)["ContentLength"])
            except ClientError as exc:
                return 0 if exc.response["Error"]["Code"] == "404" else None

    @contextlib.contextmanager
    def download(self, directory: Path) -> Iterator[str]:
        """Yield the path of a temporary copy of the object in ``directory``."""
        with tempfile.NamedTemporaryFile(dir=directory) as copy:
            with self._translate_errors():
                self._client.download_fileobj(self._bucket, self._key, copy)
            copy.flush()
            yield copy.name

    @contextlib.contextmanager
    def open(self, mode: str, encoding: str, directory: Path) -> Iterator[IO[Any]]:
        """Open a temporary file in ``directory``, and upload it if the block succeeds.

        Raises:
            BadRun: ``may_replace`` is false, and the object exists or the service cannot be trusted to keep it.
        """
        with tempfile.TemporaryFile(dir=directory) as buffer:
            if "b" in mode:
                yield buffer
            else:
                text = io.TextIOWrapper(buffer, encoding=encoding, newline="")
                yield text
                text.detach()
            buffer.seek(0)
            with self._translate_errors():
                if self.may_replace:
                    self._client.upload_fileobj(buffer, self._bucket, self._key)
                else:
                    self._create(buffer)

    def _create(self, file: IO[bytes]) -> None:
        reason = "the credentials do not allow comparing it with the object"
        if not (self._is_aws or self._enforces_conditions()):
            raise describe_kept_output(self._name, f"{reason}; the service may ignore If-None-Match")
        if not self._put_if_absent(self._key, file):
            raise describe_kept_output(self._name, reason)

    def _enforces_conditions(self) -> bool:
        """Return whether the service refuses to create an object twice. Some ignore the condition."""
        directory, slash, _ = self._key.rpartition("/")
        key = f"{directory}{slash}{_PROBE_NAME}"
        try:
            self._put_if_absent(key, b"")
            return not self._put_if_absent(key, b"")
        except ClientError:  # the credentials may be limited to one key
            return False
        finally:
            with contextlib.suppress(ClientError):
                self._client.delete_object(Bucket=self._bucket, Key=key)

    def _put_if_absent(self, key: str, body: IO[bytes] | bytes) -> bool:
        """Create an object, or return False if the service says that it exists."""
        try:
            self._client.put_object(Bucket=self._bucket, Key=key, Body=body, IfNoneMatch="*")
        except ClientError as exc:
            if exc.response["Error"]["Code"] != "PreconditionFailed":
                raise
            return False
        return True

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (BotoCoreError, ClientError, boto3.exceptions.Boto3Error) as exc:
            raise SwarmError(f"cannot write {self._name}: {exc}") from exc
