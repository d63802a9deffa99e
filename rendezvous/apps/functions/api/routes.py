"""The routes for function calls."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import OWNERS, WORKERS, Route
from rendezvous.api.worker.inputs import BLOCK_TYPE
from rendezvous.apps.functions.api.calls import call_summary
from rendezvous.apps.functions.api.requester_output import output_block, take_live_output
from rendezvous.apps.functions.api.worker_output import send_live_output, upload_output
from swarm.ipfs.cid import LEAF_BYTES
from swarm.model import RefusalCode

ROUTES: Final = (
    Route("GET", "/v1/jobs/{id}/calls", call_summary, roles=OWNERS),
    Route("POST", "/v1/jobs/{id}/live-output", take_live_output, roles=OWNERS),
    Route(
        "GET",
        "/v1/tasks/{id}/output/{cid}",
        output_block,
        roles=OWNERS,
        media=BLOCK_TYPE,
        errors=(RefusalCode.IPFS_UNAVAILABLE,),
    ),
    Route(
        "POST",
        "/v1/tasks/{id}/live-output",
        send_live_output,
        roles=WORKERS,
        max_body_bytes=LEAF_BYTES,
        example={"pieces": [{"channel": 1, "offset": 0, "data": "c3RlcCAxCg=="}]},
        errors=(RefusalCode.INVALID_ASSIGNEE,),
    ),
    Route(
        "POST",
        "/v1/tasks/{id}/output",
        upload_output,
        roles=WORKERS,
        raw=True,
        max_body_bytes=LEAF_BYTES,
        errors=(
            RefusalCode.INVALID_ASSIGNEE,
            RefusalCode.IPFS_UNAVAILABLE,
            RefusalCode.STORAGE_LIMIT_EXCEEDED,
            RefusalCode.STORE_FULL,
        ),
    ),
)
