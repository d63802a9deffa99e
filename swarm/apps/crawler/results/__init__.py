"""The pages and files of a crawl's results, and their comparison with an earlier crawl."""
