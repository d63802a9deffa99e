"""Public endpoints: the signed settings, the join page, its wheel, and the handover to a restored root."""

from __future__ import annotations

import asyncio
import html
from typing import Final

from aiohttp import web

from rendezvous.api.bootstrap import RootIdentity
from rendezvous.api.http.request import Call, CustomResponse, Empty, Posted
from rendezvous.api.installer.scripts import build_line
from rendezvous.api.resources import ApiServer
from rendezvous.api.spec.docs_page import page
from rendezvous.api.wheel import Wheel, load_wheel
from swarm.errors import MalformedInput, UntrustedSettings
from swarm.installer.line import Shell
from swarm.model import Refusal, RefusalCode
from swarm.protocol.signing import JoinLink, format_join_link, verify_settings
from swarm.system.process.extras import format_uv_install
from swarm.system.text import shell
from swarm.wire import SignedSettings

#: Time for which clients may cache ``/settings``.
CACHE_S: Final = 30.0
#: These pages load only the root's own stylesheet and script.
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; form-action 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
}
WHEEL_TYPE: Final = "application/zip"
_ENVIRONMENT: Final = "~/swarm-env"
_ACTIVATE: Final = f"source {_ENVIRONMENT}/bin/activate"


async def join(server: ApiServer, call: Call) -> web.Response:
    """Show instructions for using a join link."""
    charter = server.publisher.charter
    if link := format_open_link(charter):
        source = f"This swarm is open to anyone, so you can <a href='{html.escape(link)}'>use its public link</a>."
    else:
        source = "The swarm's operator can create one with <code>swarm-root invite</code>."
    body = (
        f"<p>Run a worker for the task swarm <b>{html.escape(charter.name)}</b>.</p>"
        "<p id='placeholder' class='warning'>Replace <code>LINK</code> with the full join link, including the part "
        f"after <code>#</code>. {source}</p>"
        f"{await render_join_steps(charter, None)}"
        f"{_render_owner_steps()}"
        "<script src='static/any/copy.js'></script>"
    )
    return web.Response(text=page("Join the swarm", body), content_type="text/html", headers=HEADERS)


def format_open_link(charter: RootIdentity) -> str | None:
    """Return the join link of an open swarm, or else None. It is relative, so that it reveals no address."""
    if charter.admission != "open":
        return None
    return format_join_link(JoinLink(url=".", key_id=charter.key_id, self_certified=charter.self_certified))


async def render_join_steps(charter: RootIdentity, link: str | None) -> str:
    """Return the HTML of the commands that start a worker. Without a link, ``copy.js`` fills in the page's URL."""
    install = _format_install_command(charter, await asyncio.to_thread(load_wheel))
    worker = f"swarm-worker {shell.quote(link)}" if link else "swarm-worker 'LINK'"
    url = charter.root_urls[0]
    lines = {kind: await asyncio.to_thread(build_line, kind, url, link or "LINK") for kind in Shell}
    return f"""<ul class='steps' data-root='{html.escape(url)}'>
<li><b>{Shell.SH.systems}.</b> This line installs and starts a worker. It needs no Python and no root privileges.
{_render_command("line-sh", lines[Shell.SH])}</li>
<li><b>{Shell.POWERSHELL.systems}.</b>
{_render_command("line-ps1", lines[Shell.POWERSHELL])}</li>
<li><b>Trust.</b> It installs the root's own copy of Task swarm, so continue only if you trust its operator. Every
download is checked against the digest in the line.</li>
<li><b>Options.</b> By default, the worker only fetches web pages. Options go at the end of the line.
<code>--service</code> keeps the worker running in the background. <code>--accept-code</code> lets the requesters whom
the operator has approved run their own Python code on this machine, in a sandbox without your files or network. It
needs Linux and the <code>bubblewrap</code> package (<code>sudo apt-get install bubblewrap</code>).</li>
</ul>
<h2>Installing with uv instead</h2><ol class='steps'>
<li>Install <a href='https://docs.astral.sh/uv/getting-started/installation/'>uv</a>, and then Task swarm with all
of its commands:
{_render_command("install", install)}</li>
<li>Start the worker. In a new terminal, first run <code>{_ACTIVATE}</code>.
{_render_command("join", f"{worker} --accept-code")}
<p>To run only the functions in your own copy of a module, such as <code>words.py</code>, use this instead:</p>
{_render_command("join-tasks", f"{worker} --tasks words")}</li>
</ol>"""


