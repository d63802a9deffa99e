"""The sites, crawlers and scoring of scripts/real_sites."""
