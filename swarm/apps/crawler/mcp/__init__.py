"""The Model Context Protocol server of ``swarm mcp``.

It may import any part of ``swarm`` except ``cli``. Only ``server`` imports the optional ``mcp`` package.
"""
