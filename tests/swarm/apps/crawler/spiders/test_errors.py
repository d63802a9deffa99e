"""The exceptions that a spider's errback receives."""

import socket

import pytest
from scrapy.exceptions import DownloadConnectionRefusedError

from swarm.apps.crawler.spiders.scrapy_runner import _build_error
from swarm.apps.crawler.web.connection import dial
from swarm.content.capture import TaskFailed


async def test_refused_connection_has_the_same_exception_as_in_scrapy():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(TaskFailed) as failure:
            await dial(["127.0.0.1"], closed.getsockname()[1], timeout_s=10)
    error = _build_error({"reason": failure.value.reason, "detail": failure.value.detail, "is_retryable": True})
    assert isinstance(error, DownloadConnectionRefusedError)
