"""Plugins of pytest that decide which tests run. CONTRIBUTING.md describes the markers."""
