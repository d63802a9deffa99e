"""Markdown outputs: one file for a job, or a folder with one file per page."""
