"""The tasks of scripts/bench/auto. Each module has ``run(benchmark)``, except the harness and private modules."""
