"""The entry point of the ``swarm-worker`` program.

trio and the cryptography libraries are imported only when the worker starts, to keep ``--help`` fast.
"""

from __future__ import annotations

import contextlib
import copy
import difflib
import json
import os
import pkgutil
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import click

from swarm import __version__
from swarm.apps.table import list_worker_applications
from swarm.cli.worker.options import (
    data_option,
    describe_options,
    has_default_data,
    has_options,
    keep_last_options,
    load_settings,
)
from swarm.errors import ApiError, DirectoryLocked, SwarmError, UnreachableError
from swarm.model import RefusalCode
from swarm.system.process.arguments import hide_arguments
from swarm.system.process.command_line import Command, HelpSections, run, setting_option, warn_about_comments
from swarm.system.process.fast_import import KECCAK_BACKEND, configure_process, import_lean
from swarm.system.process.init import fork_if_init
from swarm.system.process.outlets import guard_output
from swarm.system.process.restart import Restart
from swarm.system.process.settings import ENVIRONMENT_PREFIX, declared
from swarm.worker.settings import WorkerSettings

EXIT_DRAINED: Final = 0
EXIT_USAGE: Final = 2
EXIT_UNREACHABLE: Final = 3
EXIT_VERSION: Final = 4
EXIT_REVOKED: Final = 5
EXIT_LOCKED: Final = 6

EXIT_CODES: Final = {
    EXIT_DRAINED: "Clean shutdown: every task was finished or released.",
    EXIT_USAGE: "Invalid option or setting, or the swarm did not admit this worker.",
    EXIT_UNREACHABLE: "The root is unreachable (for wallet and redeem, the Ethereum node).",
    EXIT_VERSION: "The swarm does not support this version.",
    EXIT_REVOKED: "The worker's key was revoked.",
    EXIT_LOCKED: "Another process is using the data directory.",
}

#: The invite in a join link. It is followed by a dot and the key ID, unless the link was shortened.
_INVITE: Final = re.compile(rb"(?<=/join#)[\w-]+")
#: Implemented in ``swarm.cli.worker.money``, which is imported only to run one of them.
MONEY_COMMANDS: Final = {
    "wallet": "Show this worker's balance and unpaid earnings.",
    "redeem": "Redeem vouchers on chain, without the root.",
    "release": "Release the funds locked for this worker before it retires.",
    "withdraw": "Send this worker's ether to your wallet.",
}

COMMANDS: Final = {
    "status": "Show what this machine's worker is doing.",
    "pause": "Stop taking tasks; with --now, free the machine at once.",
    "resume": "Take tasks again.",
    "install-service": "Run this worker in the background, also after a reboot.",
    "remove-service": "Stop and remove that service.",
    "uninstall": "Remove a worker that the one-line installer has installed.",
    **MONEY_COMMANDS,
}
#: Each command's module is imported only to run it.
_COMMAND_PATHS: Final = {
    "status": "swarm.cli.worker.status:status",
    "pause": "swarm.cli.worker.pause:pause",
    "resume": "swarm.cli.worker.pause:resume",
    "install-service": f"{__name__}:install_service",
    "remove-service": f"{__name__}:remove_service",
    "uninstall": "swarm.cli.worker.uninstall:uninstall",
    **{name: f"swarm.cli.worker.money:{name}" for name in MONEY_COMMANDS},
}
#: The value of ``click.Context.obj`` for a worker of the local swarm, whose options no person chooses.
_LOCAL: Final = "local"

#: Options are identified by their ``WorkerSettings`` field names.
OPTION_SECTIONS: Final[HelpSections] = {
    "Functions": ("accept_code", "code_senders", "grants", "sandbox", "tasks", "processes"),
    "Worker": (
        "discover",
        "name",
        "credit",
        "data",
        "concurrency",
        "host_concurrency",
        "slots",
        "max_disk_bytes",
        "keep_results",
        "journal",
        "labels",
        "region",
        "ca_file",
        "grace_s",
        "auto_update",
        "update_delay_s",
    ),
    "Limits": (
        "cores",
        "max_memory_bytes",
        "bandwidth_bytes_per_s",
        "monthly_traffic_bytes",
        "hours",
        "allow_hosts",
        "deny_hosts",
        "min_reward_wei",
        "min_wage_wei",
    ),
    "Crawling": (
        "crawl",
        "contact",
        "allow_private",
        "allow_unresolved",
        "max_body_bytes",
        "max_file_bytes",
        "fetch_timeout_s",
        "site_ca_file",
    ),
    "Rendering": ("render", "browser", "render_tabs", "check_browser"),
    "Peer-to-peer network": ("p2p", "roots_only", "listen", "dht", "mdns", "psk", "serve_to"),
    "Payments": ("payout", "rpc", "max_unpaid"),
    "Monitoring": ("metrics_bind", "log_level"),
}


