"""Markdown files and folders."""

import hashlib
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from swarm.apps.crawler.outputs.markdown.documents import URLS, format_front_matter, read_url
from swarm.apps.crawler.outputs.markdown.folder import INDEX, Folder
from swarm.apps.crawler.outputs.markdown.links import rewrite_links
from swarm.apps.crawler.outputs.saving import describe_selection
from swarm.apps.crawler.outputs.target import read_target
from swarm.client import Client
from swarm.errors import BadRun
from swarm.outputs import save
from swarm.wire import CrawlRules
from tests.fake_api import KEY

SITE = "http://site"


@pytest.fixture(autouse=True)
def workdir(monkeypatch, tmp_path):
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")


def write(*paths, text="text"):
    urls = (path if "://" in path else SITE + path for path in paths)
    return Folder("docs").write([{"_url": url, "markdown": text} for url in urls])


def read_files():
    """Return the last line of each Markdown file in the working directory."""
    return {str(path): path.read_text().splitlines()[-1] for path in Path().rglob("*.md") if path.is_file()}


def read_front_matter(text):
    return yaml.safe_load(text.split("---\n")[1])


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("/", "index.md"),
        ("/guide/", "guide/index.md"),
        ("/guide/v1.2.HTML", "guide/v1.2.md"),
        ("/list?page=2&q=a/b", "list_page_2_q_a_b.md"),
        ("/#/guide/start", "guide/start.md"),
        ("/%2E%2E/..%2F..%2Fout", "_/_.._out.md"),
        ("/.git/config", "git/config.md"),
        ("/a%5Cb%00%0A%3A%20(c)", "a_b_____c_.md"),
        ("/con/NUL.txt", "_con/_NUL.txt.md"),
        ("/AGENTS", "AGENTS_.md"),
        ("/sub/agents.html", "sub/agents_.md"),
        ("/#/%43laude.local.md", "Claude.local_.md"),
        ("/..AGENTS.override.", "AGENTS.override_.md"),
        ("/skills/tea/%C5%BFKILL", "skills/tea/\u017fKILL_.md"),
        ("/.github/instructions/tea.instructions.md", "github/instructions/tea.instructions_.md"),
        ("/%2Eclaude/rules/tea", "claude/rules/tea.md"),
        ("/GEMINI.md/", "GEMINI.md_/index.md"),
        ("/agents/user-agents", "agents/user-agents.md"),
        ("/a.md/b", "a.md_/b.md"),
        ("/cafe%CC%81/%E8%8C%B6", "café/茶.md"),
        ("/" + "%E8%8C%B6" * 200, "茶" * 40 + ".md"),
        ("/dir" * 400 + "/a", "dir/" * 100 + "a.md"),
    ],
    ids=lambda value: ascii(value[:20]),
)
def test_file_names(path, name):
    write(path)
    assert read_files() == {f"docs/{name}": "text"}


def test_similar_urls_get_distinct_names_in_any_order():
    paths = ["/a", "/A.html", "/a.html", "/a/", "/a/index.html", "/%C3%A9", "/e%CC%81", "/b?x=/", "/b?x=:", "/a", "/A/"]
    write(*paths)
    urls = {name: read_front_matter(Path(name).read_text())["url"] for name in read_files()}
    write(*reversed(paths))

    assert sorted(urls.values()) == sorted(SITE + path for path in paths)
    assert len({name.lower() for name in urls}) == len(paths)
    assert urls == {name: read_front_matter(Path(name).read_text())["url"] for name in read_files()}
    assert urls["docs/a.md"] == f"{SITE}/a"


def test_a_rerun_renames_the_instruction_file_of_an_earlier_release():
    content = format_front_matter({"_url": f"{SITE}/AGENTS", "markdown": "old"}) + "old\n"
    Path("docs").mkdir()
    Path("docs/AGENTS.md").write_text(content)
    Path("docs", INDEX).write_text(f"{hashlib.sha256(content.encode()).hexdigest()}  AGENTS.md\n")

    write("/", "/AGENTS", text=f"[a]({SITE}/AGENTS)")

    assert read_files() == {"docs/index.md": "[a](AGENTS_.md)", "docs/AGENTS_.md": "[a](AGENTS_.md)"}


def test_each_of_several_hosts_has_a_folder():
    write("/a", "https://other:8443/b", text=f"[a]({SITE}/a)")
    assert read_files() == {"docs/site/a.md": "[a](a.md)", "docs/other_8443/b.md": "[a](../site/a.md)"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[x](http://site/a#top) [y](http://site/other)", "[x](../a.md#top) [y](http://site/other)"),
        ("[x](HTTP://Site:80/a?utm_source=z)", "[x](../a.md)"),
        (r"[x](http://site/b(1)\|?q&amp;copy;) [`y`](http://site/a#\))", "[x](b.md) [`y`](../a.md#%29)"),
        ("<http://site/a>", "[http://site/a](../a.md)"),
        ("[x](http://site/#/route)", "[x](../route.md)"),
        (r"`[x](http://site/a)` [x\](http://site/a)", None),
        ("- ````\n  ```\n  [x](http://site/a)\n  ````", None),
        ("> ```\n> x\n> ```\n` [x](http://site/a)", "> ```\n> x\n> ```\n` [x](../a.md)"),
    ],
)
def test_links(text, expected):
    paths = {f"{SITE}/a": "a.md", f"{SITE}/b(1)%7C?q&copy;": "dir/b.md", f"{SITE}/#/route": "route.md"}
    assert rewrite_links(text, "dir/page.md", paths) == (expected or text)


