"""A scripted worker that enrols and polls over plain HTTP, so that a test controls every request."""

from __future__ import annotations

import base64
import json
import secrets
import uuid
from typing import Any

from eth_account import Account

from harness.scene import Reply, RootApi
from swarm import __version__
from swarm.content.manifest import Manifest, encode_manifest
from swarm.ipfs.cid import raw_cid
from swarm.protocol.signing import enrolment_digest, parse_join_link, peer_id_from_seed, sign_enrolment

HELLO = {"version": __version__, "kinds": {"noop": "1"}, "slots": 8}


class ScriptedWorker:
    """A worker that runs inside the test and enrols with a join link."""

    def __init__(self, link: str) -> None:
        invitation = parse_join_link(link)
        anonymous = RootApi(invitation.url, None)
        settings = json.loads(anonymous.call("GET", "/settings").raw)
        eth_key, peer_seed = secrets.token_bytes(32), secrets.token_bytes(32)
        self.address: str = Account.from_key(eth_key).address
        self.boot = uuid.uuid4().hex
        instance = uuid.uuid4().hex
        digest = enrolment_digest(
            challenge=settings["data"]["challenge"],
            network_id=settings["data"]["swarm"]["network_id"],
            root_peer=settings["signature"]["key"],
            address=self.address,
            payout=self.address,
            instance=instance,
        )
        signature, peer_signature = sign_enrolment(eth_key, peer_seed, digest)
        enrolment = anonymous.call(
            "POST",
            "/v1/enrolments",
            {
                "challenge": settings["data"]["challenge"],
                "address": self.address,
                "payout": self.address,
                "instance": instance,
                "peer_id": peer_id_from_seed(peer_seed),
                "signature": signature,
                "peer_signature": base64.b64encode(peer_signature).decode(),
                "hello": HELLO,
            }
            | ({"invite": invitation.invite} if invitation.invite else {}),
        ).ok()
        anonymous.close()
        self.api = RootApi(invitation.url, enrolment["api_key"])
        self._poll_count = 0

    def poll(self, **fields: Any) -> dict[str, Any]:
        """Send one poll and return the response."""
        self._poll_count += 1
        hello = {"hello": HELLO} if self._poll_count == 1 else {}
        body = {"boot": self.boot, "n": self._poll_count, "free": 0} | hello | fields
        response: dict[str, Any] = self.api.call("POST", "/v1/turns", body).ok()
        return response

    def claim(self, task: str) -> Reply:
        return self.api.call("POST", f"/v1/tasks/{task}/claim", {})

    def complete(self, task: str, fence: int) -> Reply:
        """Complete a task with an empty result."""
        body = encode_manifest(Manifest(task=task, worker=self.address, kind="noop"))
        return self.api.call(
            "POST",
            f"/v1/tasks/{task}/complete",
            {"fence": fence, "cid": raw_cid(body), "manifest": base64.b64encode(body).decode()},
        )
