"""The description of the program's loggers. Every pool needs it, so it imports only the standard library."""

from __future__ import annotations

import logging
import os
from typing import Any, Final

ROOT: Final = ""


def describe_logging() -> dict[str, Any]:
    """Return this process's configuration as plain values, for ``forward_logging``."""
    loggers = {}
    for name in (ROOT, *logging.root.manager.loggerDict):
        if (logger := find_logger(name)) is None:
            continue
        handlers = [handler for handler in logger.handlers if not isinstance(handler, logging.NullHandler)]
        if name == ROOT or handlers or logger.level or logger.disabled or not logger.propagate:
            loggers[name] = {
                "level": int(logger.level),
                "propagate": bool(logger.propagate),
                "disabled": bool(logger.disabled),
                "handlers": list(map(name_handler, handlers)),
                "handler_level": min((int(handler.level) for handler in handlers), default=0),
            }
    return {"disable": int(logging.root.manager.disable), "loggers": loggers}


def find_logger(name: str) -> logging.Logger | None:
    """Return a logger without creating it, because a worker may send any name."""
    if name in (ROOT, logging.root.name):
        return logging.root
    logger = logging.root.manager.loggerDict.get(name)
    return logger if isinstance(logger, logging.Logger) else None


def name_handler(handler: logging.Handler) -> str:
    return f"{type(handler).__name__} {os.path.basename(getattr(handler, 'baseFilename', ''))}"
