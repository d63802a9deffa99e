"""The keys by which a resumed run recognizes a call, and what its result depends on."""