@pytest.mark.parametrize("title", ['a: "b" #c \\', "one\n---\ntwo", "no", "\x00\x7f\x85\u2028\ufffe 🍵", "!!tag &a *b"])
def test_front_matter_is_valid_yaml(title):
    fields = {"title": title, "no": 1.5, "a: b": ["x", None]}
    text = format_front_matter({"_url": "u", "_task": "t", URLS: ["u", SITE], "markdown": "text", **fields})
    assert read_front_matter(text) == {"url": SITE, **fields}


def test_a_second_run_replaces_only_its_own_unedited_files():
    write("/kept", "/edited", "/old/removed", "/removed-but-edited")
    for name in ("edited", "removed-but-edited", "mine"):
        Path(f"docs/{name}.md").write_text("mine")

    for _ in range(2):
        write("/kept", "/edited", "/mine", text="new")
        files = read_files()
        assert [files.pop(f"docs/{name}.md") for name in ("edited", "removed-but-edited", "mine")] == ["mine"] * 3
        assert files.pop("docs/kept.md") == "new"
        assert [*files.values()] == ["new", "new"]
    assert not Path("docs/old").exists()


def test_symbolic_links_and_index_entries_do_not_lead_out_of_the_folder():
    write("/sub/a", "/b")
    Path("docs/sub").rename("outside")
    Path("docs/b.md").rename("outside/b.md")
    Path("docs/sub").symlink_to("../outside")
    Path("docs/b.md").symlink_to("../outside/b.md")
    Path("docs/c.md").symlink_to("../outside/c.md")
    index = Path("docs", INDEX)
    entries = index.read_text()
    index.write_text(
        entries + entries.replace("sub/", "../outside/") + entries.replace("sub/", f"{Path.cwd()}/outside/")
    )

    assert write("/sub/a", "/b", "/c", text="new") == 3

    files = read_files()
    assert {name: text for name, text in files.items() if "outside" in name} == dict.fromkeys(
        ("outside/a.md", "outside/b.md"), "text"
    )
    assert files["docs/sub_/a.md"] == "new"


def test_an_index_cannot_claim_files_that_are_not_pages():
    write("/a")
    for name in ("notes.md", "notes.txt"):
        Path("docs", name).write_text("mine")
        with Path("docs", INDEX).open("a") as index:
            index.write(f"{hashlib.sha256(b'mine').hexdigest()}  {name}\n0  \0.md\n")
    write("/b")
    assert sorted(path.name for path in Path("docs").iterdir()) == [INDEX, "b.md", "notes.md", "notes.txt"]


@pytest.mark.parametrize("fields", [{}, {"url": "own"}, {"url": None, "title": "a\nb"}])
def test_the_url_is_read_back_from_front_matter(fields):
    url = f'{SITE}/?q="\\'
    assert read_url(format_front_matter({"_url": url, "markdown": "", **fields}).encode()) == url


def test_only_the_same_selection_may_delete_pages():
    home, guide, other = ({"_url": url, "markdown": "text"} for url in (f"{SITE}/", f"{SITE}/guide", "http://other/"))
    Folder("docs", "site").write([home, guide])

    Folder("docs", "site").check_selection([home])
    Folder("docs", "both sites").check_selection([home, guide, other])
    with pytest.raises(BadRun, match=f"delete 1 page .* such as {SITE}/\n"):
        Folder("docs", "section").check_selection([guide])
    with pytest.raises(BadRun, match="delete 2 pages"):  # one of which has the same file name
        Folder("docs", "other site").check_selection([other])


def test_an_interrupted_write_leaves_no_foreign_files():
    class Rows:
        passes = 0

        def __iter__(self):
            self.passes += 1
            yield {"_url": f"{SITE}/a", "markdown": "first"}
            if self.passes == 3:
                raise KeyboardInterrupt
            yield {"_url": f"{SITE}/b", "markdown": "first"}

    with pytest.raises(KeyboardInterrupt):
        Folder("docs").write(Rows())
    assert read_files() == {"docs/a.md": "first"}
    write("/a", "/b")
    assert read_files() == {"docs/a.md": "text", "docs/b.md": "text"}


def run_job(swarm, api, *texts, options=("--markdown",)):
    """Finish a job with one page per text. None is a failure."""
    before = len(api.tasks)
    job = swarm("submit", *(f"{SITE}/{number}" for number in range(len(texts))), *options).out.strip()
    for task, text in zip([*api.tasks][before:], texts, strict=True):
        if text is None:
            api.fail(task, "http_5xx")
        else:
            api.finish(task, {"markdown": text}, body=b"<svg><title>Icon</title></svg><title>Tea &amp;\n cake</title>")
    return job


