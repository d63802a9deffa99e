"""The ``swarm-root`` command.

Commands import slow modules lazily to keep ``--help`` fast. Errors are printed as a message and a hint, and tracebacks
go to the debug log.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import re
import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import attrs
import click

from rendezvous.commands.base import (
    ENV_PREFIX,
    Overrides,
    apply,
    check_owner_name,
    duration_of,
    find_data_directory,
    get_applications,
    get_overrides,
    options,
    print_text,
    read_ledger,
    warn_unknown_owner,
)
from rendezvous.commands.help import OPTION_SECTIONS, Sections
from rendezvous.commands.location import add_location, add_location_to_log, name_location
from rendezvous.ledger.policy.recovery import RecoveryWaits
from rendezvous.settings import RootSettings
from swarm import __version__
from swarm.client.address import add_key_id, split_key_id
from swarm.errors import ConfigurationError, DirectoryLocked, SwarmError, UnreachableError
from swarm.model import Role
from swarm.system.net.plain_http import to_https
from swarm.system.net.urls import is_this_machine
from swarm.system.process.command_line import EXIT_USAGE, Command, warn_about_comments
from swarm.system.process.command_line import run as run_program
from swarm.system.process.fast_import import KECCAK_BACKEND, configure_process, import_lean
from swarm.system.process.outlets import guard_output
from swarm.system.process.settings import bytes_size
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from rendezvous.application import RootApplication
    from rendezvous.commands.display import RootDisplay
    from rendezvous.root import Ready

EXIT_UNREACHABLE: Final = 3
EXIT_LOCKED: Final = 6
EXIT_ERROR: Final = 1


def main(*, recovery_waits: RecoveryWaits | None = None, applications: Sequence[RootApplication] | None = None) -> None:
    """Run ``swarm-root`` as a console script."""
    configure_process()
    sys.exit(run(sys.argv[1:], recovery_waits=recovery_waits, applications=applications))


def run(
    arguments: list[str],
    *,
    recovery_waits: RecoveryWaits | None = None,
    applications: Sequence[RootApplication] | None = None,
) -> int:
    """Run a command line and print any error.

    Args:
        arguments: The command line, without the program's name.
        recovery_waits: Replaces the default waits of a root's recovery.
        applications: Replaces the table of the applications that a root runs.

    Returns:
        The exit code: 0 on success, 2 for a usage or configuration error, 3 if a service is unreachable, 6 if the data
            directory is locked, and 1 for other errors.
    """
    overrides = Overrides(recovery_waits, applications)
    return run_program(
        cli, arguments, program="swarm-root", explain=lambda exc: (exc.hint, _exit_code(exc)), obj=overrides
    )


def _exit_code(exc: SwarmError) -> int:
    if isinstance(exc, DirectoryLocked):
        return EXIT_LOCKED
    if isinstance(exc, UnreachableError):
        return EXIT_UNREACHABLE
    return EXIT_USAGE if isinstance(exc, ConfigurationError) else EXIT_ERROR


#: The interpreter's thread switch interval. The ledger writer releases the GIL for each of about 16 statements per
#: batch, and at the default of 5 ms it waits for the busy event loop every time. On a loaded machine, this value gives
#: 1.1 to 2.7 times the throughput for single tasks.
SWITCH_INTERVAL_S: Final = 0.0005
#: A second signal within this time is ignored, because both the terminal and a parent process may forward one Ctrl-C.
SIGNAL_DEBOUNCE_S: Final = 1.0


@click.group(
    cls=Sections,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog="Get started with 'swarm-root run'. See each command's --help for examples.",
)
@click.version_option(__version__, message="%(version)s")
def cli() -> None:
    """Run and manage a swarm's root: its API server and ledger."""


