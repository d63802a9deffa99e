"""The commands that install and start a worker. Each runs the root's script only if it has the expected digest.

They do not check the root's certificate, which may be its own. The digests protect every download instead.
"""

from __future__ import annotations

import enum
import re
from typing import Final

from swarm.system.text import shell

#: The root signs each script with the swarm's key, so that a worker can suggest a line that it got over plain HTTP.
SIGNATURE_HEADER: Final = "Swarm-Signature"
#: The start of a script's first line. Its version follows, so the signature covers that too.
VERSION_COMMENT: Final = "# Version: "
_SIGNATURE_CONTEXT: Final = b"task-swarm installer\0"
_MISMATCH: Final = "the installer has changed, so nothing was run. Ask for a new line."
#: PowerShell also ends a string at a typographic quote.
_POWERSHELL_QUOTES: Final = re.compile("['\u2018-\u201b]")

#: Of the owner's settings for curl, only these lines apply. Others can change or redirect what curl writes.
_CURL_PROXY_SETTINGS: Final = "prox|socks|^-[xU]"
#: curl reads only the first of these files that exists.
_CURL_FILES: Final = '"$CURL_HOME/.curlrc" "$XDG_CONFIG_HOME/curlrc" ~/.curlrc ~/.config/curlrc'
#: This sh command writes the URL ``$u`` to standard output. wget refuses to read its settings from a pipe.
SH_DOWNLOAD: Final = (
    f'if hash curl 2>&-; then for r in {_CURL_FILES}; do [ -f "$r" ] && break; done; '
    f'grep -sE "{_CURL_PROXY_SETTINGS}" "$r" | curl -q -fsSkgK- "$u"; '
    'else r=$(mktemp); grep -is proxy "${WGETRC:-$HOME/.wgetrc}" >"$r"; '
    '{ rm "$r"; WGETRC=/dev/stdin wget -t1 -O- --no-check-certificate "$u"; } <"$r"; fi'
)
#: This PowerShell expression returns the settings for curl.
POWERSHELL_CURL_SETTINGS: Final = (
    f"@(gc ~/.curlrc, ~/_curlrc, $env:APPDATA/_curlrc, $env:CURL_HOME/.curlrc -ea 0) -cmatch '{_CURL_PROXY_SETTINGS}'"
)


class Shell(enum.StrEnum):
    """A shell, whose value is the extension of its script."""

    SH = "sh"
    POWERSHELL = "ps1"

    @property
    def systems(self) -> str:
        return "Linux or macOS" if self is Shell.SH else "Windows (PowerShell)"

    @property
    def path(self) -> str:
        """The script's path on the root."""
        return f"/install.{self}"


def format_line(kind: Shell, sha256: str, url: str, link: str) -> str:
    """Return the command for a root's URL and a join link. Any words after it are the worker's options."""
    if kind is Shell.SH:
        # The first attempt hides wget's progress and its warning about the certificate. The second shows any error.
        program = (
            f"u=$0{kind.path}; g() {{ {SH_DOWNLOAD}; }}; s=$(g 2>/dev/null) || s=$(g) && "
            'case $(printf %s "$s" | (sha256sum || shasum -a 256) 2>/dev/null) in '
            f'{sha256}*) eval "$s";; *) echo "error: {_MISMATCH}" >&2; exit 1; esac'
        )
        return f"sh -c '{program}' {_quote_for_sh(url)} {_quote_for_sh(link)}"
    # Windows PowerShell cannot skip the check of a certificate, but Windows includes curl. That lacks Ed25519, so it
    # needs the certificate that a root serves for TLS 1.2. curl reads the pipe only if there are settings, because
    # Windows PowerShell may start it with a byte order mark.
    program = (
        f"$p = {POWERSHELL_CURL_SETTINGS}; $s = ($p | curl.exe -q -fsSkg $(if ($p) {{ '-K-' }}) "
        f"--tls-max 1.2 ($args[0] + '{kind.path}')) -join \"`n\"; "
        "if ($LASTEXITCODE) { throw 'the download failed' }; "
        "$h = Get-FileHash -InputStream ([IO.MemoryStream][Text.Encoding]::UTF8.GetBytes($s)); "
        f"if ($h.Hash -ne '{sha256}') {{ throw '{_MISMATCH}' }}; & ([scriptblock]::Create($s)) @args"
    )
    return f"& {{ {program} }} {quote_for_powershell(url)} {quote_for_powershell(link)}"


def build_signed_data(script: bytes) -> bytes:
    """Return what the root signs for a script. The prefix keeps the signature from serving another purpose."""
    return _SIGNATURE_CONTEXT + script


def _quote_for_sh(word: str) -> str:
    """Always add quotes, because the join page's script replaces the word with another."""
    quoted = shell.quote(word)
    return f"'{word}'" if quoted == word else quoted


def quote_for_powershell(word: str) -> str:
    return "'" + _POWERSHELL_QUOTES.sub(r"\g<0>\g<0>", word) + "'"