def _render_owner_steps() -> str:
    options = "--cores 2 --max-memory 4GB --max-disk 5GB --monthly-traffic 50GB"
    return f"""<h2>Managing the worker</h2>
<p>The line does not change your <code>PATH</code>. It puts <code>swarm-worker</code> in
<code>~/.local/share/task-swarm/worker-program</code>, or below <code>%LOCALAPPDATA%</code> on Windows.</p>
<ul class='steps'>
<li><b>Limits.</b> By default, the worker uses every core at low priority, and up to 10 GB of disk. Sent code gets half
of the memory. To lend less:
{_render_command("limits", f"swarm-worker 'LINK' {options}")}
<p>With <code>--crawl off</code>, it fetches no web pages. <code>swarm-worker status</code> shows what is running, and
for whom. If the swarm pays, <code>--min-wage 0.001eth</code> sets the lowest reward per core-hour.</p></li>
<li><b>The service.</b> To keep it running in the background, stop it with Ctrl-C, and pass the same options to:
{_render_command("service", "swarm-worker install-service 'LINK'")}</li>
<li><b>Pausing.</b> This frees the machine at once, until you run <code>swarm-worker resume</code>. Without
<code>--now</code>, running tasks finish first.
{_render_command("pause", "swarm-worker pause --now")}</li>
<li><b>Upgrading.</b> Stop the worker unless it is a service, and run this page's current line. The worker keeps its
keys. It also keeps its options, unless you add any: those replace all of them.</li>
<li><b>Removal.</b> This removes what the line has installed. It keeps the worker's keys, and warns if they hold ether:
{_render_command("remove", "swarm-worker uninstall")}
<p>If you installed with uv, repeat that step to upgrade, and delete <code>{_ENVIRONMENT}</code> to remove it.</p></li>
</ul>"""


def _format_install_command(charter: RootIdentity, wheel: Wheel) -> str:
    """Return the commands that install the wheel. ``uv pip`` checks the URL's digest, whereas ``uv tool`` does not."""
    url = charter.root_urls[0]
    # Without this option, uv keeps an installation of the same version, even if the digest has changed.
    arguments = ["--reinstall-package", "task-swarm"]
    if charter.self_certified:  # uv cannot verify the certificate
        arguments += ["--allow-insecure-host", url]
    arguments.append(f"{url}/wheels/{wheel.name}#sha256={wheel.sha256}")
    create = f"uv venv --allow-existing --python 3.13 {_ENVIRONMENT}"
    return f"{create} &&\n{_ACTIVATE} &&\n{format_uv_install(*arguments)}"


def _render_command(name: str, command: str) -> str:
    return (
        f"<div class='copyable'><code id='{name}'>{html.escape(command)}</code>"
        f"<button type='button' aria-describedby='{name}' hidden>Copy</button></div>"
    )


async def download_wheel(server: ApiServer, call: Call) -> web.Response | Refusal:
    """Download the root's own version of Task swarm.

    The page at ``/join`` shows the file name and its digest.
    """
    wheel = await asyncio.to_thread(load_wheel)
    if call.path("wheel") != wheel.name:
        return Refusal(RefusalCode.NOT_FOUND, f"this root serves only {wheel.name}; see /join")
    return web.Response(body=wheel.content, content_type=WHEEL_TYPE, headers={"Cache-Control": "no-store"})


async def settings(server: ApiServer, call: Call) -> CustomResponse[SignedSettings]:
    """Get the swarm's signed settings.

    The settings contain everything that a worker needs to join. The response has a ``signature`` field next to
    ``data``.
    """
    return CustomResponse(
        value=server.publisher.signed(), headers={"Cache-Control": f"public, max-age={CACHE_S:.0f}"}, enveloped=True
    )


async def successor(server: ApiServer, call: Posted[SignedSettings]) -> Empty | Refusal:
    """Notify an outdated root that a restored root has replaced it.

    Send the new root's signed settings. If they are signed with the same key and have a higher term, this root shuts
    down.
    """
    try:
        verified, _ = verify_settings(call.raw, key_id=server.publisher.key_id)
    except (MalformedInput, UntrustedSettings) as exc:
        return Refusal(RefusalCode.SIGNATURE_INVALID, str(exc))
    swarm, charter = verified.swarm, server.publisher.charter
    if swarm.network_id != charter.network_id or swarm.term <= charter.term:
        return Refusal(
            RefusalCode.WRONG_STATUS, "these settings are not from a more recently restored root of this swarm"
        )
    server.step_down(next(iter(swarm.doors), "an unknown URL"), term=swarm.term)
    return Empty()