def _with_settings(command: Callable[..., None]) -> Callable[..., None]:
    for setting in reversed(declared(WorkerSettings)):
        command = setting_option(setting)(command)
    return command


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    common_options="--accept-code --tasks --cores --discover --name --data --max-disk --hours --payout --concurrency "
    "--bandwidth --render",
    tables={"Commands": COMMANDS, "Exit codes": EXIT_CODES},
    examples=[
        ("join a swarm, and run its programs", "swarm-worker 'https://root.example/join#INVITE.KEYID' --accept-code"),
        ("only fetch web pages", "swarm-worker LINK"),
        ("run the @swarm.task functions in words.py", "swarm-worker LINK --tasks words --processes 4"),
        ("rejoin the last swarm", "swarm-worker"),
        ("choose a swarm on the local network", "swarm-worker --discover"),
        (
            "limit resource use and identify yourself to sites",
            "swarm-worker LINK --concurrency 32 --max-disk 2GB --contact mailto:me@example.org",
        ),
        (
            "work at night, within a home connection's limits",
            "swarm-worker LINK --hours 22:00-07:00 --bandwidth 20Mbit/s --monthly-traffic 50GB",
        ),
        ("also render JavaScript pages in Chromium", "swarm-worker LINK --render on"),
        ("send rewards to your own wallet", "swarm-worker LINK --payout 0x71C7656EC7ab88b098defB751B7401B5f6d8976F"),
        ("run a second worker on this machine", "swarm-worker LINK --data ~/second-worker"),
        ("connect only to the root, not to peers", "swarm-worker LINK --p2p off"),
        ("keep a worker running, also after a reboot", "swarm-worker install-service LINK --accept-code"),
        ("follow the root's upgrades", "swarm-worker LINK --auto-update"),
        ("check on a running worker", "swarm-worker status"),
        ("show earnings", "swarm-worker wallet"),
    ],
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)
@click.argument("link", metavar="[LINK]", required=False)
@click.option(
    "--discover",
    is_flag=True,
    help="List the swarms on the local network and, on a terminal, ask which to join.",
)
@_with_settings
@click.version_option(__version__, prog_name="swarm-worker")
@guard_output()
def worker(link: str | None, discover: bool, **options: Any) -> None:
    """Lend this machine to a swarm. With --accept-code, it runs the calls of 'swarm python' programs in a sandbox.

    It also fetches web pages, and runs the installed functions that you name with --tasks.

    LINK is the join link from the swarm's operator. Pass - to read the link from stdin, which hides it from process
    listings. Without LINK, the worker rejoins its last swarm. On a terminal, it then also keeps the options of its last
    run, unless you give others.
    """
    if discover and link is not None:
        raise click.UsageError("--discover and LINK cannot be used together")
    if link is not None and (commands := difflib.get_close_matches(link, COMMANDS)):
        raise click.UsageError(f"{link} is not a join link; did you mean 'swarm-worker {commands[0]} [OPTIONS]'?")
    options = _recall_options(options, link, discover=discover)
    settings = load_settings(options)
    warn_about_comments(WorkerSettings, ENVIRONMENT_PREFIX)
    described = None
    if click.get_current_context().obj != _LOCAL:
        described = describe_options(settings, options, os.environ)
    _preload(settings)
    from swarm.cli.worker.display import WorkerDisplay, describe_worker_event
    from swarm.system.process.logs import configure, configure_screen
    from swarm.system.process.screen import open_screen
    from swarm.worker.start import check_platform, start

    check_platform(settings)
    if settings.runs_sent_code:
        import_lean("swarm.apps.functions.worker.executor")  # preload while waiting for the link
    say: Callable[[str], None] = click.echo
    show_status = None
    if screen := click.get_current_context().with_resource(open_screen(sys.stdout)):
        say, show_status = screen.say, WorkerDisplay(screen).show
        configure_screen(screen, describe_worker_event, level=settings.log_level)
    else:
        configure(level=settings.log_level)
    parser = None
    if link == "-" and not settings.crawl:
        link = sys.stdin.readline()
    elif link == "-":
        from swarm.apps.crawler.parsing.parser_client import ParserProcess

        import_lean("httpcore")  # preload while waiting for the link
        link = sys.stdin.readline()
        if not any((settings.tasks, settings.local_pool, settings.cores)):  # these start a parser at their first page
            parser = ParserProcess()  # any earlier, it would compete with a local root that is starting
            click.get_current_context().call_on_close(parser.close)
    elif discover:
        from swarm.cli.worker.link import choose_swarm

        link = choose_swarm(echo=click.echo)
        if link is None:
            return
    elif link is None:
        from swarm.cli.worker.link import last_swarm

        settings, link = last_swarm(settings, echo=say)
    start_worker = partial(
        start,
        settings,
        link,
        list_worker_applications(settings, parser_process=parser),
        say=say,
        show_status=show_status,
        options=described,
        is_default_data=has_default_data(options),
    )
    with _explain_refusal(settings, say):
        _run_worker(start_worker, settings, link, options, say)


