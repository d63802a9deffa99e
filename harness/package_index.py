"""A package index in a directory, with small wheels."""

import base64
import contextlib
import hashlib
import http.server
import io
import shutil
import socket
import tarfile
import threading
import zipfile

WHEEL = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def list_files(name, version, source="", *, requires=(), extra_files=None):
    """Return the files of a distribution that has one module."""
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    metadata += "".join(f"Requires-Dist: {requirement}\n" for requirement in requires)
    info = f"{name}-{version}.dist-info"
    files = {f"{name}/__init__.py": f"VERSION = {version!r}\n{source}", **(extra_files or {})}
    files |= {f"{info}/METADATA": metadata, f"{info}/WHEEL": WHEEL}
    return files | {f"{info}/RECORD": "".join(f"{path},sha256={digest(text)},\n" for path, text in files.items())}


def digest(text):
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).decode().rstrip("=")


def write_files(directory, files):
    for path, text in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(text)


class Index:
    def __init__(self, directory):
        self.directory = directory
        self.environment = {"UV_DEFAULT_INDEX": directory.as_uri()}
        directory.mkdir()

    def add(self, name, version, source="", *, tag="py3-none-any", **options):
        """Publish a wheel, and return its hash."""
        wheel = self.directory / name / f"{name}-{version}-{tag}.whl"
        wheel.parent.mkdir(exist_ok=True)
        with zipfile.ZipFile(wheel, "w", zipfile.ZIP_DEFLATED) as archive:
            for path, text in list_files(name, version, source, **options).items():
                archive.writestr(path, text)
        return self._write_page(wheel)

    def add_source(self, name, version, backend=""):
        """Publish a source archive with its own build backend, and return its hash."""
        file = self.directory / name / f"{name}-{version}.tar.gz"
        file.parent.mkdir(exist_ok=True)
        members = {
            "PKG-INFO": f"Metadata-Version: 2.2\nName: {name}\nVersion: {version}\n",
            "pyproject.toml": '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]',
            "backend.py": backend,
        }
        with tarfile.open(file, "w:gz") as archive:
            for path, text in members.items():
                member = tarfile.TarInfo(f"{name}-{version}/{path}")
                member.size = len(text.encode())
                archive.addfile(member, io.BytesIO(text.encode()))
        return self._write_page(file)

    def add_wheel(self, source):
        """Publish an existing wheel."""
        project = self.directory / source.name.partition("-")[0].replace("_", "-").lower()
        project.mkdir(exist_ok=True)
        shutil.copy(source, project)
        self._write_page(project / source.name)

    def _write_page(self, wheel):
        """List the files of a wheel's project, and return its hash."""
        hashes = {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in wheel.parent.glob("*-*")}
        links = (f'<a href="{file}#sha256={digest}">{file}</a>' for file, digest in hashes.items())
        (wheel.parent / "index.html").write_text("\n".join(links))
        return hashes[wheel.name]


class IndexServer(http.server.ThreadingHTTPServer):
    """An index on loopback that counts what it sends. The wheels of ``slow*`` projects wait for ``gate``."""

    def __init__(self, index, tls=None):
        super().__init__(("127.0.0.1", 0), lambda *arguments: _Handler(*arguments, directory=index.directory))
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'http' if tls is None else 'https'}://127.0.0.1:{self.server_port}"
        self.environment = {"UV_DEFAULT_INDEX": self.url}
        self.sent_bytes = 0
        #: This many further downloads of wheels end before their first byte.
        self.cut_downloads = 0
        self.is_waiting = False
        self.gate = threading.Event()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self):
        self.gate.set()
        self.shutdown()
        super().server_close()


class _Handler(http.server.SimpleHTTPRequestHandler):
    def copyfile(self, source, output):
        if self.path.endswith(".whl") and self.server.cut_downloads > 0:
            self.server.cut_downloads -= 1
            return
        if self.path.startswith("/slow") and self.path.endswith(".whl"):
            self.server.is_waiting = True
            self.server.gate.wait()
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)  # so that what is counted has left
        with contextlib.suppress(ConnectionError):
            while chunk := source.read(65536):
                output.write(chunk)
                self.server.sent_bytes += len(chunk)

    def log_message(self, *_):
        pass