def test_a_saved_job_keeps_the_slash_of_its_folder(swarm, api):
    swarm("submit", SITE, "--markdown", "-o", "docs/", "--detach", "--save", "job.toml")
    assert 'output = "docs/"' in Path("job.toml").read_text()


def test_a_selected_element_can_fill_a_folder(swarm, api):
    run_job(swarm, api, "one", options=("-e", "markdown=#content markdown:"))
    swarm("results", "-o", "docs/")
    assert read_files() == {"docs/0.md": "one"}


def test_one_file(swarm, api):
    run_job(swarm, api, "one", "two")
    swarm("results", "-o", "all.md")
    pages = [
        f'---\nurl: "{SITE}/{number}"\ntitle: "Tea & cake"\n---\n\n{text}\n'
        for number, text in enumerate(("one", "two"))
    ]
    assert Path("all.md").read_text() == "\n".join(pages)


@pytest.mark.parametrize("output", ["docs/", "all.md"])
def test_an_incomplete_run_keeps_a_complete_output(swarm, api, output):
    swarm("results", run_job(swarm, api, "old", "old"), "-o", output)
    before, job = read_files(), run_job(swarm, api, "new", None)

    assert "it would replace 2 rows with 1" in swarm("results", job, "-o", output, "--failed").err
    assert read_files() == before
    swarm("results", job, "-o", output, "--accept")
    assert [*read_files().values()] == ["new"]


def test_new_pages_do_not_make_up_for_a_failed_one(swarm, api):
    swarm("results", run_job(swarm, api, "old", "old"), "-o", "docs/")

    result = swarm("results", run_job(swarm, api, "new", None, "new"), "-o", "docs/")

    assert f"it would delete the page of {SITE}/1" in result.err
    assert read_files() == {"docs/0.md": "old", "docs/1.md": "old"}


def test_another_job_deletes_pages_only_when_accepted(swarm, api):
    swarm("results", run_job(swarm, api, "old", "old"), "-o", "docs/")
    job = run_job(swarm, api, "new")

    refused = swarm("results", job, "-o", "docs/")
    assert refused.code
    assert f"would delete 1 page saved with other URLs or options, such as {SITE}/1" in refused.err
    assert read_files() == {"docs/0.md": "old", "docs/1.md": "old"}
    swarm("results", job, "-o", "docs/", "--accept")
    assert read_files() == {"docs/0.md": "new"}


def test_a_selection_depends_on_what_limits_a_crawls_pages():
    def describe(chosen="", spec=None, **rules):
        job = SimpleNamespace(crawl=SimpleNamespace(rules=CrawlRules(**{"start": (SITE,), **rules})))
        client = SimpleNamespace(job=lambda _: job, tasks=lambda job: [SimpleNamespace(spec=spec or {})])
        return describe_selection(client, "job", chosen)

    assert describe() == describe(since="last") == describe(spec={"extract": {"title": "h1"}})
    assert describe() not in (
        describe("changed"),
        describe(max_pages=5),
        describe(start=(f"{SITE}/guide/",)),
        describe(spec={"extract_from": ["/guide/*"]}),
    )


def test_a_resumed_export_links_to_earlier_pages_and_through_duplicates(swarm, api, url):
    job = run_job(swarm, api, "first", "copy", f"[x]({SITE}/0) [y]({SITE}/1)")
    first, copy, last = api.tasks
    api.tasks[copy] |= {"reason": "duplicate", "detail": f"task {first} has the same page"}

    def interrupt(result):
        if result.task == last:
            raise KeyboardInterrupt

    with Client(url, KEY) as client:
        with pytest.raises(KeyboardInterrupt):
            save(client, job, "docs/", each=interrupt)
        assert not Path("docs").exists()
        assert save(client, job, "docs/") == 2
    assert read_files() == {"docs/0.md": "first", "docs/2.md": "[x](0.md) [y](0.md)"}


def test_a_job_without_selectors_is_recognised_by_its_rows(swarm, api):
    run_job(swarm, api, "text", options=())  # like a job in an archive
    swarm("results", "-o", "docs/")
    assert read_files() == {"docs/0.md": "text"}


def test_a_name_without_a_slash_or_an_extension_is_explained(swarm, api):
    run_job(swarm, api, "text")
    assert "docs gets JSON Lines; for Markdown, use -o docs/" in swarm("results", "-o", "docs").err
    assert "warning" not in swarm("results", "-o", "docs", "-f", "jsonl").err
    run_job(swarm, api, "text", options=("-e", "markdown=p::text"))
    assert "warning" not in swarm("results", "-o", "rows").err


def test_other_jobs_and_explicit_formats_keep_json_lines(swarm, api):
    run_job(swarm, api, "text", options=("-e", "markdown=p::text"))
    assert "Markdown requires --markdown" in swarm("results", "-o", "all.md").err
    assert Path("all.md").read_text().startswith("{")
    assert "did you mean .csv?" in swarm("results", "-o", "a.cvs").err
    assert read_target("all.md", "jsonl", markdown=True).format == "jsonl"
    assert read_target("all.md").format == "jsonl"  # as for schedules
