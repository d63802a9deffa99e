"""Rendering of pages in Chromium, which is controlled over a pipe and never opens a connection itself."""
