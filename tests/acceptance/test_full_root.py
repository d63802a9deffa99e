"""A short version of the lab's scenario in which one job would fill the root."""

from scripts.checks.lab_suite.code_lab import POOL, CodeLab
from scripts.checks.lab_suite.storage import MB, delete_jobs, fill_store


def test_worker_runs_other_jobs_until_the_root_has_room_for_its_result(scene):
    lab = CodeLab(scene, "--max-disk", "10MB", owner=None)
    worker = lab.start_worker("attic", "--processes", "1", "--max-disk", "11MB")  # 6 MB would be a backlog
    lab.start_program(POOL, "bob", "results.py", 1, 5 * MB).finish()

    program, _ = fill_store(lab, POOL, 1, 6 * MB)
    delete_jobs(lab)

    assert len(program.finish()) == 1
    assert len({event["fence"] for event in worker.process.events("result_waits")}) == 1
    assert not worker.process.events("result_kept")
