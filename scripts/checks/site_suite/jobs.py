"""The crawls whose values are checked, by site."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable

from .content import ITEMS, PASSWORD, Item, make_date, make_items, make_manual_page, make_text
from .evershop import CATEGORIES
from .hugo import POSTS
from .php_sites import WordPress
from .site import ORIGIN
from .table_sites import TABLE_ROWS
from .values import Job, Passage, Row


def make_rows(items: Iterable[Item] = ITEMS, /, **columns: str | Callable[[Item], object]) -> list[Row]:
    """Return a row for each item. A column is a format string or a function."""
    return [
        {name: column.format(**item) if isinstance(column, str) else column(item) for name, column in columns.items()}
        for item in items
    ]


def make_short_items(count: int) -> list[Item]:
    """Return the items of a site that is built from `make_titles`, with a sentence of text for each."""
    return [
        item | {"date": f"{make_date(index):%F}", "paragraphs": [make_text(item["title"])]}
        for index, item in enumerate(make_items(count))
    ]


def slugify(item: Item, separator: str = "-") -> str:
    return item["title"].lower().replace(" ", separator)


def get_price(item: Item) -> float:
    return item["price"]


def join_text(item: Item) -> str:
    return "\n\n".join(item["paragraphs"])


def find_text(*without: str) -> Callable[[Item], Passage]:
    return lambda item: Passage(join_text(item), without)


def format_manual_page(item: Item) -> Passage:
    """Return the Markdown of `make_manual_page`, whichever syntax its box had."""
    return Passage(make_manual_page(item, "Limits {}"), without=("Previous", "On this page", "Skip to content"))


def log_in(path: str, fields: dict[str, str]) -> str:
    return shlex.join(["--login", ORIGIN + path, *(f"--login-field={name}={value}" for name, value in fields.items())])


def break_url(job: Job, path: str) -> Job:
    """Return a variant of a job in which one URL responds with 404."""
    return Job(f"{job.name}-broken", f"{job.command} -H 'X-Fail: {path}'", job.rows, is_partial=True)


def add_advice(job: Job, advice: str) -> list[Job]:
    """Return a job that misses rows and must suggest some options, and the same job with those options."""
    return [
        Job(f"{job.name}-omitted", job.command, job.rows, is_partial=True, advice=advice),
        Job(job.name, f"{job.command} {advice}", job.rows),
    ]


def format_examples(**values: object) -> str:
    return shlex.join(f"--example={name}={value}" for name, value in values.items())


def list_gitea_jobs() -> list[Job]:
    issues = "/ann/public/issues"
    next_page = "--next '.pagination a.active + a'"
    fields = "--each '#issue-list > .flex-item' -e 'title=.issue-title text:' -e 'label=.labels-list a text:'"
    detail = "--detail-extract 'body=.render-content text:'"
    login = log_in("/user/login", {"user_name": "ann", "password": PASSWORD})
    listed = Job(
        "list", f"{issues} --auto list {next_page}", make_rows(title="{title}", url=ORIGIN + issues + "/{number}")
    )
    return [
        Job("fields", f"{issues} {fields} {next_page}", make_rows(title="{title}", label="{material}")),
        listed,
        break_url(listed, f"{issues}?page=2"),
        Job("list-detail", f"{listed.command} --detail auto:url {detail}", make_rows(title="{title}", body=join_text)),
        Job(
            "markdown",
            f"{issues} --markdown --include '{issues}/*' --include '{issues}?page=*' --exclude '*/new'"
            f" --extract-from '{issues}/*'",
            make_rows(_url=ORIGIN + issues + "/{number}", markdown=find_text("Powered by Gitea")),
        ),
        Job(
            "login",
            f"/ann/private/issues {login} {fields} {next_page} --detail .issue-title {detail}",
            make_rows(title="{title}", label="{material}", body=join_text),
        ),
        Job(
            "api",
            f"/api/v1/repos{issues}?limit=20 --each json: -e title=json:title -e body=json:body --next-param page=+1",
            make_rows(title="{title}", body=join_text),
        ),
    ]


def list_nextjs_jobs() -> list[Job]:
    posts = make_rows(title="{title}", author="{author}", date="{date}", text=join_text)
    cards = make_rows(title="{title}", url=ORIGIN + "/shop/{number}", price=get_price)
    next_page = "--next 'a[rel=next]'"
    detail = Job(
        "list-detail",
        f"/shop --auto list {next_page} --detail auto:url --detail-extract 'sku=.sku text:'",
        make_rows(title="{title}", price=get_price, sku="SKU: {sku}"),
    )
    return [
        Job("article", "/ --auto article", posts),
        Job("product", "/ --auto product", make_rows(name="{title}", price=get_price, sku="{sku}")),
        Job(
            "markdown",
            "/blog --scope prefix --markdown --extract-from '/blog/*'",
            make_rows(_url=ORIGIN + "/blog/{number}", markdown=find_text("All rights reserved")),
        ),
        Job(
            "fields",
            "/shop -e name=h1::text -e price=.price::text -e 'amount=.price number:' --extract-from '/shop/*'",
            make_rows(name="{title}", price="${price:.2f}", amount=get_price),
        ),
        Job("table", "/prices --auto table --scope page", make_rows(Name="{title}", SKU="{sku}", Price="${price:.2f}")),
        Job(
            "list",
            f"/blog --auto list {next_page}",
            make_rows(title="{title}", url=ORIGIN + "/blog/{number}", date="{date}"),
        ),
        detail,
        break_url(detail, "/shop/7"),
        Job("click", "/deals --auto list --scope page --render auto --click 'main > button'", cards),
        Job("click-omitted", "/deals --auto list --scope page --render auto", cards, is_partial=True),
    ]


def list_manual_jobs() -> list[Job]:
    url = ORIGIN + "/guide/{number}.html"
    pages = "/ --extract-from '/guide/*'"
    parts = make_rows(Part="{sku}", Price="{price}")
    return [
        Job("markdown", f"{pages} --markdown", make_rows(_url=url, markdown=format_manual_page)),
        Job(
            "fields",
            f"{pages} -e title=h1::text -e 'code=pre text:' -e 'price=td + td number:'",
            make_rows(title="{title}", code='item = find("{sku}") item.rinse()', price=get_price),
        ),
        Job("table", f"{pages} --auto table", [*parts, *make_rows(Part="{sku}-L", Price="2.5")]),
    ]


def list_adminer_jobs() -> list[Job]:
    fields = {"auth[driver]": "sqlite", "auth[username]": "ann", "auth[password]": PASSWORD, "auth[db]": "shop.db"}
    start = f"'/?sqlite=&username=ann&db=shop.db&select=products' {log_in('/', fields)} --next-param page=+1"
    return [
        Job(
            "login-table",
            f"{start} --auto table",
            make_rows(id="{number}", name="{title}", sku="{sku}", price="{price:g}", buyer="{author}"),
        ),
        Job(
            "login-fields",
            f"{start} --each '#table tbody tr' -e 'name=td[id*=name] text:' -e 'price=td[id*=price] number:'",
            make_rows(name="{title}", price=get_price),
        ),
    ]


def list_redmine_jobs() -> list[Job]:
    issues, news, next_page = "/projects/public/issues", "/projects/public/news", "--next 'li.next a'"
    login = log_in("/login", {"username": "admin", "password": PASSWORD})
    posts = f"{news} --include '/news/*' --include '{news}?page=*' --extract-from '/news/*'"
    table = Job(
        "table",
        f"{issues} --auto table {next_page}",
        make_rows(**{"Subject": "{title}", "#": "{number}", "Tracker": "Bug", "Status": "New"}),
    )
    return [
        table,
        break_url(table, f"{issues}?page=3"),
        Job("list", f"{issues} --auto list {next_page}", make_rows(title="{title}", url=ORIGIN + "/issues/{number}")),
        Job("list-news", f"{news} --auto list {next_page}", make_rows(title="{title}", url=ORIGIN + "/news/{number}")),
        Job("article", f"{posts} --auto article", make_rows(title="{title}", author="{author}", text=join_text)),
        Job(
            "markdown",
            f"{posts} --markdown",
            make_rows(_url=ORIGIN + "/news/{number}", markdown=find_text("Powered by", "Sign in")),
        ),
        Job(
            "login",
            f"/projects/private/issues {login} --each tr.issue -e 'title=.subject text:' {next_page}"
            " --detail '.subject a' --detail-extract 'author=.author .user text:'"
            " --detail-extract 'text=div.wiki text:'",
            make_rows(title="{title}", author="{author}", text=join_text),
        ),
    ]


def list_oscar_jobs() -> list[Job]:
    def get_url(item: Item) -> str:
        return f"{ORIGIN}/catalogue/{slugify(item)}_{item['number']}/"

    def get_availability(item: Item) -> str:
        return "in_stock" if item["number"] % 5 else "out_of_stock"

    listed = "/catalogue/ --auto list --next 'li.next a, .page-item:last-child a'"
    products = make_rows(name="{title}", price=get_price, currency="GBP", sku="{sku}", availability=get_availability)
    return [
        Job("product", "/ --auto product", products),
        Job("list", listed, make_rows(title="{title}", url=get_url, price=get_price)),
        Job(
            "list-detail",
            f"{listed} --detail auto:url --detail-extract sku=td::text --detail-extract 'amount=.price_color number:'",
            make_rows(title="{title}", sku="{sku}", amount=get_price),
        ),
    ]


def list_machina_jobs() -> list[Job]:
    forum, next_page = "/forum/reviews-1/", "--next '.pagination .active + li a'"

    def get_url(item: Item) -> str:
        return f"{ORIGIN}{forum}topic/{slugify(item)}-{item['number']}/"

    return [
        Job("list", f"{forum} --auto list {next_page}", make_rows(title="{title}", url=get_url, date="{date}")),
        Job(
            "fields",
            "/ -e title=h1::text -e 'author=.username text:' -e 'text=.post-content text:' --extract-from '*/topic/*'",
            make_rows(title="{title}", author="{author}", text=join_text),
        ),
        Job(
            "markdown",
            "/ --markdown -e title=h1::text --extract-from '*/topic/*'",
            make_rows(title="{title}", markdown=find_text("Advanced search", "Forum index")),
        ),
    ]


def list_wordpress_jobs() -> list[Job]:
    """Return jobs for the public posts. "Sample Page" is not one. Some archives show a single whole post."""
    welcome = "Welcome to WordPress. This is your first post. Edit or delete it, then start writing!"
    items = [item for item in make_short_items(len(WordPress.titles)) if item["title"] not in WordPress.private_titles]
    items.append(ITEMS[0] | {"title": "Hello world!", "date": "2021-12-27", "paragraphs": [welcome]})
    posts = make_rows(items, title="{title}", date="{date}", text=join_text)
    return [
        Job("article", "/ --auto article", posts),
        Job(
            "list-detail",
            "/ --auto list --next a.next --detail auto:url --detail-extract 'body=.entry-content text:'",
            make_rows(items, title="{title}", date="{date}", body=join_text),
        ),
    ]


def list_pelican_jobs() -> list[Job]:
    """Return jobs for the posts. The first page of each category and tag also shows a whole post."""
    items = make_short_items(100)
    return [
        Job("article", "/ --auto article", make_rows(items, title="{title}", date="{date}", text=join_text)),
        Job(
            "list",
            "/archives.html --auto list --scope page",
            make_rows(items, title="{title}", url=lambda item: f"{ORIGIN}/{slugify(item)}.html"),
        ),
    ]


def list_datasette_jobs() -> list[Job]:
    rows = make_rows(make_items(250), id="{number}", name="{title}", material="{material}")
    return [Job("table", "/shop/products --auto table --next '//a[text()=\"Next page\"]'", rows)]


def list_django_jobs() -> list[Job]:
    rows = make_rows(
        make_items(120),
        Username=lambda item: slugify(item, "_"),
        **{"Staff status": lambda item: str(item["number"] == 1)},
    )
    return [Job("table", "/admin/auth/user/ --auto table --next '.this-page + a[href*=p]'", rows)]


def list_trac_jobs() -> list[Job]:
    items, query = make_short_items(120), "/query?status=new --next '.paging .next a'"
    return [
        Job("table", f"{query} --auto table", make_rows(items, Ticket="#{number}", Summary="{title}")),
        Job(
            "list-detail",
            f"{query} --auto list --detail auto:url --detail-extract 'body=.description .searchable text:'",
            make_rows(items, url=ORIGIN + "/ticket/{number}", title="{title}", body=join_text),
        ),
    ]


def list_cgit_jobs() -> list[Job]:
    items, log = make_short_items(60), "/shop.git/log/ --next '//a[text()=\"[next]\"]'"
    return [
        Job("table", f"{log} --auto table", make_rows(items, Age="{date}", Author="Admin")),
        Job("list", f"{log} --auto list", make_rows(items, title="{title}", date="{date}")),
    ]


def list_mediawiki_jobs() -> list[Job]:
    command = "/index.php/Category:Teaware --auto list --next '//a[text()=\"next page\"]'"
    rows = make_rows(
        make_items(220), title="{title}", url=lambda item: f"{ORIGIN}/index.php?title={item['title'].replace(' ', '_')}"
    )
    return [Job("list", command, rows)]


def list_dokuwiki_jobs() -> list[Job]:
    command = "/ --markdown -e 'title=.page h1::text' --require title --exclude '*do=*' --extract-from '*:*_*_*'"
    return [Job("markdown", command, make_rows(make_short_items(80), title="{title}", markdown=find_text("Sitemap")))]


def list_evershop_jobs() -> list[Job]:
    first = ITEMS[0]
    products = make_rows(name="{title}", price=get_price)
    cards = make_rows(
        CATEGORIES["Kitchen"], title="{title}", url=lambda item: f"{ORIGIN}/kitchen/{slugify(item)}", price=get_price
    )
    example = format_examples(name=first["title"], price=first["price"])
    return [
        Job("product", "/ --auto product", make_rows(name="{title}", price=get_price, sku="{sku}")),
        Job("example", f"/kitchen/{slugify(first)} {example}", products),
        Job("list", "/kitchen --auto list --next-param page=+1", cards),
        *add_advice(
            Job("click", "/kitchen --auto list --scope page", cards),
            """--render auto --click 'a[aria-label="Go to next page"]'""",
        ),
    ]


def list_docusaurus_jobs() -> list[Job]:
    first = ITEMS[0]
    post = format_examples(title=first["title"], author=first["author"])
    parts = make_rows(Part="{sku}", Price="{price}")
    return [
        Job(
            "markdown",
            "/ --markdown --extract-from '/guide/*'",
            make_rows(_url=ORIGIN + "/guide/{number}", markdown=format_manual_page),
        ),
        Job("table", "/ --auto table", [*parts, *make_rows(Part="{sku}-L", Price="2.5")]),
        Job(
            "article",
            "/blog --include '/blog/*' --auto article",
            make_rows(title="{title}", author="{author}", date="{date}", text=join_text),
        ),
        Job(
            "list",
            "/blog --auto list --next .pagination-nav__link--next",
            make_rows(title="{title}", url=ORIGIN + "/blog/{sku}", date="{date}"),
        ),
        Job("example-post", f"/blog/{first['sku']} {post}", make_rows(title="{title}", author="{author}")),
        Job(
            "example-guide",
            f"/guide/1 {format_examples(title=first['title'], sku=first['sku'])}",
            make_rows(title="{title}", sku="{sku}"),
        ),
    ]


def list_mezzanine_jobs() -> list[Job]:
    newest = POSTS[-1]
    examples = format_examples(title=newest["title"], author=newest["author"])
    return [
        Job("article", "/blog/ --auto article", make_rows(POSTS, title="{title}", author="{author}", text=join_text)),
        Job("list", "/blog/ --auto list --next-param page=+1", make_rows(POSTS, title="{title}")),
        Job("example", f"/blog/{slugify(newest)}/ {examples}", make_rows(POSTS, title="{title}", author="{author}")),
    ]


def list_hugo_jobs() -> list[Job]:
    newest, third = POSTS[-1], POSTS[-3]
    listed = "/posts/ --next 'a[aria-label=Next]'"
    links = make_rows(POSTS, title="{title}", url=ORIGIN + "/posts/{number}/")
    return [
        Job("article", "/ --auto article", make_rows(POSTS, title="{title}", date="{date}", text=join_text)),
        Job("list", f"{listed} --auto list", links),
        Job("example-list", f"{listed} {format_examples(title=third['title'])}", make_rows(POSTS, title="{title}")),
        Job(
            "example-post",
            f"/posts/{newest['number']}/ {format_examples(title=newest['title'], text=newest['paragraphs'][0])}",
            make_rows(POSTS, title="{title}", text=lambda item: item["paragraphs"][0]),
        ),
        Job(
            "fields",
            "/ -e 'title=main h1::text' -e 'text=main > p text:' -e 'date=time text:' --require date",
            make_rows(POSTS, title="{title}", text=lambda item: item["paragraphs"][0]),
        ),
        Job(
            "markdown",
            "/ --markdown -e 'date=time text:' --require date",
            make_rows(POSTS, _url=ORIGIN + "/posts/{number}/", markdown=find_text("All rights reserved")),
        ),
    ]


def list_widget_jobs(button: str) -> list[Job]:
    """Return jobs for a table that a script draws, with a pager."""
    row = TABLE_ROWS[0]
    example = f"/ --render auto --click {shlex.quote(button)} {format_examples(Name=row['Name'], SKU=row['SKU'])}"
    return [
        Job("render-omitted", "/ --auto table", TABLE_ROWS, is_partial=True, advice="--render auto"),
        *add_advice(Job("click", "/ --auto table --render auto", TABLE_ROWS), shlex.join(["--click", button])),
        Job("example", example, make_rows(make_items(len(TABLE_ROWS)), Name="{title}", SKU="{sku}")),
    ]


def list_htmx_jobs() -> list[Job]:
    return [
        *add_advice(Job("scroll", "/ --auto table", TABLE_ROWS), "--render auto --scroll 1000"),
        *add_advice(Job("click", "/button.html --auto table", TABLE_ROWS), "--render auto --click button"),
    ]


JOBS = {
    "mediawiki": list_mediawiki_jobs(),
    "wordpress": list_wordpress_jobs(),
    "cgit": list_cgit_jobs(),
    "datasette": list_datasette_jobs(),
    "django-admin": list_django_jobs(),
    "dokuwiki": list_dokuwiki_jobs(),
    "trac": list_trac_jobs(),
    "pelican": list_pelican_jobs(),
    "gitea": list_gitea_jobs(),
    "nextjs": list_nextjs_jobs(),
    "sphinx": list_manual_jobs(),
    "vitepress": list_manual_jobs(),
    "adminer": list_adminer_jobs(),
    "redmine": list_redmine_jobs(),
    "oscar": list_oscar_jobs(),
    "machina": list_machina_jobs(),
    "evershop": list_evershop_jobs(),
    "docusaurus": list_docusaurus_jobs(),
    "hugo": list_hugo_jobs(),
    "mezzanine": list_mezzanine_jobs(),
    "bootstrap-table": list_widget_jobs('a[aria-label="next page"]'),
    "gridjs": list_widget_jobs('button[aria-label="Next"]'),
    "tabulator": [
        *list_widget_jobs('button[aria-label="Next Page"]'),
        Job("scroll-omitted", "/?virtual --auto table --render auto", TABLE_ROWS, is_partial=True, advice="--scroll"),
        Job("scroll", "/?virtual --auto table --render auto --scroll 50", TABLE_ROWS),
    ],
    "htmx": list_htmx_jobs(),
}
