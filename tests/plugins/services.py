"""Markers for the services that a test needs.

A fixture that uses Redis requests the fixture ``needs_redis``, which gives each of its tests the marker ``redis``.
A test or parameter that starts a service without a fixture carries the marker itself.
"""

import functools
import subprocess

import pytest

from harness.services.catalogue import SERVICES, add_server_directories


def _define_fixture(name):
    @pytest.fixture(scope="session", name=name)
    def declare_need():
        """Give the requesting tests the marker of this service."""

    globals()[name] = declare_need


for _service in SERVICES:
    _define_fixture(f"needs_{_service}")


def pytest_addoption(parser):
    parser.addoption("--require-services", action="store_true", help="fail instead of skipping if a service is missing")


def pytest_configure(config):
    add_server_directories()
    for name, service in SERVICES.items():
        config.addinivalue_line("markers", f"{name}: needs {service.description}")


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item):
    for fixture in item.fixturenames:
        if fixture.startswith("needs_") and fixture.removeprefix("needs_") in SERVICES:
            item.add_marker(fixture.removeprefix("needs_"))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    for name in list_services(item):
        if obstacle := _prepare_service(name, item.config.rootpath):
            if item.config.getoption("require_services"):
                pytest.fail(obstacle, pytrace=False)
            pytest.skip(obstacle)


def list_services(item):
    return sorted({mark.name for mark in item.iter_markers()} & SERVICES.keys())


@functools.cache
def _prepare_service(name, project):
    """Install a service if that needs no privileges. Return the reason why it cannot be used, if there is one."""
    service = SERVICES[name]
    if service.installer is not None and not service.list_missing_packages():
        done = subprocess.run([project / service.installer], capture_output=True, text=True, check=False)
        if done.returncode:
            return done.stderr.strip() or f"{service.installer} failed"
    return service.find_obstacle()