def _recall_options(given: dict[str, Any], link: str | None, *, discover: bool) -> dict[str, Any]:
    """Repeat the last run for a person who gives no options. A script or service must be able to withdraw one."""
    if link is not None or discover or has_options(given) or not os.isatty(0):
        return given
    arguments = keep_last_options(load_settings(given).data.expanduser())
    kept = worker.make_context("swarm-worker", arguments).params
    return {name: value or kept[name] for name, value in given.items()}


def _run_worker(
    start: Callable[..., bool], settings: WorkerSettings, link: str, given: dict[str, Any], say: Callable[[str], None]
) -> None:
    from swarm.cli.worker.installation import keep_own_version

    with keep_own_version():
        if settings.trial:
            from swarm.cli.worker.update.run import run_trial

            run_trial(partial(start, options=None))  # --trial must not be saved as an option of the last run
        elif settings.auto_update and click.get_current_context().obj != _LOCAL:
            from swarm.cli.worker.update.run import run_with_updates

            run_with_updates(start, settings, link, given, say)
        else:
            start()


def _preload(settings: WorkerSettings) -> None:
    """Import the worker and its applications in the quickest way, before the link is read."""
    import_lean("httpx", "structlog", KECCAK_BACKEND, "swarm.worker.start", "swarm.apps.functions.worker.application")
    if settings.crawl:
        import_lean("swarm.apps.crawler.worker.application")


@contextlib.contextmanager
def _explain_refusal(settings: WorkerSettings, say: Callable[[str], None]) -> Iterator[None]:
    try:
        yield
    except ApiError as exc:
        if exc.code == RefusalCode.VERSION_UNSUPPORTED:
            from swarm.cli.worker.refusal import describe_refusal

            say("\n".join(describe_refusal(exc, settings)))
        raise


def _hide(parameter: click.Parameter) -> click.Parameter:
    hidden = copy.copy(parameter)
    if isinstance(hidden, click.Option):
        hidden.hidden = True
    return hidden


@click.command(
    cls=Command,
    params=[_hide(param) for param in worker.params if param.name not in ("discover", "version")],
    examples=[
        ("lend this machine", "swarm-worker install-service LINK --accept-code --max-memory 4GB"),
        ("replace the service's options", "swarm-worker install-service --tasks words --crawl off"),
    ],
    context_settings={"help_option_names": ["-h", "--help"]},
)
def install_service(link: str | None, **options: Any) -> None:
    """Join a swarm, and keep the worker running as a service of the current user, on Linux, macOS or Windows.

    It takes the LINK and all the options that swarm-worker --help lists. The service runs in the current directory. To
    change its options, run this command again with all of them.
    """
    from swarm.cli.worker import service

    settings = load_settings(options)
    service.install(settings, link, options, final_exit_codes=(EXIT_USAGE, EXIT_VERSION, EXIT_REVOKED, EXIT_LOCKED))


@click.command(
    cls=Command,
    examples=[("stop lending this machine", "swarm-worker remove-service")],
    context_settings={"help_option_names": ["-h", "--help"]},
)
@data_option
def remove_service(**options: Any) -> None:
    """Stop and remove the service that install-service created. The data directory is kept."""
    from swarm.cli.worker import service

    service.remove(load_settings(options))


def exit_code(error: SwarmError) -> int:
    if isinstance(error, DirectoryLocked):
        return EXIT_LOCKED
    if isinstance(error, UnreachableError):
        return EXIT_UNREACHABLE
    if isinstance(error, ApiError):
        codes = {RefusalCode.VERSION_UNSUPPORTED: EXIT_VERSION, RefusalCode.KEY_REVOKED: EXIT_REVOKED}
        return codes.get(RefusalCode(error.code), EXIT_USAGE) if error.code in set(RefusalCode) else EXIT_USAGE
    return EXIT_USAGE


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code. ``arguments`` defaults to the process's arguments."""
    hide_arguments(_INVITE)
    if arguments is None:
        fork_if_init()
        configure_process(supports_windows=True)
    args = list(sys.argv[1:] if arguments is None else arguments)
    command, name = worker, "swarm-worker"
    if args and args[0] in COMMANDS:  # a link is a URL, so it cannot be mistaken for a command
        command = pkgutil.resolve_name(_COMMAND_PATHS[args[0]])
        name = f"swarm-worker {args[0]}"
        args = args[1:]
    try:
        return run(command, args, program=name, explain=_explain)
    except Restart as restart:
        return restart.run()


def run_as_child() -> int:
    """Run a worker of the local swarm. Its parent reads the error that stops it from an event in its log."""
    configure_process()
    return run(worker, sys.argv[1:], program="swarm-worker", explain=_explain, obj=_LOCAL, on_error=_log_error)


def _explain(error: SwarmError) -> tuple[str | None, int]:
    return error.hint, exit_code(error)


def _log_error(message: str, hint: str | None) -> None:
    # Logging may not be configured yet.
    click.echo(json.dumps({"event": "worker_failed", "error": message, "hint": hint, "level": "error"}), err=True)
