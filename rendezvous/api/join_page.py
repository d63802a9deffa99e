"""The HTML of the instructions for joining. ``join.js`` adapts them to the link, which browsers do not send."""

from __future__ import annotations

import html
import shlex
from collections.abc import Sequence
from typing import Final

from rendezvous.api.bootstrap import RootIdentity
from rendezvous.api.installer.scripts import build_line
from rendezvous.api.invites import LinkState
from rendezvous.api.public_page import render_about
from rendezvous.api.spec.docs_page import page
from rendezvous.api.wheel import Wheel, load_wheel
from swarm.installer.line import Shell
from swarm.installer.python import WORKER_PYTHON
from swarm.protocol.signing import JoinLink, format_join_link
from swarm.system.text import shell

#: The options in the commands of an invite for computing.
COMPUTE_OPTIONS: Final = "--accept-code --crawl off"
_PLACEHOLDER: Final = "LINK"
_ENVIRONMENT: Final = "~/swarm-env"
_ACTIVATE: Final = f"source {_ENVIRONMENT}/bin/activate"
#: The line does not put this on the ``PATH``.
_PROGRAM: Final = "~/.local/share/task-swarm/worker-program/swarm-worker"
_WINDOWS_PROGRAM: Final = r'& "$env:LOCALAPPDATA\task-swarm\worker-program\swarm-worker.cmd"'
_ASK: Final = "Ask the swarm's operator for a new link."
_PROBLEMS: Final = {
    LinkState.DAMAGED: "This link is incomplete or damaged. Copy the whole link, and open it again.",
    LinkState.OTHER_SWARM: f"This link belongs to another swarm. {_ASK}",
    LinkState.NO_INVITE: f"This swarm requires an invite, and this link has none. {_ASK}",
    LinkState.ENDED: f"This invite is unknown, expired or used up, so no new worker can join with it. {_ASK}",
    LinkState.SUSPENDED: "This invite is suspended, because the swarm was restored from a backup. "
    "Ask the swarm's operator to confirm access.",
}


def format_open_link(charter: RootIdentity) -> str | None:
    """Return the join link of an open swarm, or else None. It is relative, so that it reveals no address."""
    if charter.admission != "open":
        return None
    return format_join_link(JoinLink(url=".", key_id=charter.key_id, self_certified=charter.self_certified))


def render_page(charter: RootIdentity, about: Sequence[str]) -> str:
    """Return the join page. The first call builds the wheel."""
    if link := format_open_link(charter):
        source = f"This swarm is open to anyone, so you can <a href='{html.escape(link)}'>use its public link</a>."
    else:
        source = "The swarm's operator can create one with <code>swarm-root invite</code>."
    problems = "".join(
        f"<p class='error' role='alert' data-state='{state}' hidden>{text}</p>" for state, text in _PROBLEMS.items()
    )
    body = f"""<div class='prose'>{problems}
<p id='joined' hidden>Has your worker already joined? <button type='button'>Show how to manage and upgrade it</button>
</p>
<p id='placeholder' class='warning'>Replace <code>{_PLACEHOLDER}</code> below with the full join link, including the
part after <code>#</code>. {source}</p>
<div id='instructions' data-root='{html.escape(charter.root_urls[0])}'>
{_render_instructions(charter, about, is_compute=False)}</div>
<template id='compute'>{_render_instructions(charter, about, is_compute=True)}</template></div>
<script src='static/any/copy.js'></script><script src='static/any/join.js'></script>"""
    return page(f"Join {charter.name}", body)


def _render_instructions(charter: RootIdentity, about: Sequence[str], *, is_compute: bool) -> str:
    parts = [_render_purpose(is_compute=is_compute)]
    if about:
        parts.append(f"<h2>About this project</h2>{render_about(about)}")
    parts += [
        "<h2>Starting the worker</h2>",
        "<p>This installs the operator's own copy of Task swarm, so continue only if you trust them.</p>",
    ]
    if charter.admission == "allowlist":
        parts.append("<p>This swarm admits only listed workers. Yours will print an address to send the operator.</p>")
    parts += [
        render_commands(charter, _PLACEHOLDER, is_compute=is_compute),
        _render_options(is_compute=is_compute),
        _render_management(is_compute=is_compute),
    ]
    return "".join(parts)


def _render_purpose(*, is_compute: bool) -> str:
    if is_compute:
        work = """<p><b>It runs other people's programs on your machine.</b> They come from the requesters whom the
swarm's operator has approved, and run in a sandbox without your files or network. The worker downloads their code, data
and packages, but takes no crawling tasks.</p>
<p>The operator and the swarm's other workers can see your IP address.</p>"""
    else:
        work = """<p><b>It fetches web pages over your internet connection</b>, for the swarm's requesters. It does not
run their programs.</p>
<p>The sites that it visits, the operator and the swarm's other workers can see your IP address.</p>"""
    return f"""<section id='purpose'><h2>What this worker will do</h2>{work}
<p id='trusted' hidden>This invite makes the worker trusted, so it also gets private jobs and their secrets.</p>
</section>"""


