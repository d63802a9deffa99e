"""Commands in a real pseudo-terminal, and the screen that they leave."""

import contextlib
import os
import re
import signal
import subprocess
import termios
import threading

from harness import preloaded
from harness.patience import TEST_TIMEOUT_S
from harness.tied import tied

COLUMNS = 80
#: What swarm python draws in the last row, between saving and restoring the cursor.
_LAST_ROW = re.compile("\x1b7.*?\x1b8|\x1bD\x1bM", re.DOTALL)
_TOKEN = re.compile(r"\x1b\[([0-9;?]*)([A-Za-z])|.", re.DOTALL)


class Terminal:
    """A running command. Leaving the context ends it.

    A command that begins with ``swarm``, ``swarm-root`` or ``swarm-worker`` may be ``forked``. It then has no input.
    """

    def __init__(self, command, env=(), *, columns=COLUMNS, forked=False):
        self._controller, terminal = os.openpty()
        termios.tcsetwinsize(terminal, (24, columns))
        environment = {name: value for name, value in os.environ.items() if name not in ("COLUMNS", "LINES")}
        environment |= {"TERM": "xterm", **dict(env)}
        if forked:
            self.process = preloaded.Process(command[0], command[1:], out=terminal, err=terminal, env=environment)
        else:
            streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
            self.process = subprocess.Popen(tied(command), env=environment, **streams)
        os.close(terminal)
        self._columns, self._chunks = columns, []
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.send_signal(signal.SIGTERM)
        self.wait()
        os.close(self._controller)

    def _read(self):
        with contextlib.suppress(OSError):  # the command has closed the terminal
            while chunk := os.read(self._controller, 65_536):
                self._chunks.append(chunk)

    def type(self, text):
        os.write(self._controller, text.encode())

    def wait(self):
        code = self.process.wait(TEST_TIMEOUT_S)
        self._reader.join(TEST_TIMEOUT_S)
        return code

    @property
    def output(self):
        """Everything written so far, with its escape sequences."""
        return b"".join(self._chunks).decode(errors="replace")

    @property
    def lines(self):
        """The visible lines, including those that have scrolled away. A line that is too long is not divided."""
        lines, row, column = [[]], 0, 0
        for token in _TOKEN.finditer(_LAST_ROW.sub("", self.output)):
            if token[2] == "A":
                row = max(0, row - int(token[1] or 1))
            elif token[2] == "K":
                lines[row] = [] if token[1] == "2" else lines[row][:column]
            elif token[0] == "\r":
                column = 0
            elif token[0] == "\n":
                row += 1
                lines += [[]] if row == len(lines) else []
            elif not token[2]:
                lines[row] += " " * (column + 1 - len(lines[row]))
                lines[row][column] = token[0]
                column += 1
        return "\n".join("".join(line).rstrip() for line in lines).rstrip().splitlines()


def read_screen(command, env=(), *, columns=COLUMNS, forked=False):
    """Run a command to its end, and return the lines that it leaves on the screen."""
    with Terminal(command, env, columns=columns, forked=forked) as terminal:
        terminal.wait()
        return terminal.lines