@cli.command(
    examples=[
        ("create a swarm in the default data directory", "swarm-root init --name pages"),
        (
            "add a second root, using swarm.key and swarm.json from ./first",
            "swarm-root init --data /srv/two --swarm-of ./first",
        ),
    ],
)
@click.option(
    "--swarm-of",
    type=click.Path(path_type=Path),
    help="Add a root to an existing swarm. PATH is a directory that contains its swarm.key and swarm.json.",
)
@options("data", "name")
def init(settings: RootSettings, swarm_of: Path | None) -> None:
    """Create a data directory and a swarm key.

    This step is optional: `run` creates both if needed. With --swarm-of, the key is copied from another root. The roots
    of a swarm must share one PostgreSQL ledger, and one S3 bucket or Kubo node.
    """
    from rendezvous.directory import adopt_swarm, open_directory
    from swarm.protocol.signing import peer_id_from_seed

    if swarm_of is not None:
        adopt_swarm(settings.data, swarm_of)
    with open_directory(settings.data, name=settings.name) as directory:
        print_text(f"swarm {directory.swarm.name} is in {directory.path}, key ID {peer_id_from_seed(directory.seed)}")
        print_text("back up swarm.key: the swarm cannot be recovered without it")


@cli.command(
    name="run",
    option_sections=OPTION_SECTIONS,
    common_options="--share --bind --public-url --name --data --ledger --max-disk --retention --host-rate "
    "--contact --allow-private --ipfs",
    examples=[
        ("run a swarm on this machine only", "swarm-root run"),
        ("let invited machines on the local network join", "swarm-root run --share"),
        (
            "run behind a reverse proxy on this machine",
            "swarm-root run --public-url https://root.example --trusted-proxy 127.0.0.1",
        ),
        (
            "read tasks from Redis, added with: LPUSH pages https://example.com/",
            "swarm-root run --intake 'redis://127.0.0.1:6379/0?queue=pages'",
        ),
        (
            "read scrapy-redis start URLs as alice, without deduplication",
            "swarm-root run --intake 'redis://localhost?queue=news:start_urls&owner=alice&dedupe=off'",
        ),
        ("share rate limits with other crawlers", "swarm-root run --pacing redis://127.0.0.1:6379/0"),
        ("pay workers (after swarm-root contract deploy)", "swarm-root run --rpc http://127.0.0.1:8545"),
    ],
)
@click.option(
    "--share",
    is_flag=True,
    help="Listen on all interfaces, and print a join link that works on the local network. Traffic is encrypted, and "
    "workers need an invite.",
)
@options()
@guard_output()
def run_root(settings: RootSettings, share: bool = False) -> None:
    """Start the root.

    SIGINT or SIGTERM shuts it down gracefully. A second signal stops it immediately.
    """
    import_lean("aiohttp", "structlog", KECCAK_BACKEND, "rendezvous.root")
    from rendezvous.commands.display import RootDisplay
    from swarm.system.process.logs import configure, configure_screen
    from swarm.system.process.screen import open_screen

    warn_about_comments(RootSettings, ENV_PREFIX)
    if share:
        settings = _apply_sharing(settings)
    display = None
    if screen := click.get_current_context().with_resource(open_screen(sys.stdout)):
        display = RootDisplay(screen, locate=partial(add_location, settings))
        configure_screen(screen, display.describe, level=settings.log_level)
    else:
        configure(level=settings.log_level)
    add_location_to_log(settings)
    if waits := get_overrides().recovery_waits:
        settings = attrs.evolve(settings, recovery_waits=waits)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    with asyncio.Runner(loop_factory=_uvloop_factory()) as runner:
        try:
            runner.run(_run(settings, get_applications(), display))
        except SwarmError as exc:
            exc.hint = exc.hint and add_location(settings, exc.hint)
            raise


def _apply_sharing(settings: RootSettings) -> RootSettings:
    """Return the settings for ``--share``, and warn if they replace an address that the operator has set."""
    shared = settings.with_sharing()
    variable = f"{ENV_PREFIX}BIND"
    has_option = bool(click.get_current_context().params["bind"])
    if shared.bind != settings.bind and (has_option or os.environ.get(variable)):
        source = "--bind" if has_option else variable
        print_text(
            f"warning: --share ignores the address {settings.bind.host} in {source}, and listens on all interfaces "
            f"({shared.bind}); omit --share to accept connections only from this machine",
            err=True,
        )
    return shared


def _uvloop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return the factory of the faster uvloop event loop if it is installed, or None for the default loop."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


