"""Request parsing, authentication, rate limits and response envelopes."""
