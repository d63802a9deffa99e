"""The ``swarm mcp`` command."""

from __future__ import annotations

from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS, options_of
from swarm.cli.base import is_logged_in
from swarm.cli.flags import add_flags
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import open_swarm
from swarm.client.jobs.option_types import Part
from swarm.errors import ConfigurationError
from swarm.system.process.command_line import Command
from swarm.system.process.extras import install_hint

if TYPE_CHECKING:
    from swarm.client.client import Client

_OPTIONS: Final = (
    OPTIONS["purpose"]._replace(default="ai-input"),
    OPTIONS["max_pages"]._replace(default=1_000, help="Fetch at most N pages per job."),
    *(OPTIONS[name] for name in ("max_time", "label", "trusted_only", "reward", "settle")),
    OPTIONS["budget"]._replace(help="Maximum total of the rewards of this API key's MCP jobs, including earlier ones."),
    *(option for option in options_of("crawl", Part.LOCAL) if option.name != "share"),
)


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Let a language model read pages and crawl sites.",
    examples=[
        ("serve an MCP client, which runs this command itself", "swarm mcp"),
        ("allow larger and faster crawls", "swarm mcp --max-pages 10000 --rate 5"),
        ("allow sites on this machine or a private network", "swarm mcp --allow-private"),
    ],
)
@add_flags(_OPTIONS)
@click.pass_context
def mcp(context: click.Context, /, **options: Any) -> None:
    """Run a Model Context Protocol server on stdin and stdout.

    Its tools read pages as Markdown, test selectors and run crawls, locally or on the swarm that you are logged in to.
    The options apply to every job. A model can lower --max-pages, and cannot change the others.
    """
    import anyio

    from swarm.apps.crawler.extract.fields import check_dependencies
    from swarm.apps.crawler.jobs.crawls import build_submission
    from swarm.apps.crawler.mcp.policy import Policy
    from swarm.apps.crawler.web.guard import Guard

    if find_spec("mcp") is None:
        raise ConfigurationError("swarm mcp requires the mcp package", hint=install_hint("mcp>=2.4,<3"))
    from swarm.apps.crawler.mcp.server import build_server, serve_stdio

    given = {name: value for name, value in options.items() if value is not False}
    template = JobDefinition("crawl", ["https://example.com/"], given)
    build_submission(template)  # report conflicting options now, and not to the model
    if template["reward"] and template["budget"] is None:
        raise ConfigurationError("--reward requires --budget", hint="example: --reward 20gwei --budget 0.001eth")

    def open_client() -> Client:
        settings = template.select(Part.LOCAL)
        if is_logged_in():  # it then only lifts the server's own restriction
            settings.pop("allow_private", None)
        with context.scope(cleanup=False):
            return open_swarm(settings, render=None)

    if is_logged_in():
        open_client().close()
    else:
        check_dependencies(["markdown:"])
    guard = Guard(allow_private=template.allow_private, allow_unresolved=template.allow_unresolved)
    anyio.run(serve_stdio, build_server(Policy(template.values, guard), open_client))
