"""The advice for sites that use Basic authentication."""

import pytest

from swarm.apps.crawler.executors.each_url import check_status
from swarm.content.manifest import ResponseHead
from swarm.errors import MalformedInput
from swarm.executors.base import Capture, TaskFailed
from swarm.system.net.urls import canonical

URL = "https://shop.example/"
ADVICE = "-H 'Authorization: Basic"


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
def test_challenge_names_the_header(scheme):
    head = ResponseHead(url=URL, head=f"HTTP/1.1 401 No\r\nWWW-Authenticate: {scheme} realm=shop")
    capture = Capture(url=URL, final_url=URL, status=401, headers={}, body=b"", charset=None, took_s=0, answers=(head,))
    with pytest.raises(TaskFailed) as failure:
        check_status(capture, [200])
    assert (ADVICE in failure.value.detail) == (scheme == "Basic")


def test_credentials_in_a_url_name_the_header():
    with pytest.raises(MalformedInput, match=ADVICE):
        canonical("https://ada:secret@shop.example/")