def render_commands(charter: RootIdentity, link: str, *, is_compute: bool) -> str:
    """Return the commands that install and start a worker. The first call builds the wheel."""
    url = charter.root_urls[0]
    options = f" {COMPUTE_OPTIONS}" if is_compute else ""
    if is_compute:
        systems = "Linux"
        windows = "<p>The sandbox needs Linux, so this line does not work on macOS or in PowerShell.</p>"
    else:
        systems = Shell.SH.systems
        windows = (
            f"<details><summary>{Shell.POWERSHELL.systems}</summary>"
            f"{_render_command('line-ps1', build_line(Shell.POWERSHELL, url, link))}</details>"
        )
    # join.js replaces the placeholder together with its quotes.
    quoted_link = f"'{link}'" if link == _PLACEHOLDER else shell.quote(link)
    return f"""<p>On <b>{systems}</b>, paste this line into a terminal. It needs no Python and no root privileges, and
checks every download against a digest.</p>
{_render_command("line-sh", build_line(Shell.SH, url, link) + options)}
{windows}
<details><summary>Installing with uv instead</summary>
<p>Install <a href='https://docs.astral.sh/uv/getting-started/installation/'>uv</a>, and then Task swarm with all of its
commands{", and your system's <code>bubblewrap</code> package" if is_compute else ""}:</p>
{_render_command("install", _format_install_command(charter, load_wheel()))}
<p>Start the worker. In a new terminal, first run <code>{_ACTIVATE}</code>.</p>
{_render_command("join", f"swarm-worker {quoted_link}{options}")}
<p>To upgrade, repeat the installation. To remove it, delete <code>{_ENVIRONMENT}</code>.</p></details>"""


def _render_options(*, is_compute: bool) -> str:
    if is_compute:
        limits = """<code>--cores 2 --max-memory 4GB --max-disk 5GB</code> lends less. By default, programs get every
core at low priority, half of the memory, and up to 10 GB of disk.</li>
<li><code>--min-wage 0.001eth</code> sets the lowest reward per core-hour, if the swarm pays."""
    else:
        limits = """<code>--bandwidth 20Mbit/s --monthly-traffic 50GB --max-disk 5GB</code> lends less. By default, the
worker uses any bandwidth, and up to 10 GB of disk.</li>
<li><code>--accept-code</code> also lets approved requesters run their programs, in a sandbox. It needs Linux."""
    return f"""<h2>Options</h2><p>Add any of these to the end of the line.</p><ul class='steps'>
<li><code>--service</code> keeps the worker running in the background. Otherwise, Ctrl-C stops it.</li>
<li><code>--credit "Your name"</code> lists your work under that name, if the swarm has a public status page.</li>
<li><code>--auto-update</code> installs the operator's new versions without asking. It is off by default. With it, you
trust the operator with future versions too.</li>
<li>{limits}</li></ul>"""


def _render_management(*, is_compute: bool) -> str:
    if is_compute:
        windows = ""
        upgrade = f"""The line's options replace all earlier ones, so add yours again, or delete
<code>{COMPUTE_OPTIONS}</code> to keep the options that the worker has."""
    else:
        windows = f" In PowerShell, the program is <code>{html.escape(_WINDOWS_PROGRAM)}</code>."
        upgrade = "It also keeps its options, unless you add any: those replace all of them."
    return f"""<h2>Managing the worker</h2>
<p>See what is running, and for whom:</p>
{_render_command("status", f"{_PROGRAM} status")}
<p>Free the machine at once, until you run the same program with <code>resume</code>:</p>
{_render_command("pause", f"{_PROGRAM} pause --now")}
<p>Remove what the line has installed. This keeps the worker's keys, and warns if they hold ether:</p>
{_render_command("remove", f"{_PROGRAM} uninstall")}
<p>If you have set <code>XDG_DATA_HOME</code>, use it in place of <code>~/.local/share</code>.{windows}</p>
<p>To upgrade, stop the worker unless it is a service, and run this page's current line. The worker keeps its keys.
{upgrade}</p>"""


def _format_install_command(charter: RootIdentity, wheel: Wheel) -> str:
    """Return the commands that install the wheel. ``uv pip`` checks the URL's digest, whereas ``uv tool`` does not."""
    url = charter.root_urls[0]
    # Without this option, uv keeps an installation of the same version, even if the digest has changed.
    arguments = ["--reinstall-package", "task-swarm"]
    if charter.self_certified:  # uv cannot verify the certificate
        arguments += ["--allow-insecure-host", url]
    arguments.append(f"{url}/wheels/{wheel.name}#sha256={wheel.sha256}")
    create = f"uv venv --allow-existing --python {WORKER_PYTHON} {_ENVIRONMENT}"
    return f"{create} &&\n{_ACTIVATE} &&\nuv pip install {shlex.join(arguments)}"


def _render_command(name: str, command: str) -> str:
    return (
        f"<div class='copyable'><code id='{name}'>{html.escape(command)}</code>"
        f"<button type='button' aria-describedby='{name}'>Copy</button></div>"
    )
