"""The suite would still pass if the harness stopped forking parsers, but it would take minutes longer."""

from swarm.apps.crawler.parsing.parser import open_parser
from tests.process_state import Baseline
from tests.swarm.apps.crawler.parsing.test_parser_process import check_title


async def test_a_page_is_parsed_without_a_new_interpreter() -> None:
    baseline = Baseline()
    async with open_parser() as parser:
        await check_title(parser, "Tea")
        assert baseline.list_new_processes("parser_process") == []
