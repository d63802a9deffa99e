"""Support for running Scrapy spiders on the requester's machine, with the swarm as their downloader."""
