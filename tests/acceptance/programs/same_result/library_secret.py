"""A password in a library's variable stays on this machine."""

import ftplib
import multiprocessing

from _pace import ITEMS, pause


def run(_):
    pause()
    return len(getattr(ftplib.FTP, "password", ""))


ftplib.FTP.password = "hunter2"
print(set(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
