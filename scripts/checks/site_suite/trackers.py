"""Issue trackers with a public and a private project."""

from __future__ import annotations

import json
import urllib.request
from pathlib import Path

from .content import ITEMS, MATERIALS, PASSWORD
from .site import BACKEND, BACKEND_PORT, ORIGIN, Site
from .system import Command, open_server, run

GITEA_CONFIG = f"""
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {BACKEND_PORT}
ROOT_URL = {ORIGIN}/
OFFLINE_MODE = true
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
"""


class Gitea(Site):
    """Two repositories with the same labelled issues."""

    name = "gitea"
    conda_packages = ("gitea=1.25.5",)

    def build(self, directory: Path) -> None:
        run(*self._build_command(directory, "migrate"))
        account = ("--username=ann", "--email=ann@example.com", f"--password={PASSWORD}")
        run(*self._build_command(directory, "admin", "user", "create", *account, "--must-change-password=false"))
        token = run(*self._build_command(directory, "admin", "user", "generate-access-token", "-u", "ann", "--raw"))

        def post(path: str, **fields: object) -> int:
            headers = {"Authorization": f"token {token.split()[-1]}", "Content-Type": "application/json"}
            request = urllib.request.Request(f"http://{BACKEND}/api/v1/{path}", json.dumps(fields).encode(), headers)
            with urllib.request.urlopen(request) as response:  # noqa: S310 -- always HTTP
                return int(json.load(response)["id"])

        with open_server(BACKEND_PORT, self._build_command(directory, "web"), directory):
            for project in ("public", "private"):
                post("user/repos", name=project, private=project == "private", auto_init=True)
                labels = {name: post(f"repos/ann/{project}/labels", name=name, color="#00aabb") for name in MATERIALS}
                for item in ITEMS:
                    issue = {"title": item["title"], "body": "\n\n".join(item["paragraphs"])}
                    post(f"repos/ann/{project}/issues", **issue, labels=[labels[item["material"]]])

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: self._build_command(directory, "web")}

    def _build_command(self, directory: Path, *arguments: str) -> Command:
        (directory / "app.ini").write_text(GITEA_CONFIG)  # Gitea adds its absolute path to the file.
        paths = (f"--work-path={directory}", f"--config={directory}/app.ini")
        return ["env", f"HOME={directory}", self.venv / "conda/bin/gitea", *paths, *arguments]


REDMINE_POPULATE = """
Redmine::DefaultData::Loader.load("en")
Setting.notified_events = []
items, password = JSON.parse(STDIN.read)
User.find_by_login("admin").update!(password: password, must_change_passwd: false)
users = items.pluck("author").uniq.to_h do |name|
  first, last = name.split
  [name, User.create!(login: "user#{User.count}", firstname: first, lastname: last, mail: "#{User.count}@example.com")]
end
%w[public private].each do |name|
  project = Project.create!(name: name, identifier: name, is_public: name == "public")
  items.each do |item|
    fields = {project: project, author: users[item["author"]], description: item["paragraphs"].join("\\n\\n")}
    Issue.create!(subject: item["title"], tracker: Tracker.first, start_date: item["date"], **fields)
    News.create!(title: item["title"], created_on: "#{item["date"]} 12:00", **fields) if project.is_public
  end
end
"""
REDMINE_SERVE = f"Rack::Handler::WEBrick.run(Rails.application, Host: '127.0.0.1', Port: {BACKEND_PORT})"


class Redmine(Site):
    """Two projects with the same issues. The public one also has news."""

    name = "redmine"
    debian_packages = ("redmine", "redmine-sqlite", "ruby-webrick")
    #: Redmine's own robots.txt disallows the login page and the lists of issues.
    nginx = f"location = /robots.txt {{ return 404; }} {Site.nginx}"

    def build(self, directory: Path) -> None:
        migrate = "ActiveRecord::Tasks::DatabaseTasks.migrate"
        run(*self._build_command(directory, migrate))
        run(*self._build_command(directory, REDMINE_POPULATE), stdin=json.dumps([ITEMS, PASSWORD]))

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: self._build_command(directory, REDMINE_SERVE)}

    def _build_command(self, directory: Path, code: str) -> Command:
        env = ("--chdir=/usr/share/redmine", "LANG=C.UTF-8", f"DATABASE_URL=sqlite3:{directory}/redmine.db")
        return ["env", *env, "ruby", "-rwebrick", "-r./config/environment", "-e", code]
