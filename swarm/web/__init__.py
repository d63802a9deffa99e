"""The HTTP downloader, with its SSRF guard, robots.txt handling, request signing and limits."""