async def _run(settings: RootSettings, applications: Sequence[RootApplication], display: RootDisplay | None) -> None:
    import msgspec

    from rendezvous.api.installer.scripts import describe_lines
    from rendezvous.api.tls import find_certificate_key
    from rendezvous.api.wheel import load_wheel
    from rendezvous.commands.last_start import save_options
    from rendezvous.root import serve
    from swarm.system.files.atomic import write_private
    from swarm.system.process.sd_notify import notify_ready

    stop = asyncio.Event()
    loop = asyncio.get_running_loop()

    def request_stop() -> None:
        stop.set()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.remove_signal_handler(number)
            signal.signal(number, _force_exit_handler(time.monotonic() + SIGNAL_DEBOUNCE_S))
        if display is None:
            print_text("stopping; press Ctrl-C again to exit immediately", err=True)
        else:
            display.show_stopping()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, request_stop)

    def ready(info: Ready) -> None:
        save_options(settings.data, click.get_current_context().params, os.environ)
        login = _create_profile(info, os.environ, key_id=find_certificate_key(find_data_directory(settings)))
        link_hint = _suggest_sharing(settings, info)
        lines = describe_lines(info.join_link) if link_hint is None else []
        if display is None:
            _print_ready(settings, info, link_hint=link_hint, login_note=login, install_lines=lines)
        else:
            display.show_ready(
                info,
                link_hint=link_hint,
                login_note=login,
                install_lines=lines,
                has_public_status=settings.public_status,
            )
        if settings.ready_file is not None:
            write_private(settings.ready_file, msgspec.json.encode(info) + b"\n")  # the join link is a secret
        notify_ready()
        # Exclude long-lived start-up objects from garbage collection. Scanning them blocks all threads for 135 ms.
        gc.freeze()

    try:
        if not is_this_machine(urlsplit(settings.url).hostname or ""):
            await asyncio.to_thread(load_wheel)  # ready() needs its digest, and must not block the API
        await serve(settings, applications, ready=ready, stop=stop, watch=display.watch if display else None)
    finally:  # uvloop leaves the handlers installed, which would swallow Ctrl-C in the calling program
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.remove_signal_handler(number)


def _suggest_sharing(settings: RootSettings, info: Ready) -> str | None:
    """Return the remedy for a join link that works only on this machine, or None if it works elsewhere."""
    if settings.lacks_public_url:
        return "add --share, or set --public-url to the URL at which workers can reach the root"
    return "add --share to let other machines join" if is_this_machine(urlsplit(info.door).hostname or "") else None


def _print_ready(
    settings: RootSettings, info: Ready, *, link_hint: str | None, login_note: str | None, install_lines: Sequence[str]
) -> None:
    """Print the start-up summary to a pipe or a file."""
    print_text(f"the root is running at {info.door}; the operator key is in {info.operator_key_file}")
    for label, description in info.components.describe():
        print_text(f"{label}: {description}")
    print_text(add_location(settings, "for a login link to its dashboard, run: swarm-root dashboard"))
    if settings.public_status:
        print_text(f"its public status is at {info.door}/status")
    print_text(f"workers join with: swarm-worker '{info.join_link}'")
    print_text(f"to also run the code that programs send: swarm-worker '{info.join_link}' --accept-code")
    for line in install_lines:
        click.echo(line)
    if link_hint is not None and settings.lacks_public_url:
        _warn_local_link(link_hint)
    elif link_hint is not None:
        print_text(f"this link works only on this machine; {link_hint}")
    if login_note is not None:
        click.echo(login_note)
    sys.stdout.flush()


def _warn_local_link(hint: str) -> None:
    print_text(f"warning: this link works only on this machine: {hint}", err=True)


def _force_exit_handler(earliest: float) -> Callable[[int, Any], None]:
    """Return a signal handler that exits immediately. Everything acknowledged is already committed to the ledger."""

    def force_exit(number: int, _frame: Any) -> None:
        if time.monotonic() >= earliest:
            os._exit(128 + number)

    return force_exit


