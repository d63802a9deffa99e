"""The site, the crawlers and the measurements of ``scripts/bench/crawl``."""
