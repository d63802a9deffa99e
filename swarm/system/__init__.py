"""Processes, files, networking and text. This package knows nothing about tasks."""
