"""Schemathesis strategies for the string formats in the OpenAPI document."""

import schemathesis
from hypothesis import strategies as st

schemathesis.openapi.format("cid", st.just("bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"))
#: Any other valid cursor has to come from a previous page.
schemathesis.openapi.format("cursor", st.just(""))
schemathesis.openapi.format("hostname", st.from_regex(r"[a-z]{1,10}\.example", fullmatch=True))
schemathesis.openapi.format("uri", st.from_regex(r"https?://[a-z]{1,10}\.example/[a-z0-9/]{0,20}", fullmatch=True))
schemathesis.openapi.format("visible-ascii", st.from_regex(r"[!-~]{1,128}", fullmatch=True))
