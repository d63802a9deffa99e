"""Small projects, and the bundles that they give."""

import importlib
import subprocess

from harness.package_index import list_files, write_files
from swarm.apps.functions.code.packing import collect_project
from swarm.content.locations import Location


def install(project, name, version, **options):
    write_files(project.parent / "site-packages", list_files(name, version, **options))


def collect(project, files, *included):
    write_files(project, files)
    importlib.invalidate_caches()
    script = Location("job", "f", (project / "job.py").as_uri(), is_script=True)
    return collect_project([script], [project / path for path in included])


def list_paths(bundle):
    return sorted(map(str, bundle.files))


def list_pins(bundle):
    return {package.name: package.version for package in bundle.dependencies.lock.packages}


def git(directory, *arguments, **options):
    return subprocess.run(["git", *arguments], cwd=directory, capture_output=True, text=True, check=False, **options)
