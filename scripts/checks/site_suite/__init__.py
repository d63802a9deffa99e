"""The sites, crawlers and scoring of scripts/checks/real_sites."""
