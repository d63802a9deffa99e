"""The parts of a pool's job: its swarm, its tasks, and the choice of those to copy or split."""