def _create_profile(info: Any, environment: Mapping[str, str], *, key_id: str | None) -> str | None:
    """Log the local user in unless a profile already exists. Return a message to print, if any."""
    import msgspec

    from swarm.client.profile import profile_path

    path = profile_path(environment)
    key = Path(info.operator_key_file).read_text().strip()
    url = add_key_id(info.local_url or info.door, key_id)
    body = msgspec.json.encode({"url": url, "key": key})
    try:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        login = shlex.join(["swarm", "login", url, "--key-file", str(info.operator_key_file)])
        with contextlib.suppress(OSError):
            saved = path.read_text(errors="replace")
            if key not in saved:
                return f"the swarm command is logged in with another key; to use this root, run: {login}"
            urls = [url, add_key_id(info.door, key_id)]
            if key_id is not None:
                urls.append(add_key_id(to_https(info.local_url or info.door), key_id))
            if not any(f'"{known}"' in saved for known in urls):
                return f"the swarm command is logged in to this root at another URL; to update it, run: {login}"
        return None
    except OSError:  # the root does not need a writable home directory
        return None
    with open(descriptor, "wb") as file:
        file.write(msgspec.json.format(body) + b"\n")
    return f"the swarm command is now logged in to this root (saved in {path})"


@cli.command(
    examples=[
        ("invite one worker; valid for a week", "swarm-root invite"),
        ("invite 50 workers; valid for a day", "swarm-root invite --uses 50 --expires-in 1d"),
        ("invite a worker that runs requesters' code", "swarm-root invite --compute"),
        ("invite a worker that may run jobs with credentials", "swarm-root invite --trusted"),
    ],
)
@options("data", "ledger")
@click.option(
    "--uses",
    type=click.IntRange(1, 1_000_000),
    default=1,
    show_default=True,
    help="Number of workers that can use the link.",
)
@click.option("--expires-in", metavar="TIME", default="7d", show_default=True, help="Time until the link expires.")
@click.option("--url", metavar="URL", help="The root's URL.  [default: its last known URL]")
@click.option(
    "--trusted",
    is_flag=True,
    help="Trust the one worker that uses the link to run private jobs and to settle spot checks.",
)
@click.option(
    "--compute",
    is_flag=True,
    help="Add --accept-code --crawl off to the worker's line, here and on the link's page. Such a worker needs Linux.",
)
def invite(
    settings: RootSettings, *, uses: int, expires_in: str, url: str | None, trusted: bool = False, compute: bool = False
) -> None:
    """Create a join link for workers.

    This works whether or not the root is running. Only the link goes to stdout. The lines that install a worker on
    another machine go to stderr.
    """
    from rendezvous.api.http.auth import new_invite
    from rendezvous.api.tls import find_certificate_key
    from rendezvous.ledger.trust import format_invite_id
    from rendezvous.wiring import OPERATOR, new_trusted_invite
    from swarm.protocol.signing import JoinLink, format_join_link, peer_id_from_seed

    if trusted and uses != 1:
        raise ConfigurationError("a trusted invite admits only one worker", hint="create one for each worker")
    directory = find_data_directory(settings)
    root_url = url or directory.swarm.url
    if root_url is None:
        raise ConfigurationError("the root's URL is unknown because it has never run", hint="pass --url")
    valid_s = duration_of(expires_in, "--expires-in")
    secret, op = (
        new_trusted_invite(expires_in_s=valid_s, is_compute=compute)
        if trusted
        else new_invite(uses=uses, expires_in_s=valid_s, who=OPERATOR, is_compute=compute)
    )
    apply(settings, op)
    root_url = split_key_id(root_url)[0]
    is_self_certified = find_certificate_key(directory) is not None
    link = JoinLink(
        url=to_https(root_url) if is_self_certified else root_url,
        invite=secret,
        key_id=peer_id_from_seed(directory.seed),
        self_certified=is_self_certified,
    )
    click.echo(format_join_link(link))
    if trusted:
        command = add_location(settings, f"swarm-root trust revoke {format_invite_id(op.digest)}")
        print_text(f"to revoke this trust, run: {command}", err=True)
    is_local = is_this_machine(urlsplit(root_url).hostname or "")
    for paragraph in _describe_start(format_join_link(link), is_local=is_local, is_compute=compute):
        click.echo(paragraph, err=True)
    if is_local and url is None:
        _warn_local_link("run the root with --share or --public-url, or pass --url")


