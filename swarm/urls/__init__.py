"""URL canonicalization, crawl scope and URL lists."""
