"""Job files: ``--save``, ``swarm run`` and ``swarm try FILE.toml``."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.files import JobFile, write_job_file
from swarm.apps.crawler.jobs.options import options_of
from swarm.apps.crawler.jobs.toml import MAX_BYTES, MAX_ENTRIES
from swarm.apps.crawler.outputs.target import TABLE
from swarm.cli.crawling.job_arguments import read_job_file
from swarm.client.jobs.option_types import Kind, Part
from swarm.errors import ConfigurationError, MalformedInput
from swarm.wire import CrawlRules

URLS = 'urls = ["https://shop.example/"]\n'
SAMPLES = {"require": ("title",), "reward": "1gwei", "budget": "1eth", "max_time": "2h", "extract": {"title": "h1"}}


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SWARM_PROFILE", str(tmp_path / "profile.json"))  # the developer may be logged in


def load(text, environment=(), **overrides):
    Path("job.toml").write_text(text)
    return JobFile(Path("job.toml")).build_job(overrides, dict(environment))


def sample_value(option):
    if option.kind in (Kind.FLAG, Kind.SWITCH, Kind.INTEGER, Kind.NUMBER):
        return True if option.kind in (Kind.FLAG, Kind.SWITCH) else 2
    text = option.example or next(iter(option.list_choices()), "a")
    if option.kind is Kind.PAIRS:
        return dict([text.split("=", 1)])
    return (text,) if option.kind is Kind.LIST else text


@pytest.mark.parametrize("omitted", [("auto",), ("each", "example")])
@pytest.mark.parametrize("command", ["crawl", "submit"])
def test_every_option_survives_a_job_file(command, omitted):
    options = [option for option in options_of(command) if not option.is_secret and option.name not in omitted]
    job = JobDefinition(
        command, ["https://shop.example/"], {o.name: SAMPLES.get(o.name) or sample_value(o) for o in options}
    )
    write_job_file(job, Path("job.toml"))

    loaded, _ = read_job_file(["job.toml"])
    assert (loaded.urls, loaded.values) == (job.urls, job.values)


def test_declared_defaults_equal_those_of_the_api():
    job, rules = JobDefinition("crawl", (), {}), CrawlRules(start=())
    assert all(job[option.name] == getattr(rules, option.name) for option in options_of("crawl", Part.RULES))
    assert job["table"] == TABLE


@pytest.mark.parametrize("text", ['a\\d+ "b"', "it's \\ \x7f\n", "${HOME} $${HOME} $", "é 茶 🍵"])
def test_special_characters_survive(text):
    job = JobDefinition("submit", ["urls.txt"], {"name": text, "meta": {text: text}})
    write_job_file(job, Path("job.toml"))

    assert JobFile(Path("job.toml")).build_job({}, {}).values == job.values


def test_saved_job_submits_the_same_tasks(swarm, api):
    arguments = ("http://site/1", "--each", "li", "-e", r"n=a::text regex:\d+ all:", "--links", "--priority", "7")
    assert swarm("submit", *arguments, "--save", "job.toml").code == 0
    assert swarm("run", "job.toml").code == 0

    first, second = api.tasks.values()
    assert first["job"] != second["job"]
    assert all(first[key] == second[key] for key in ("urls", "spec", "priority"))


@pytest.mark.parametrize(
    "values",
    [
        {"headers": ["Authorization: Bearer hunter2", "Accept: text/html"]},
        {"headers": ["X-Shop: hunter2"]},
        {"cookies": ["sid=hunter2; other=hunter2"]},
        {"cookies": ["Cookie: sid=hunter2"]},
        {"proxy": "http://hunter2:@proxy.example:8011"},
        {"login_fields": ["password=hunter2", "pin=@hunter2"]},
        {"proxy": "me:a/hunter2@proxy.example"},
        {"output": "postgresql://me:hunter2@db.example/shop"},
        {"output": "postgresql://me@db.example/shop?password=hunter2"},
        {"body": "user=me&password=hunter2"},
        {"body": '{"q": "tea", "apiKey": "hunter2"}'},
        {"meta": {"token": "hunter2"}},
        {"urls": ["https://shop.example/?q=tea&api_key=hunter2"]},
    ],
)
def test_secrets_are_left_out_and_required(values):
    job = JobDefinition("submit", values.pop("urls", ["urls.txt"]), values)
    variables = write_job_file(job, Path("shop.toml"))

    assert "hunter2" not in Path("shop.toml").read_text()
    with pytest.raises(ConfigurationError, match=r"shop.toml, line \d+: the environment variable SHOP_\w+ is not set"):
        JobFile(Path("shop.toml")).build_job({}, dict.fromkeys(variables, ""))
    assert "changed" in repr(vars(JobFile(Path("shop.toml")).build_job({}, dict.fromkeys(variables, "changed"))))


def test_each_cookie_is_a_separate_secret():
    job = JobDefinition("crawl", ["https://shop.example/"], {"cookies": "sid=1; cart=2"})
    assert list(write_job_file(job, Path("shop.toml"))) == ["SHOP_SID", "SHOP_CART"]
    assert load(URLS + 'cookie = "sid=1; cart=2"', cookies=("sid=3",))["cookies"] == ("cart=2", "sid=3")


def test_flags_replace_options_and_named_entries():
    text = (
        URLS + 'depth = 3\nexclude = "/a"\nextract = {a = "h1", b = "h2"}\nheader = {X-Key = "${KEY}", X-Id = "${ID}"}'
    )
    job = load(text, {"ID": "7"}, depth=0, exclude=("/b",), extract=("a=h3", "c=h4"), headers=("x-key: 1",))

    assert (job["depth"], job["exclude"], job["headers"]) == (0, ("/b",), ("X-Id:7", "x-key: 1"))
    assert list(job["extract"].items()) == [("a", "h3"), ("b", "h2"), ("c", "h4")]


def test_paths_are_relative_to_the_file(monkeypatch, tmp_path):
    Path("jobs").mkdir()
    Path("jar").touch()
    values = {"output": "a.csv", "cookies": "@jar", "login_fields": "password=@jar"}
    write_job_file(JobDefinition("submit", ["urls.txt"], values), Path("jobs/a.toml"))
    monkeypatch.chdir(tmp_path.parent)
    job = JobFile(tmp_path / "jobs" / "a.toml").build_job({}, {})

    assert job["login_fields"] == (f"password={job['cookies'][0]}",)
    paths = [job.urls[0], job["output"], job["cookies"][0].removeprefix("@")]
    assert [Path(path).resolve() for path in paths] == [tmp_path / name for name in ("urls.txt", "a.csv", "jar")]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("max-page = 5", "line 2: unknown option max-page; did you mean max-pages?"),
        ("[extarct]\na = 'h1'", "line 2: unknown option extarct; did you mean extract?"),
        ("priority = 5", "line 2: priority applies to submit, not to crawl"),
        ('depth = "two"', "line 2: depth must be an integer"),
        ("depth = -1", "line 2: --depth must be at least 0"),
        ('scope = "all"', "line 2: --scope must be one of page, prefix"),
        ("max_pages = 1\nmax-pages = 2", "line 3: max-pages repeats max_pages"),
        ("extract.a = 'h1['", "line 2: --extract: selector 'a'"),
        ('command = "rm"', "line 2: command must be"),
        ("each = .quote", "at line 2"),
    ],
)
def test_errors_name_the_line(swarm, line, message):
    Path("job.toml").write_text(URLS + line)
    result = swarm("run", "job.toml")

    assert result.code == 2
    assert message in result.err


def test_option_below_a_table_header_is_reported():
    Path("job.toml").write_text(URLS + '[extract]\nname = "h2"\neach = ".item"')
    (warning,) = JobFile(Path("job.toml")).warnings
    assert warning.startswith("job.toml, line 4: each is an entry of [extract]")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_from_windows_are_read(encoding):
    Path("job.toml").write_bytes(codecs.encode(f'{URLS}name = "thé"\n'.replace("\n", "\r\n"), encoding))
    assert JobFile(Path("job.toml")).values["name"] == "thé"


@pytest.mark.parametrize("interface", ["form", "python"])
def test_only_the_command_line_reads_files(interface):
    Path("row.json").write_text('{"type": "object"}')
    values = {"extract": "a=h1", "schema": "row.json"}

    assert JobDefinition("crawl", (), values)["schema"] == {"type": "object"}
    with pytest.raises(MalformedInput, match="not valid JSON"):
        JobDefinition("crawl", (), values, interface=interface)


@pytest.mark.parametrize("text", ["@notes.txt", "@~/notes.txt", "${HOME}", "$${HOME}", "-"])
def test_literal_values_survive_saving(text: str, tmp_path: Path) -> None:
    values = {"body_raw": text, "extract": {"name": f'json:"{text}"'}}
    write_job_file(JobDefinition("submit", ["https://shop.example/"], values), tmp_path / "job.toml")

    file = JobFile(tmp_path / "job.toml")

    assert file.build_job({}, {"HOME": "/home/me"}).values == values
    assert file.build_job({"body": "q=1"}, {}).values == {"body": "q=1", "extract": values["extract"]}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("urls = " + "[" * 5_000, "is nested more than 64 levels deep"),
        ("a." * 30_000 + "a = 1", "has more than 20,000 keys"),
        ('"' + "a" * 1_001 + '" = 1', "has a key or number of more than 1,000 characters"),
        ("[" + '"a" . ' * 10_000 + "a]", "is nested more than 64 levels deep"),
        ("schema = " + ("{" + "a." * 50 + "a = ") * 50 + "1" + "}" * 50, "is nested more than 64 levels deep"),
        ("max-pages = " + "9" * 500, "has an integer of more than 64 bits"),
        ("rate = 0x" + "f" * 500, "has an integer of more than 64 bits"),
        ("a" * 1_001 + " = 1", "has a key or number of more than 1,000 characters"),
        ("max-pages = " + "9" * 5_000, "has a key or number of more than 1,000 characters"),
        ("rate = 0x" + "f" * 500_000, "has a key or number of more than 1,000 characters"),
        ("rate = 0." + "1_" * 500_000 + "1", "has a key or number of more than 1,000 characters"),
        ("urls = [" + "1," * (MAX_ENTRIES + 1) + "]", "has more than 200,000 list entries"),
        (" " * (MAX_BYTES + 1), "is larger than 16 MB"),
    ],
    ids=lambda text: text[:20],
)
def test_oversized_file_is_refused_in_one_line(text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=f"^job.toml {message}"):
        load(text)


def test_file_name_with_nul_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="line 2: a file name cannot contain NUL"):
        load(URLS + r'schema = "a\u0000b"')


@pytest.mark.slow
def test_limits_ignore_strings_and_comments() -> None:
    noise = "a.[{" * MAX_ENTRIES + "a." * 100
    urls = [f"https://shop.example/{number}?a=1,2" for number in range(20_000)]
    bodies = {f'"\\"{noise}"': f'"{noise}', f"'{noise}'": noise, f"'''\n{noise}'\n'''": f"{noise}'\n"}
    bodies[f'"""\n""{noise}""""'] = f'""{noise}"'
    for literal, body in bodies.items():
        assert load(f"# it's {noise}\n{URLS}body = {literal}")["body"] == body
    assert load(f'command = "submit"\nurls = {urls}').urls == tuple(urls)
