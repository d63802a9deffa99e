"""Schemathesis strategies for the string formats in the OpenAPI document.

Boundary tests draw a thousand values for each length that a format does not have, so ``from_regex`` is too slow.
"""

import gc
import string
from random import Random

import schemathesis
from hypothesis import strategies as st

gc.set_threshold(50_000)


def make_text(rng: Random, alphabet: str, shortest: int, longest: int) -> str:
    return "".join(rng.choices(alphabet, k=rng.randint(shortest, longest)))


def make_host(rng: Random) -> str:
    return f"{make_text(rng, string.ascii_lowercase, 1, 10)}.example"


def make_url(rng: Random) -> str:
    path = make_text(rng, f"{string.ascii_lowercase}{string.digits}/", 0, 20)
    return f"{rng.choice(['http', 'https'])}://{make_host(rng)}/{path}"


def make_visible_text(rng: Random) -> str:
    return make_text(rng, string.ascii_letters + string.digits + string.punctuation, 1, 128)


schemathesis.openapi.format("cid", st.just("bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"))
#: Any other valid cursor has to come from a previous page.
schemathesis.openapi.format("cursor", st.just(""))
for name, make in {"hostname": make_host, "uri": make_url, "visible-ascii": make_visible_text}.items():
    schemathesis.openapi.format(name, st.integers(0, 2**16).map(Random).map(make))
