"""The sent code and the arrays that versions 0.3.0 to 0.7.0 stored open whole, and their interrupted jobs resume."""

import numpy as np
import pytest

from harness.scene import until
from swarm.client import Client
from swarm.content.manifest import decode_manifest
from swarm.content.serialization.codec import Codec
from tests.upgrade.code_program import CALLS_BEFORE_STALL, SHAPES, TEAS
from tests.upgrade.store_functions import CODE_PROGRAM, find_job
from tests.upgrade.test_functions import (
    FORMATS,
    LEDGERS,
    check_output,
    check_responses,
    list_calls_run_by,
    open_recorded_swarm,
    read_values,
    run_code_worker,
)

pytestmark = pytest.mark.xdist_group("recorded-code")


@pytest.fixture(scope="module", params=["0.3.0", "0.4.0", "0.7.0"])
def version(request):
    return request.param


@pytest.fixture(scope="module", params=LEDGERS)
def root(request, version, builds, needs_sandbox):
    archive = f"{FORMATS[version]}.code.tar.xz"
    with open_recorded_swarm(request, archive, request.param) as root, run_code_worker(root, builds):
        yield root


def read_outcome(client, result):
    (outcome,) = decode_manifest(client.content(result.cid)).outcomes
    return outcome


def test_finished_job_keeps_its_value_file_and_error(root):
    check_responses(root)
    with Client(root.url, root.operator_key) as client:
        quote, label, failed = client.results(find_job(root, "finished")["id"])
        assert quote.records[0]["result"] == {"price": "6.20", "currency": "EUR"}
        assert [client.content(file.cid) for file in read_outcome(client, label).attachments] == [b"ASSAM"]
    assert failed.detail.startswith("KeyError: 'mate'")


def test_stored_arrays_keep_their_bits(root):
    with Client(root.url, root.operator_key) as client:
        results = list(client.results(find_job(root, "arrays")["id"]))
        records = [client.content(read_outcome(client, result).records.cid) for result in results]
    for record, shape in zip(records, SHAPES, strict=True):
        array = Codec().decode_result(record)
        assert (array.dtype, array.shape) == ("f8", shape)
        assert array.tobytes() == np.resize([0.5, np.nan, -np.inf], shape).tobytes()


def test_interrupted_job_resumes_with_its_bundle_and_initializer(root, version):
    job = find_job(root, "interrupted")["id"]

    until(lambda: root.api.job(job)["counts"] == {"completed": len(TEAS)}, "the remaining calls")

    quotes = [{"price": price, "currency": "EUR"} for price in ("6.20", "8.00", "19.90", "11.00")]
    assert read_values(root, job) == dict(enumerate(quotes))
    assert list_calls_run_by(root, job, version) == list(range(CALLS_BEFORE_STALL))


def test_program_may_still_send_code_and_prints_what_it_printed_before(root):
    check_output(root, CODE_PROGRAM)