def _describe_start(link: str, *, is_local: bool, is_compute: bool) -> list[str]:
    """Return the paragraphs that show how to start an invited worker. The root's own machine needs no installation."""
    from rendezvous.api.installer.scripts import build_line, describe_lines
    from rendezvous.api.join_page import COMPUTE_OPTIONS
    from swarm.installer.line import Shell
    from swarm.protocol.signing import parse_join_link

    if not is_compute:
        return [] if is_local else describe_lines(link)
    allow = "To let a requester send code, run:\n  swarm-root code allow NAME"
    if is_local:
        command = shlex.join(["swarm-worker", link])
        return [f"To start a worker that runs code, run:\n  {command} {COMPUTE_OPTIONS}", allow]
    line = build_line(Shell.SH, parse_join_link(link).url, link)
    return [f"To install and start a worker that runs code, on Linux only, run:\n  {line} {COMPUTE_OPTIONS}", allow]


@cli.group()
def keys() -> None:
    """Manage API keys for requesters and operators.

    These commands work whether or not the root is running.
    """


@keys.command(
    name="add",
    examples=[
        ("create a key for alice", "swarm-root keys add requester alice"),
        ("also let her spend up to 0.5 ETH", "swarm-root keys add requester alice --allowance 0.5eth"),
        ("also let her send code to workers", "swarm-root keys add requester alice --allow-code"),
        ("add an operator", "swarm-root keys add operator bob"),
    ],
)
@click.argument("role", type=click.Choice(["requester", "operator"]))
@click.argument("name")
@click.option("--allowance", metavar="AMOUNT", help="Total that the requester may spend on rewards, such as 0.5eth.")
@click.option("--allow-code", is_flag=True, help="Also allow NAME to send code, like 'swarm-root code allow NAME'.")
@options("data", "ledger")
def add_key(settings: RootSettings, role: str, name: str, allowance: str | None, allow_code: bool = False) -> None:
    """Create an API key and print it.

    The key is shown only once. It replaces NAME's previous key for this role. NAME keeps any existing allowance,
    and any permission to send code.
    """
    from rendezvous.api.http.auth import digest_of, new_key
    from rendezvous.api.tls import find_certificate_key
    from rendezvous.apps.functions.ledger.code_senders import AllowCode
    from rendezvous.ledger.models.admin_ops import PutKey, SetAllowance
    from rendezvous.ledger.models.ops import Op
    from rendezvous.wiring import OPERATOR
    from swarm.eth.amounts import parse_wei

    check_owner_name(name)
    directory = find_data_directory(settings)
    key = new_key(Role(role))
    ops: list[Op] = []
    if allowance is not None:
        if role != Role.REQUESTER:
            raise ConfigurationError("operators do not need an allowance", hint="remove --allowance")
        ops.append(SetAllowance(owner=name, amount_wei=parse_wei(allowance)))
    if allow_code:
        ops.append(AllowCode(owner=name, who=OPERATOR))
    replaced = apply(settings, *ops, PutKey(digest=digest_of(key), role=Role(role), owner=name))
    click.echo(key)
    print_text(f"created a key for {role} {name} in {name_location(settings)}; it will not be shown again", err=True)
    if allow_code:
        print_text(f"{name} may send code to workers that have --accept-code", err=True)
    if replaced:
        print_text(f"the previous key of {role} {name} is revoked", err=True)
    if key_id := find_certificate_key(directory):
        click.echo(f"to use the key, run: swarm login '{directory.swarm.url}#{key_id}'", err=True)


