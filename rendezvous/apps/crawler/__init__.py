"""The root's part of the crawler: links, baselines, site logins and selector previews. Begin at ``application``."""
