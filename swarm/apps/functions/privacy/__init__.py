"""The policy that decides what leaves the caller's machine as code, as a file, as a pickle or as a variable.

``swarm.system.text.secrets`` has the patterns that it shares with the masking of messages, and
``docs/reference/secrets.md`` has the rules.
"""