class _SignedAmountCommand(Command):
    """A command that accepts a negative amount, which it gets with a leading space."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" not in args:  # click would read -0.01eth as a run of short options
            args = [f" {word}" if re.match(r"-[\d.]", word) else word for word in args]
        return super().parse_args(ctx, args)


@keys.command(
    name="allowance",
    cls=_SignedAmountCommand,
    examples=[
        ("show alice's allowance and spending", "swarm-root keys allowance alice"),
        ("raise it by 0.5 ETH", "swarm-root keys allowance alice +0.5eth"),
        ("let her tasks use up to 0.02 ETH of gas a day", "swarm-root keys allowance alice --gas 0.02eth"),
    ],
)
@click.argument("name")
@click.argument("amount", required=False, type=str.strip)
@click.option("--gas", metavar="AMOUNT", help="Gas that NAME's tasks may use in a day, however small the allowance.")
@options("data", "ledger")
def change_allowance(settings: RootSettings, name: str, amount: str | None, gas: str | None = None) -> None:
    """Show or change a requester's spending limit.

    AMOUNT sets (0.5eth), raises (+0.5eth) or lowers (-0.5eth) the total that NAME may spend on rewards. Lowering it
    does not affect rewards that are already spent or reserved.

    The daily gas for NAME's tasks is limited to the larger of the allowance and --gas, which starts at 0.005eth.
    """
    from rendezvous.ledger.models.admin_ops import SetAllowance
    from swarm.eth.amounts import parse_wei, show_wei

    find_data_directory(settings)
    sign, digits = (amount[0], amount[1:]) if amount and amount[0] in "+-" else ("", amount)
    change_wei = parse_wei(digits) if digits else 0
    view = apply(
        settings,
        SetAllowance(
            owner=name,
            amount_wei=-change_wei if sign == "-" else change_wei,
            relative=bool(sign) or amount is None,
            gas_wei=None if gas is None else parse_wei(gas),
        ),
    )
    amounts = (show_wei(view.granted_wei), show_wei(view.spent_wei), show_wei(view.left_wei))
    print_text("{}\tallowance {}\tspent or reserved {}\tleft {}".format(name, *amounts))
    print_text(f"the gas for {name}'s tasks is limited to {show_wei(view.daily_gas_wei)} a day", err=True)
    warn_unknown_owner(settings, name)


@keys.command(
    name="storage",
    examples=[
        ("show how much alice stores, and her limit", "swarm-root keys storage alice"),
        ("limit her to 50 GB", "swarm-root keys storage alice 50GB"),
        ("remove the limit", "swarm-root keys storage alice unlimited"),
    ],
)
@click.argument("name")
@click.argument("size", required=False)
@options("data", "ledger")
def change_storage_limit(settings: RootSettings, name: str, size: str | None) -> None:
    """Show or change a requester's storage limit.

    SIZE limits NAME's tasks, inputs and results. At the limit, uploads and submissions are rejected until NAME
    deletes jobs. Tasks that were already submitted still run. There is no limit by default.
    """
    from rendezvous.ledger.state.storage_limits import SetStorageLimit
    from swarm.system.text.sizes import format_bytes

    find_data_directory(settings)
    if size is not None:
        apply(settings, SetStorageLimit(owner=name, limit_bytes=_parse_storage_limit(size)))
    limit = read_ledger(settings, lambda reader: reader.find_storage_limit(name))
    if limit is None:
        used_bytes = read_ledger(settings, lambda reader: reader.measure_storage(name))
        print_text(f"{name}\tstored {format_bytes(used_bytes)}\tunlimited")
    else:
        print_text(f"{name}\tstored {format_bytes(limit.used_bytes)}\tlimit {format_bytes(limit.limit_bytes)}")
    warn_unknown_owner(settings, name)


def _parse_storage_limit(size: str) -> int | None:
    if size == "unlimited":
        return None
    with contextlib.suppress(ValueError, OverflowError):
        if (limit_bytes := bytes_size(size)) <= sys.maxsize:  # the ledger stores 64-bit integers
            return limit_bytes
    raise ConfigurationError(f"{size!r} is not a valid size", hint="pass a size such as 500MB or 10GiB, or 'unlimited'")


@keys.command(
    name="cores",
    examples=[
        ("let alice's calls hold at most 8 cores", "swarm-root keys cores alice 8"),
        ("remove the limit", "swarm-root keys cores alice unlimited"),
    ],
)
@click.argument("name")
@click.argument("cores", required=False)
@options("data", "ledger")
def change_core_limit(settings: RootSettings, name: str, cores: str | None) -> None:
    """Show or change a requester's limit on cores.

    CORES limits the cores that NAME's function calls hold at once, even while others are idle. Running calls are not
    interrupted. There is no limit by default.
    """
    from rendezvous.ledger.core_limits import SetCoreLimit

    find_data_directory(settings)
    if cores is not None:
        if not re.fullmatch(r"[1-9][0-9]{0,8}|unlimited", cores):
            raise ConfigurationError(f"{cores!r} is not a number of cores", hint="pass 1 or more, or 'unlimited'")
        apply(settings, SetCoreLimit(owner=name, max_cores=None if cores == "unlimited" else int(cores)))
    limit = read_ledger(settings, lambda reader: reader.list_core_limits()).get(name)
    print_text(f"{name}\tunlimited" if limit is None else f"{name}\tlimit {number_of(limit, 'core')}")
    warn_unknown_owner(settings, name)


@keys.command(name="list", examples=[("list all keys", "swarm-root keys list")])
@options("data", "ledger")
def list_keys(settings: RootSettings) -> None:
    """List the role, owner and status of each key.

    The keys themselves cannot be shown, because only their hashes are stored.
    """
    find_data_directory(settings)
    rows = read_ledger(settings, lambda reader: [(key, reader.is_suspended(key)) for key in reader.api_keys()])
    for key, is_suspended in rows:
        status = "suspended" if is_suspended else "active"
        print_text(f"{key.role}\t{key.owner}\t{'revoked' if key.revoked else status}")


@keys.command(name="revoke", examples=[("revoke alice's keys", 'swarm-root keys revoke alice --why "left the team"')])
@click.argument("name")
@click.option("--why", default="no reason given", show_default=True, help="Reason, for the owner and the audit log.")
@options("data", "ledger")
def revoke_keys(settings: RootSettings, name: str, why: str) -> None:
    """Revoke all of an owner's keys.

    NAME is a requester, an operator or a worker's address. This command writes to the ledger directly, so it also works
    while the root is stopped. A running root notices within seconds; `swarm-root revoke` takes effect immediately.
    """
    from rendezvous.ledger.models.admin_ops import Revoke
    from rendezvous.wiring import OPERATOR

    find_data_directory(settings)
    revoked = apply(settings, Revoke(owner=name, who=OPERATOR, why=why))
    if not revoked.keys and not revoked.workers:
        raise ConfigurationError(
            f"no keys found for {name} in {name_location(settings)}",
            hint=add_location(settings, "see: swarm-root keys list"),
        )
    requeued = f"; tasks requeued: {revoked.requeued}" if revoked.workers else ""
    print_text(f"keys revoked for {name} in {name_location(settings)}: {revoked.keys}{requeued}")


@cli.command(
    "gc",
    examples=[
        ("free disk space", "swarm-root gc"),
        ("include recent blocks (only safe if no uploads are in progress)", "swarm-root gc --min-age 1m"),
    ],
)
@options("data", "ledger", "ipfs", "ipfs_auth_file", "store")
@click.option("--min-age", metavar="TIME", default="1h", show_default=True, help="Delete only blocks older than this.")
def collect_blocks(settings: RootSettings, min_age: str) -> None:
    """Delete stored blocks that no result or input references."""
    from rendezvous.store.collect import collect
    from swarm.system.process.logs import configure_fallback

    configure_fallback("info")
    min_age_s = duration_of(min_age, "--min-age")
    deleted, freed_bytes = asyncio.run(collect(settings, find_data_directory(settings), min_age_s=min_age_s))
    print_text(f"deleted {deleted} blocks, {freed_bytes} bytes")


def _import_commands() -> Iterable[click.Command]:
    """Import the commands that are defined in other modules. ``run`` starts faster without them."""
    from rendezvous.commands import backup, operate
    from rendezvous.commands.channel import channel
    from rendezvous.commands.code import code
    from rendezvous.commands.contract import contract
    from rendezvous.commands.credit import credit
    from rendezvous.commands.ledger import migrate
    from rendezvous.commands.money import deposit, wallet, withdraw
    from rendezvous.commands.recovery import recovery
    from rendezvous.commands.trust import trust

    payments = (wallet, deposit, withdraw, contract, channel)
    return trust, code, credit, *payments, migrate, recovery, *backup.COMMANDS, *operate.COMMANDS


cli.import_commands = _import_commands
