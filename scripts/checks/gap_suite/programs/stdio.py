"""A stand-in for a compiled library. As in OpenCV, a file that cannot be opened raises no exception."""

import ctypes


def read(path: str) -> bytes | None:
    libc = ctypes.CDLL(None)
    file = _open(libc, path, b"r")
    if not file:
        return None
    buffer = ctypes.create_string_buffer(4096)
    size = libc.fread(buffer, 1, len(buffer), file)
    libc.fclose(file)
    return buffer.raw[:size]


def write(path: str, content: bytes) -> None:
    libc = ctypes.CDLL(None)
    if file := _open(libc, path, b"w"):
        libc.fwrite(content, 1, len(content), file)
        libc.fclose(file)


def _open(libc: ctypes.CDLL, path: str, mode: bytes) -> ctypes.c_void_p:
    libc.fopen.restype = ctypes.c_void_p
    return ctypes.c_void_p(libc.fopen(path.encode(), mode))
